package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"conformance/internal/must"
)

const (
	writers, watchers = 25, 4
	leaseTTL          = 10 * time.Second
	prefix            = "load/"
)

var background = context.Background()

// write is an acknowledged put of a unique key.
type write struct {
	key      string
	revision int64
	lease    clientv3.LeaseID
	at       time.Time
}

// load is a set of clients of the proxy, with default settings.
type load struct {
	began   time.Time
	stop    atomic.Bool
	writing sync.WaitGroup
	writes  [writers][]write
	mutex   sync.Mutex
	// The revisions that each watcher has seen.
	events [watchers][]int64
}

func connect(endpoints ...string) *clientv3.Client {
	return must.Get(clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()}))
}

// fill stores incompressible values of 3 kB.
func fill(client *clientv3.Client) {
	defer client.Close()
	value := make([]byte, 3000)
	for batch := range *megabytes * 3 {
		var puts []clientv3.Op
		for i := range 111 {
			must.Get(rand.Read(value))
			puts = append(puts, clientv3.OpPut(fmt.Sprintf("data/%d/%d", batch, i), string(value)))
		}
		must.Get(client.Txn(background).Then(puts...).Commit())
	}
}

func startLoad() *load {
	l := &load{began: time.Now()}
	for i := range watchers {
		events := connect(proxy).Watch(background, prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
		<-events
		go func() {
			for response := range events {
				must.Do(response.Err())
				l.mutex.Lock()
				for _, event := range response.Events {
					l.events[i] = append(l.events[i], event.Kv.ModRevision)
				}
				l.mutex.Unlock()
			}
		}()
	}
	for i := range writers {
		l.writing.Go(func() { l.write(i) })
	}
	return l
}

// write attaches its keys to leases that it keeps alive, and takes a new lease now and then.
func (l *load) write(writer int) {
	client, lease := connect(proxy), clientv3.NoLease
	interval := time.Second * writers / time.Duration(*rate)
	time.Sleep(interval * time.Duration(writer) / writers)
	for n, pace := writer, time.Tick(interval); !l.stop.Load(); n++ {
		<-pace
		ctx, cancel := context.WithTimeout(background, leaseTTL)
		if n%50 == 0 || lease == clientv3.NoLease {
			if granted, err := client.Grant(ctx, int64(leaseTTL.Seconds())); err == nil {
				lease = granted.ID
				must.Get(client.KeepAlive(background, lease))
			}
		}
		key := fmt.Sprintf("%s%d/%d", prefix, writer, n)
		if put, err := client.Put(ctx, key, key, clientv3.WithLease(lease)); err == nil {
			l.writes[writer] = append(l.writes[writer], write{key, put.Header.Revision, lease, time.Now()})
		}
		cancel()
	}
}

// check stops the writers, and compares what the clients have seen with the new cluster.
func (l *load) check(store *clientv3.Client, commanded time.Time) {
	ended := time.Now()
	l.stop.Store(true)
	l.writing.Wait()
	items := must.Get(store.Get(background, prefix, clientv3.WithPrefix(),
		clientv3.WithSort(clientv3.SortByModRevision, clientv3.SortAscend))).Kvs
	stored, leases := map[write]bool{}, map[clientv3.LeaseID]bool{clientv3.NoLease: true}
	for _, item := range items {
		stored[write{key: string(item.Value), revision: item.ModRevision, lease: clientv3.LeaseID(item.Lease)}] = true
	}
	for _, lease := range must.Get(store.Leases(background)).Leases {
		leases[lease.ID] = true
	}
	count, pause := 0, time.Duration(0)
	for _, writes := range l.writes {
		previous := commanded
		for _, w := range writes {
			if !stored[write{key: w.key, revision: w.revision, lease: w.lease}] || !leases[w.lease] {
				log.Fatalf("lost %s of revision %d, or its lease %x", w.key, w.revision, w.lease)
			}
			if w.at.After(previous) {
				pause, previous = max(pause, w.at.Sub(previous)), w.at
			}
		}
		count, pause = count+len(writes), max(pause, ended.Sub(previous))
	}
	for i := range watchers {
		var seen []int64
		waitFor("all events", func() bool {
			l.mutex.Lock()
			defer l.mutex.Unlock()
			seen = l.events[i]
			return len(seen) >= len(items)
		})
		for n, revision := range seen {
			if n >= len(items) || revision != items[n].ModRevision {
				log.Fatalf("watcher %d: unexpected revision %d in event %d", i, revision, n)
			}
		}
	}
	achieved := float64(count) / ended.Sub(l.began).Seconds()
	log.Printf("nothing lost: %d writes (%.0f a second), %d leases, %d watchers; longest pause of a writer: %v",
		count, achieved, len(leases)-1, watchers, pause.Round(time.Millisecond))
	if pause > *maxPause || achieved < 0.8*float64(*rate) {
		log.Fatalf("expected a pause of at most %v, at about %d writes a second", *maxPause, *rate)
	}
}
