package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"conformance/internal/cluster"
	"conformance/internal/must"
	"conformance/internal/results"
)

// requestTimeout ends a request that would otherwise hang the run.
const requestTimeout = 10 * time.Second

// A run is one cluster behind its proxies, with a client for each node.
type run struct {
	*cluster.Cluster
	clients [cluster.Size]*clientv3.Client
	proxies []net.Listener
	record  results.Recorder
}

func start(program string, record results.Recorder) *run {
	r := &run{record: record}
	proxy := func(address string) string {
		r.proxies = append(r.proxies, slowProxy(address))
		return r.proxies[len(r.proxies)-1].Addr().String()
	}
	options := cluster.Options{AsEtcd: true, Flags: strings.Fields(*nodeFlags), Wrapper: slowSyncs(), PeerProxy: proxy}
	r.Cluster = cluster.New(program, 21000, options)
	for i := range r.clients {
		r.clients[i] = r.Client(i)
		must.Do(r.put(i, "ready", "", time.Minute))
	}
	return r
}

func (r *run) close() {
	for i, client := range r.clients {
		client.Close()
		r.proxies[i].Close()
	}
	r.Close()
}

// put sends request n to the nodes in turn, so the median request is a follower's.
func (r *run) put(n int, key, value string, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	_, err := r.clients[n%cluster.Size].Put(ctx, key, value)
	return err
}

func (r *run) get(n int, key string) error {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	_, err := r.clients[n%cluster.Size].Get(ctx, key)
	return err
}

func (r *run) leader() int {
	for end := time.Now().Add(requestTimeout); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		for i, client := range r.clients {
			if status := must.Get(client.Status(context.Background(), r.Endpoint(i))); status.Leader == status.Header.MemberId {
				return i
			}
		}
	}
	panic("no leader")
}

// offer starts requests at random times at a mean rate, and returns their sorted latencies. These count from the
// intended start, so a waiting client hides no stall. A failed request counts with the time that it took.
func offer(rate float64, request func(n int) error) (latencies []float64) {
	var mutex sync.Mutex
	var running sync.WaitGroup
	failed := 0
	next := time.Now()
	for n, end := 0, next.Add(*length); next.Before(end); n++ {
		next = next.Add(time.Duration(rand.ExpFloat64() / rate * float64(time.Second)))
		due := next
		sleepUntil(due)
		running.Go(func() {
			err := request(n)
			took := time.Since(due)
			mutex.Lock()
			defer mutex.Unlock()
			if latencies = append(latencies, millis(took)); err != nil {
				failed++
			}
		})
	}
	running.Wait()
	if failed > 0 {
		fmt.Fprintf(os.Stderr, "%d of %d requests failed\n", failed, len(latencies))
	}
	slices.Sort(latencies)
	return latencies
}

// measureLatency records the latency of requests at a rate, and returns their number.
func (r *run) measureLatency(name string, rate float64, request func(n int) error) int {
	latencies := offer(rate, request)
	r.record(name+" p50-ms", results.Median(latencies))
	r.record(name+" p99-ms", latencies[len(latencies)*99/100])
	return len(latencies)
}

// measure also records the CPU time, so nothing else may load the cluster.
func (r *run) measure(operation string, rate float64, request func(n int) error) {
	name, before := fmt.Sprint(operation, "-", rate, "/s"), r.CPU()
	count := r.measureLatency(name, rate, request)
	r.record(name+" cpu-us", (r.CPU()-before)*1e6/float64(count))
}
