package main

import (
	"context"
	"errors"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// watch prints the keys under a prefix, at first and after each change, until the watch ends.
func watch(ctx context.Context, kv *clientv3.Client, prefix string) error {
	request, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	loaded, err := kv.Get(request, prefix, clientv3.WithPrefix())
	if err != nil {
		return err
	}
	values := map[string]string{}
	for _, entry := range loaded.Kvs {
		values[string(entry.Key[len(prefix):])] = string(entry.Value)
	}

	// The watches of kv.Watch share a stream, which keeps its token even after that has expired.
	watcher := clientv3.NewWatcher(kv)
	defer watcher.Close()
	// Makes a node that is cut off from the others end the watch, instead of falling silent.
	ctx = clientv3.WithRequireLeader(ctx)
	responses := watcher.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(loaded.Header.Revision+1))
	for {
		fmt.Println(values) // Only between responses, so that no transaction is seen in part.
		response, open := <-responses
		if !open {
			return errors.New("the watch has ended")
		}
		if err := response.Err(); err != nil {
			return err
		}
		for _, event := range response.Events {
			if key := string(event.Kv.Key[len(prefix):]); event.Type == clientv3.EventTypeDelete {
				delete(values, key)
			} else {
				values[key] = string(event.Kv.Value)
			}
		}
	}
}
