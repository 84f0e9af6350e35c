package main

import (
	"context"
	"net"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"conformance/internal/cluster"
	"conformance/internal/must"
	"conformance/internal/results"
	"conformance/internal/slow"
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

func start(program string, port int, record results.Recorder) *run {
	r := &run{record: record}
	proxy := r.proxyThrough(&network)
	options := cluster.Options{AsEtcd: true, Flags: strings.Fields(*nodeFlags), Wrapper: slow.Syncs(*syncDelay), PeerProxy: proxy}
	r.Cluster = cluster.New(program, port, options)
	for i := range r.clients {
		r.clients[i] = r.Client(i)
		must.Do(r.put(i, "ready", "", time.Minute))
	}
	return r
}

func (r *run) proxyThrough(network *slow.Network) func(address string) string {
	return func(address string) string {
		r.proxies = append(r.proxies, network.Proxy(address))
		return r.proxies[len(r.proxies)-1].Addr().String()
	}
}

func (r *run) close() {
	for _, client := range r.clients {
		client.Close()
	}
	for _, proxy := range r.proxies {
		proxy.Close()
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
