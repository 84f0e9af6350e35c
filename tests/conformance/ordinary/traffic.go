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
	// thinkTime separates the requests of a steady caller. It keeps a few milliseconds of noise out of that caller's rate.
	thinkTime = 50 * time.Millisecond
	// promptRead is far above the time of a forwarded read, and half of what a returning follower needs to catch up.
	promptRead = 4 * time.Second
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
		t.clients = append(t.clients, newNativeClient(t, t.listed()...))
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

// put counts as a request of the given kind.
func (t *trial) put(c client, kind, key string, size int) {
	_ = t.request(c.name()+" "+kind, t.timeout, func(ctx context.Context) error {
		revision, err := c.put(ctx, key, size)
		t.history.record(change{key: key, revision: revision}, err)
		return err
	})
}

func (t *trial) read(what string, call func(context.Context) error) {
	began := time.Now()
	_ = t.request(what, t.timeout, call)
	if took := time.Since(began); t.hasPromptReads && took > promptRead {
		t.violate("stalled reads", fmt.Sprintf("%s took %.1f s", what, took.Seconds()))
	}
}

// repeat lets callers send one request after the other, with a pause between them, for some time.
func repeat(callers int, pause, duration time.Duration, request func(caller int)) {
	end := time.Now().Add(duration)
	concurrently(callers, func(i int) {
		for ; time.Now().Before(end); time.Sleep(pause) {
			request(i)
		}
	})
}

// underTraffic runs an action while every client sends a light load, and counts the completed requests.
func (t *trial) underTraffic(action func()) {
	var running sync.WaitGroup
	done := make(chan struct{})
	// A slow request does not hold up the next one, so each moment of the action meets requests.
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
	// These callers wait for each response, so a stall lowers their rate.
	steadily := func(request func(n int)) {
		running.Go(func() {
			for n := range 1 << 30 {
				select {
				case <-done:
					return
				case <-time.After(thinkTime):
					request(n)
				}
			}
		})
	}
	steadily(func(n int) {
		t.read("go steady get", func(ctx context.Context) error {
			_, err := t.admin.Get(ctx, topic(n))
			return err
		})
	})
	for _, c := range t.clients {
		read := func(kind string, n int) {
			t.read(c.name()+" "+kind, func(ctx context.Context) error { return c.read(ctx, topic(n)) })
		}
		steadily(func(n int) { read("steady read", n) })
		steadily(func(int) { t.put(c, "steady put", "app/steady/"+c.name(), smallValue) })
		every(100*time.Millisecond, func(int) { t.put(c, "put", topic(mathrand.Int()), smallValue) })
		every(2*time.Second, func(int) { t.put(c, "put", documents+c.name(), t.valueSize()) })
		every(100*time.Millisecond, func(n int) { read("read", n) })
		// Two contenders take several writes in turn. With a new lock each time, one failure causes no later ones.
		every(time.Second, func(n int) {
			concurrently(2, func(int) {
				_ = t.request(c.name()+" lock", patience, func(ctx context.Context) error { return c.lock(ctx, fmt.Sprint("app/locks/", c.name(), n)) })
			})
		})
	}
	t.measure(func() {
		time.Sleep(time.Second)
		action()
		time.Sleep(time.Second)
	})
	close(done)
	running.Wait()
}

// flushWatches writes to every watched prefix, and waits for that event.
func (t *trial) flushWatches() (revision int64) {
	revision = t.putAll(t.admin, t.history.watchedPrefixes(), smallValue)
	awaitRevision(t.history.watches, revision)
	return revision
}

// awaitRevision waits until the watches have an event of the revision, or none has advanced for a long time.
func awaitRevision(watches []*watch, revision int64) {
	waiting := slices.Clone(watches)
	for end := time.Now().Add(patience); len(waiting) > 0 && time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		waiting = slices.DeleteFunc(waiting, func(w *watch) bool {
			received, reached, ended := w.state()
			if n := len(received); n > 0 && end.Sub(received[n-1].at) < patience {
				end = received[n-1].at.Add(patience)
			}
			return reached >= revision || ended != nil
		})
	}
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
