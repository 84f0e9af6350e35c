package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	random "math/rand/v2"
	"net/http"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	recipe "go.etcd.io/etcd/client/v3/experimental/recipes"

	"conformance/internal/cluster"
	"conformance/internal/must"
)

func numbered(prefix string) func(int) string {
	return func(i int) string { return fmt.Sprintf("%s%09d", prefix, i) }
}

func list(prefix string, want int, options ...clientv3.OpOption) func(*store, *clientv3.Client) {
	options = append(options, clientv3.WithPrefix())
	return func(_ *store, c *clientv3.Client) {
		check(len(must.Get(c.Get(ctx, prefix, options...)).Kvs) == want, prefix)
	}
}

func (all stores) basics() {
	all.fill(10_000, true, numbered("key/"))
	key := func() string { return numbered("key/")(random.N(10_000)) }
	put := func(_ *store, c *clientv3.Client) { must.Get(c.Put(ctx, key(), value)) }
	get := func(_ *store, c *clientv3.Client) { check(must.Get(c.Get(ctx, key())).Count == 1, "get") }
	for _, workers := range []int{1, 16, 256} {
		all.measure(fmt.Sprint("put-", workers), workers, put)
		all.measure(fmt.Sprint("get-", workers), workers, get)
	}
	all.measure("get-100-in-txn", 4, func(_ *store, c *clientv3.Client) {
		var gets []clientv3.Op
		for range 100 {
			gets = append(gets, clientv3.OpGet(key()))
		}
		check(len(must.Get(c.Txn(ctx).Then(gets...).Commit()).Responses) == 100, "transaction")
	})
	all.measure("stm-swap", 16, func(_ *store, c *clientv3.Client) {
		a, b := key(), key()
		must.Get(concurrency.NewSTM(c, func(t concurrency.STM) error { x, y := t.Get(a), t.Get(b); t.Put(a, y); t.Put(b, x); return nil }))
	})
	all.measure("json-put", 2, func(s *store, _ *clientv3.Client) {
		response := must.Get(http.Post("http://"+s.Endpoint(random.N(cluster.Size))+"/v3/kv/put", "application/json", strings.NewReader(`{"key":"YQ==","value":"Yg=="}`)))
		defer response.Body.Close()
		check(must.Get(io.Copy(io.Discard, response.Body)) > 0 && response.StatusCode == 200, "JSON")
	})
	all.measure("connect-and-put", 4, func(s *store, _ *clientv3.Client) { c := s.Client(random.N(cluster.Size)); put(s, c); c.Close() })
	large := make([]byte, 512<<10)
	must.Get(rand.Read(large))
	all.measure("put-512KB", 2, func(_ *store, c *clientv3.Client) { must.Get(c.Put(ctx, "large", string(large))) })
	all.measure("get-512KB", 2, list("large", 1))
}

// locks: every acquisition has a new session, and so leaves a deleted key behind, as `etcdctl lock` does.
func (all stores) locks() {
	lock := func(_ *store, c *clientv3.Client) {
		session := must.Get(concurrency.NewSession(c))
		must.Do(concurrency.NewMutex(session, "lock").Lock(ctx))
		must.Do(session.Close())
	}
	all.measure("lock", 1, lock)
	all.measure("lock-50-waiters", 50, lock)
	all.fill(*churn, false, func(int) string { return "lock/" + rand.Text()[:16] })
	all.measure("lock-aged", 1, lock)
	all.compact()
	all.measure("lock-compacted", 1, lock)
}

// queues: each step adds a job and takes the oldest, with a backlog of 1,000.
func (all stores) queues() {
	all.fill(1000, true, numbered("recipe/"))
	all.measure("queue-by-revision", 1, func(_ *store, c *clientv3.Client) {
		queue := recipe.NewQueue(c, "recipe")
		must.Do(queue.Enqueue(value))
		check(must.Get(queue.Dequeue()) == value, "queue")
	})
	all.fill(1000, true, numbered("jobs/1"))
	byKey := func(s *store, c *clientv3.Client) {
		must.Get(c.Put(ctx, numbered("jobs/2")(int(s.serial.Add(1))), value))
		check(must.Get(c.Delete(ctx, string(must.Get(c.Get(ctx, "jobs/", clientv3.WithFirstKey()...)).Kvs[0].Key))).Deleted == 1, "job")
	}
	all.measure("queue", 1, byKey)
	all.fill(*churn, false, numbered("jobs/0"))
	all.measure("queue-aged", 1, byKey)
	all.compact()
	all.measure("queue-compacted", 1, byKey)
}

// registry: 100 live instances of a service, among those that have come and gone.
func (all stores) registry() {
	instance := func(int) string { return "service/" + rand.Text()[:16] }
	all.measure("register", 16, func(_ *store, c *clientv3.Client) {
		lease := must.Get(c.Grant(ctx, 30)).ID
		must.Get(c.Put(ctx, "other-"+instance(0), value, clientv3.WithLease(lease)))
		must.Get(c.KeepAliveOnce(ctx, lease))
		must.Get(c.Revoke(ctx, lease))
	})
	all.fill(100, true, instance)
	all.measure("discover", 4, list("service/", 100))
	all.fill(*churn, false, instance)
	all.measure("discover-aged", 4, list("service/", 100))
	all.compact()
	all.measure("discover-compacted", 4, list("service/", 100))
}

// config: 100 keys that are rewritten again and again.
func (all stores) config() {
	all.fill(*churn, true, func(i int) string { return numbered("config/")(i % 100) })
	all.measure("config-aged", 4, list("config/", 100))
	all.measure("config-in-the-past", 4, list("config/", 100, clientv3.WithRev(int64(*churn/200))))
	all.measure("config-last-changed", 4, list("config/", 1, clientv3.WithLastRev()...))
	all.measure("put-and-long-poll", 4, func(_ *store, c *clientv3.Client) {
		poll, cancel := context.WithCancel(ctx)
		defer cancel()
		revision := must.Get(c.Put(ctx, "config/flag", value)).Header.Revision
		check((<-c.Watch(poll, "config/", clientv3.WithPrefix(), clientv3.WithRev(revision))).Events[0].Kv.ModRevision == revision, "watch")
	})
}
