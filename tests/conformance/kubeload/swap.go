package main

import (
	"flag"
	"time"

	etcd "go.etcd.io/etcd/client/v3"

	"conformance/internal/cluster"
	"conformance/internal/must"
	"conformance/internal/results"
)

// swap fills etcd with a gigabyte, stops it, and measures how long program takes to serve the same directories.
func swap(program string, record results.Recorder) {
	const count, size, batch = 334_000, 3_000, 100
	// With such large entries, the default would make etcd read the whole gigabyte again from its log.
	c := cluster.New(flag.Arg(1), port, cluster.Options{TLS: true, AsEtcd: true, Flags: []string{"--snapshot-count", "20"}})
	defer c.Close()
	pods, writer := newResource(podPrefix, count, size, text), c.Client(0)
	for first := 0; first < count; first += batch {
		var puts []etcd.Op
		for i := range batch {
			puts = append(puts, etcd.OpPut(pods.key(first+i), pods.value()))
		}
		must.Get(writer.Txn(ctx).Then(puts...).Commit())
	}
	writer.Close()
	record("swap ms", float64(c.Swap(program)/time.Millisecond))
	record("swap peak-rss-MB", c.Proc("status", "VmHWM")/1e3)
	for i := range cluster.Size {
		client := c.Client(i)
		expect(must.Get(client.Get(ctx, podPrefix, etcd.WithPrefix(), etcd.WithCountOnly())).Count == count, "keys are missing")
		client.Close()
	}
}
