package main

import (
	"cmp"
	"context"
	"errors"
	"sync/atomic"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"conformance/internal/must"
	"conformance/internal/slow"
)

// A goClient is etcd's own client, with its default retries. Its certificate names its user.
type goClient struct{ *etcd.Client }

func (t *trial) dial(user string, nodes ...int) *etcd.Client {
	c := connect(t.Config(user, nodes...))
	t.balanced = append(t.balanced, c)
	return c
}

// dialThrough connects to one node over a link of the client's own.
func (t *trial) dialThrough(link *slow.Network, node int) *etcd.Client {
	config := t.Config(user)
	config.Endpoints = []string{link.Proxy(t.Endpoint(node)).Addr().String()}
	return connect(config)
}

func connect(config etcd.Config) *etcd.Client {
	// Of many real clients, some reach a node as soon as it listens. These few must therefore try often.
	often := backoff.Config{BaseDelay: 200 * time.Millisecond, MaxDelay: 200 * time.Millisecond, Multiplier: 1, Jitter: 0.2}
	config.DialOptions = []grpc.DialOption{grpc.WithConnectParams(grpc.ConnectParams{Backoff: often, MinConnectTimeout: patience})}
	return must.Get(etcd.New(config))
}

func (t *trial) dialEach(nodes ...int) (clients []*etcd.Client) {
	for _, i := range nodes {
		clients = append(clients, t.dial(user, i))
	}
	return clients
}

func (goClient) name() string { return "go" }

func (c goClient) put(ctx context.Context, key string, size int) (int64, error) {
	response, err := c.Put(ctx, key, string(value(size)))
	if err != nil {
		return 0, err
	}
	return response.Header.Revision, nil
}

func (c goClient) read(ctx context.Context, key string) error {
	_, err := c.Txn(ctx).Then(etcd.OpGet(key)).Commit()
	return err
}

func (c goClient) lock(ctx context.Context, name string) error {
	session, err := concurrency.NewSession(c.Client, concurrency.WithContext(ctx), concurrency.WithTTL(lockSeconds))
	if err != nil {
		return err
	}
	return cmp.Or(concurrency.NewMutex(session, name).Lock(ctx), session.Close())
}

func (c goClient) hold(ctx context.Context, key string, lost *atomic.Bool) error {
	session, err := concurrency.NewSession(c.Client, concurrency.WithTTL(leaseSeconds))
	if err != nil {
		return err
	}
	context.AfterFunc(session.Ctx(), func() { lost.Store(true) })
	_, err = c.Put(ctx, key, "", etcd.WithLease(session.Lease()))
	return err
}

func (c goClient) watch(w *watch) { follow(c, w, etcd.WithPrefix()) }

// follow returns once the watch is created, and feeds w in the background.
func follow(stream etcd.Watcher, w *watch, options ...etcd.OpOption) {
	responses := stream.Watch(context.Background(), w.prefix, append(options, etcd.WithRev(w.from), etcd.WithPrevKV())...)
	go func() {
		reason := errors.New("closed without an error")
		for response := range responses {
			for _, event := range response.Events {
				w.deliver(change{string(event.Kv.Key), event.Kv.ModRevision, event.Type == etcd.EventTypeDelete})
			}
			reason = cmp.Or(response.Err(), reason)
		}
		w.end(reason)
	}()
}
