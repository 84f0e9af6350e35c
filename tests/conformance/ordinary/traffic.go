package main

import (
	"context"
	"crypto/rand"
	"fmt"
	mathrand "math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
)

const (
	// A topic is a key with a small value, and with one watch on each stream.
	topics, streamsPerNode = 100, 7
	// documents have values of the scenario's size, and few watches.
	documents                     = "app/documents/"
	leasesPerClient, leaseSeconds = 3, 10
	// lockSeconds is the TTL of a lock's lease, which outlasts the request even without renewals.
	lockSeconds = 60
)

// A client is one way for a program to use the store.
type client interface {
	name() string
	put(ctx context.Context, key string, size int) (revision int64, err error)
	// read gets a key in a read-only transaction, which etcd's Go client does not retry.
	read(ctx context.Context, key string) error
	// lock acquires a lock, and releases it.
	lock(ctx context.Context, name string) error
	// hold attaches a key to a new lease, and renews that in the background until it sets lost.
	hold(ctx context.Context, key string, lost *atomic.Bool) error
	// watch feeds w in the background.
	watch(w *watch)
}

func topic(n int) string { return fmt.Sprintf("app/topics/%03d", n%topics) }

// noise supplies values that do not compress.
var noise = sync.OnceValue(func() []byte {
	bytes := make([]byte, 16<<20)
	rand.Read(bytes)
	return bytes
})

func value(size int) []byte { return noise()[mathrand.IntN(len(noise())-size):][:size] }

func (t *trial) startClients() {
	t.firstRevision = t.revision() + 1
	t.clients = []client{goClient{t.dial(user, t.listed()...)}, newJSONClient(t)}
	if !t.isEtcd() {
		t.clients = append(t.clients, newNativeClient(t))
	}
	for _, c := range t.clients {
		for i := range leasesPerClient {
			key := fmt.Sprint("app/leases/", c.name(), "/", i)
			t.leases[key] = new(atomic.Bool)
			t.insist(c.name()+" lease", func(ctx context.Context) error { return c.hold(ctx, key, t.leases[key]) })
		}
		// Each watch over JSON takes a connection.
		for n := range choose(c.name() == "json", 12, topics) {
			c.watch(t.history.newWatch(c.name(), topic(n), t.firstRevision))
		}
	}
	t.watchWithEachClient(documents, t.firstRevision)
	t.watchTopics(streamsPerNode, t.listed()...)
	t.flushWatches()
}

func (t *trial) watchWithEachClient(prefix string, from int64) {
	for _, c := range t.clients {
		c.watch(t.history.newWatch(c.name(), prefix, from))
	}
}

// watchTopics opens streams at each of the nodes, from the first revision. They move to another node if theirs stops.
func (t *trial) watchTopics(streams int, nodes ...int) {
	clients := t.dialEach(nodes...)
	concurrently(streams*len(nodes), func(i int) {
		stream := etcd.NewWatcher(clients[i%len(nodes)])
		for n := range topics {
			// A topic is the only key with its prefix, so both kinds of watch get the same events.
			follow(stream, t.history.newWatch("go", topic(n), t.firstRevision), choose(i%2 == 0, []etcd.OpOption{etcd.WithPrefix()}, nil)...)
		}
	})
	for _, c := range clients {
		c.SetEndpoints(t.admin.Endpoints()...)
	}
}

func (t *trial) put(c client, key string, size int) {
	_ = t.request(c.name()+" put", t.timeout, func(ctx context.Context) error {
		revision, err := c.put(ctx, key, size)
		t.history.record(change{key: key, revision: revision}, err)
		return err
	})
}

// underTraffic runs an action while every client sends a light load. A slow request does not hold up the next one.
func (t *trial) underTraffic(action func()) {
	var running sync.WaitGroup
	done := make(chan struct{})
	every := func(interval time.Duration, request func(n int)) {
		running.Go(func() {
			for n := range 1 << 30 {
				select {
				case <-done:
					return
				case <-time.After(interval/2 + mathrand.N(interval)):
					running.Go(func() { request(n) })
				}
			}
		})
	}
	for _, c := range t.clients {
		every(100*time.Millisecond, func(int) { t.put(c, topic(mathrand.Int()), smallValue) })
		every(2*time.Second, func(int) { t.put(c, documents+c.name(), t.valueSize()) })
		every(100*time.Millisecond, func(n int) {
			_ = t.request(c.name()+" read", t.timeout, func(ctx context.Context) error { return c.read(ctx, topic(n)) })
		})
		// Two contenders take several writes in turn. With a new lock each time, one failure causes no later ones.
		every(time.Second, func(n int) {
			concurrently(2, func(int) {
				_ = t.request(c.name()+" lock", patience, func(ctx context.Context) error { return c.lock(ctx, fmt.Sprint("app/locks/", c.name(), n)) })
			})
		})
	}
	time.Sleep(time.Second)
	action()
	time.Sleep(time.Second)
	close(done)
	running.Wait()
}

// flushWatches writes to every watched prefix, and waits for that event, or until no watch has advanced for a long time.
func (t *trial) flushWatches() (revision int64) {
	revision = t.putAll(t.admin, t.history.watchedPrefixes(), smallValue)
	waiting := slices.Clone(t.history.watches)
	for end := time.Now().Add(patience); len(waiting) > 0 && time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		waiting = slices.DeleteFunc(waiting, func(w *watch) bool {
			received, reached, ended := w.state()
			if n := len(received); n > 0 && end.Sub(received[n-1].at) < patience {
				end = received[n-1].at.Add(patience)
			}
			return reached >= revision || ended != nil
		})
	}
	return revision
}

func (t *trial) checkWatches() {
	last := t.flushWatches()
	t.update(func(o *outcome) { t.history.check(last, o) })
}

func (t *trial) checkLeases() {
	for key, lost := range t.leases {
		if exists := t.get(key).Count == 1; !exists || lost.Load() {
			t.update(func(o *outcome) {
				o.LostLeases++
				o.note(key + choose(exists, ": the client could not renew its lease in time", ": the lease has expired"))
			})
		}
	}
}
