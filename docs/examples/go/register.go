package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// register lists an address under shop/services/, and returns when its lease has ended.
func register(ctx context.Context, kv *clientv3.Client, address string) error {
	value, err := json.Marshal(map[string]string{"address": address})
	if err != nil {
		return err
	}
	session, err := newSession(ctx, kv)
	if err != nil {
		return err
	}
	defer session.Close() // Revokes the lease, which deletes the key.

	request, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	key := fmt.Sprintf("shop/services/%x", session.Lease())
	if _, err := kv.Put(request, key, string(value), clientv3.WithLease(session.Lease())); err != nil {
		return err
	}
	fmt.Println("registered", address)
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-session.Done():
		return errors.New("the lease has ended")
	}
}
