package main

import (
	"context"
	"math/rand/v2"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"

	"conformance/internal/must"
)

// mixed is the case txn-mixed of etcd's benchmark tool. Half the requests are puts, and half read the first 100 keys, with the count of all.
func (all stores) mixed() {
	key, firstPage := numbered("key/"), list("", 100, clientv3.WithLimit(100))
	all.fill(*keyCount, true, key)
	all.measure("txn-mixed", 32, func(s *store, c *clientv3.Client) {
		if rand.N(2) == 0 {
			// Some puts create a key, so that the count keeps changing.
			must.Get(c.Put(ctx, key(rand.N(2**keyCount)), value))
		} else {
			firstPage(s, c)
		}
	})
}

// watchGet is the tool's case watch-get. In one operation, a stream opens many watches of one key in the past, beside serializable gets.
func (all stores) watchGet() {
	const events = 8
	for _, s := range all {
		for range events {
			must.Get(s.clients[0].Put(ctx, "watched", value))
		}
	}
	all.measure("watch-get", 1, func(_ *store, c *clientv3.Client) {
		watcher := clientv3.NewWatcher(c)
		defer watcher.Close()
		running, stop := context.WithCancel(ctx)
		var gets, watches sync.WaitGroup
		gets.Go(func() {
			for running.Err() == nil {
				must.Get(c.Get(ctx, "other", clientv3.WithSerializable()))
			}
		})
		for range *watchCount {
			watches.Go(func() {
				responses := watcher.Watch(ctx, "watched", clientv3.WithRev(1))
				for seen := 0; seen < events; {
					response := <-responses
					check(len(response.Events) > 0, "watch")
					seen += len(response.Events)
				}
			})
		}
		watches.Wait()
		stop()
		gets.Wait()
	})
}
