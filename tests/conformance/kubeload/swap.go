package main

import (
	"flag"
	"io"
	"os"
	"path/filepath"
	"time"

	etcd "go.etcd.io/etcd/client/v3"

	"conformance/internal/cluster"
	"conformance/internal/must"
	"conformance/internal/results"
)

// swap fills etcd with a gigabyte, stops it, and measures how long program takes to serve the same directories.
// It repeats that with restored directories, where etcd starts faster because it has no log to read.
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
	snapshot, stream := must.Get(os.CreateTemp("", "snapshot")), must.Get(writer.SnapshotWithVersion(ctx)).Snapshot
	defer os.Remove(snapshot.Name())
	must.Get(io.Copy(snapshot, stream))
	must.Do(snapshot.Close())
	writer.Close()
	measure := func(row string) {
		record(row+" ms", float64(c.StartAll(program)/time.Millisecond))
		record(row+" peak-rss-MB", c.Proc("status", "VmHWM")/1e3)
		for i := range cluster.Size {
			client := c.Client(i)
			expect(must.Get(client.Get(ctx, podPrefix, etcd.WithPrefix(), etcd.WithCountOnly())).Count == count, "keys are missing")
			client.Close()
		}
	}
	c.Stop()
	measure("swap")
	c.Stop()
	c.Restore(filepath.Join(filepath.Dir(flag.Arg(1)), "etcdutl"), snapshot.Name())
	measure("restored")
}
