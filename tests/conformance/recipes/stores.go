package main

import (
	"context"
	"crypto/rand"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"conformance/internal/cluster"
	"conformance/internal/must"
	"conformance/internal/results"
)

var (
	ctx   = context.Background()
	value = strings.Repeat(rand.Text()[:25], 8)
)

type store struct {
	*cluster.Cluster
	clients [cluster.Size]*clientv3.Client
	record  results.Recorder
	serial  atomic.Int64
}

type stores []*store

func start(program string, port int, record results.Recorder) *store {
	s := &store{Cluster: cluster.New(program, port, cluster.Options{}), record: record}
	for i := range s.clients {
		s.clients[i] = s.Client(i)
	}
	return s
}

func (s *store) close() {
	for _, client := range s.clients {
		client.Close()
	}
	s.Close()
}

func check(holds bool, what string) {
	if !holds {
		panic("wrong result: " + what)
	}
}

// measure repeats step on the given number of workers, which go round the nodes.
func (all stores) measure(name string, workers int, step func(*store, *clientv3.Client)) {
	for range *turns {
		for _, s := range all {
			var done atomic.Int64
			var wg sync.WaitGroup
			begin, cpu := time.Now(), s.CPU()
			for worker := range workers {
				wg.Go(func() {
					for n := worker; time.Since(begin) < time.Second; n++ {
						step(s, s.clients[n%cluster.Size])
						done.Add(1)
					}
				})
			}
			wg.Wait()
			s.record(name+" ops/s", float64(done.Load())/time.Since(begin).Seconds())
			s.record(name+" cpu-us", (s.CPU()-cpu)*1e6/float64(done.Load()))
		}
	}
}

// fill puts key(0) to key(n-1) into every store, a hundred at a time, and deletes them again unless keep is set.
func (all stores) fill(n int, keep bool, key func(int) string) {
	for _, s := range all {
		for first := 0; first < n; first += 100 {
			var puts, deletes []clientv3.Op
			for i := first; i < first+100; i++ {
				k := key(i)
				puts, deletes = append(puts, clientv3.OpPut(k, value)), append(deletes, clientv3.OpDelete(k))
			}
			must.Get(s.clients[0].Txn(ctx).Then(puts...).Commit())
			if !keep {
				must.Get(s.clients[0].Txn(ctx).Then(deletes...).Commit())
			}
		}
	}
}

// compact discards all history, and leaves ten seconds for background work.
func (all stores) compact() {
	for _, s := range all {
		must.Get(s.clients[0].Compact(ctx, must.Get(s.clients[0].Put(ctx, "compacted", "")).Header.Revision, clientv3.WithCompactPhysical()))
	}
	time.Sleep(10 * time.Second)
}
