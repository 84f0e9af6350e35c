package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"time"

	etcd "go.etcd.io/etcd/client/v3"

	"conformance/internal/cluster"
	"conformance/internal/must"
	"conformance/internal/results"
)

// soak runs writes, watches, lists, leases and compactions, and kills a node every two minutes. The first node is spared, so
// that a leak has the whole time to show. It fails if the last third needs a quarter more of anything than the second.
func soak(program string, record results.Recorder) {
	c := cluster.New(program, port, cluster.Options{TLS: true})
	defer c.Close()
	pods, client, spared := newPods(text), c.Client(0, 1, 2), c.Client(0)
	defer client.Close()
	defer spared.Close()
	fill(client, pods)
	load, usage := startTraffic(c, client, 250, pods), map[string][]float64{}
	for step, end := 1, time.Now().Add(*duration); time.Now().Before(end); step++ {
		watching, cancel := context.WithTimeout(ctx, 15*time.Second)
		for response := range spared.Watch(watching, podPrefix, etcd.WithPrefix(), etcd.WithPrevKV()) {
			expect(watching.Err() != nil || response.Err() == nil, fmt.Sprint("the watch ended: ", response.Err()))
		}
		cancel()
		lease := must.Get(spared.Grant(ctx, 20))
		must.Get(spared.Put(ctx, fmt.Sprint(leasePrefix, step), "", etcd.WithLease(lease.ID)))
		sample := map[string]float64{"heap MB": c.ProcOf(0, "status", "RssAnon") / 1e3, "disk MB": c.Disk() / 1e6, "descriptors": c.Descriptors(0)}
		fmt.Fprintf(os.Stderr, "soak %d %v\n", step, sample)
		for figure, value := range sample {
			usage[figure] = append(usage[figure], value)
		}
		if step%4 == 0 {
			list(spared, pods, 0)
			compactAll(spared)
		}
		if step%8 == 0 {
			c.Restart(1 + step/8%2)
		}
	}
	load.pauses.Record(record, "soak")
	load.finish()
	for node := range cluster.Size {
		verify(c, node, pods)
	}
	record("soak writes", float64(load.writes.Load()))
	record("soak failed-writes", float64(load.failed.Load()))
	for _, figure := range []string{"heap MB", "disk MB", "descriptors"} {
		var thirds []float64
		for third := range slices.Chunk(usage[figure], (len(usage[figure])+2)/3) {
			thirds = append(thirds, results.Median(third))
			record(fmt.Sprintf("soak %d/3 %s", len(thirds), figure), results.Median(third))
		}
		expect(len(thirds) < 3 || thirds[2] <= 1.25*thirds[1], figure+" grows")
	}
}
