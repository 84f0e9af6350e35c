package main

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	etcd "go.etcd.io/etcd/client/v3"

	"conformance/internal/cluster"
	"conformance/internal/must"
	"conformance/internal/results"
)

var ctx = context.Background()

// A trial is one part, on a cluster of its own.
type trial struct {
	*cluster.Cluster
	clients [cluster.Size]*etcd.Client
	record  results.Recorder
	mu      sync.Mutex
	opened  []*etcd.Client
}

func start(program string, port int, record results.Recorder) *trial {
	t := &trial{Cluster: cluster.New(program, port, cluster.Options{}), record: record}
	for i := range cluster.Size {
		t.clients[i] = t.Client(i)
	}
	return t
}

// Client connects to node i. The connection ends with the trial, so that it does not redial during the next one.
func (t *trial) Client(i int) *etcd.Client {
	client := t.Cluster.Client(i)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.opened = append(t.opened, client)
	return client
}

func (t *trial) Close() {
	each(len(t.opened), 50, func(i int) { t.opened[i].Close() })
	t.Cluster.Close()
}

func scaled(n int) int { return int(float64(n) * *scale) }

// each runs step(0) to step(n-1) on the given number of workers.
func each(n, workers int, step func(int)) {
	var next atomic.Int64
	var wg sync.WaitGroup
	for range workers {
		wg.Go(func() {
			for i := int(next.Add(1)) - 1; i < n; i = int(next.Add(1)) - 1 {
				step(i)
			}
		})
	}
	wg.Wait()
}

// bystander writes a small key 50 times a second while work runs, and records its latency from the intended start.
func (t *trial) bystander(name string, client *etcd.Client, work func()) {
	var (
		mu        sync.Mutex
		wg        sync.WaitGroup
		latencies []float64
		done      atomic.Bool
		failed    atomic.Int64
	)
	must.Get(client.Get(ctx, "bystander"))
	wg.Go(func() {
		for due := time.Now(); !done.Load(); due = due.Add(20 * time.Millisecond) {
			time.Sleep(time.Until(due))
			due := due
			wg.Go(func() {
				c, cancel := context.WithTimeout(ctx, 10*time.Second)
				defer cancel()
				if _, err := client.Put(c, "bystander", "x"); err != nil {
					failed.Add(1)
				}
				mu.Lock()
				defer mu.Unlock()
				latencies = append(latencies, time.Since(due).Seconds()*1e3)
			})
		}
	})
	work()
	done.Store(true)
	wg.Wait()
	slices.Sort(latencies)
	t.record(name+" p50-ms", latencies[len(latencies)/2])
	t.record(name+" p99-ms", latencies[len(latencies)*99/100])
	if n := failed.Load(); n > 0 {
		t.record(name+" failed", float64(n))
	}
}

// watch opens one stream with n watches, and returns how many were accepted. It calls onEvents for what arrives later.
func watch(client *etcd.Client, n int, key func(int) string, onEvents func(int)) (accepted int) {
	return watchRanges(client, n, func(i int) (string, string) { return key(i), "" }, onEvents)
}

// watchRanges is like watch, for ranges of keys.
func watchRanges(client *etcd.Client, n int, keys func(int) (start, end string), onEvents func(int)) (accepted int) {
	stream := must.Get(pb.NewWatchClient(client.ActiveConnection()).Watch(ctx))
	go func() {
		for i := range n {
			start, end := keys(i)
			create := &pb.WatchCreateRequest{Key: []byte(start), RangeEnd: []byte(end)}
			_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})
		}
	}()
	for range n {
		response, err := stream.Recv()
		if err != nil {
			return 0
		}
		if !response.Canceled {
			accepted++
		}
	}
	go func() {
		for response, err := stream.Recv(); err == nil; response, err = stream.Recv() {
			onEvents(len(response.Events))
		}
	}()
	return accepted
}

func await(what string, limit time.Duration, holds func() bool) {
	for end := time.Now().Add(limit); !holds(); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			panic("timed out: " + what)
		}
	}
}

func (t *trial) idle(name string) {
	before := t.CPU()
	time.Sleep(10 * time.Second)
	t.record(name+" cpu-ms/s", (t.CPU()-before)*100)
}
