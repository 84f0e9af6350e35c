package main

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync/atomic"
	"time"

	etcd "go.etcd.io/etcd/client/v3"

	"conformance/internal/cluster"
	"conformance/internal/must"
	"conformance/internal/results"
)

// kubernetes measures the requests of kube-apiserver one kind at a time.
func kubernetes(program string, record results.Recorder) {
	r := start(program, record)
	defer r.close()
	pods, leases := newPods(text), newResource(leasePrefix, 1000, 500, text)
	created := r.writeLoad(pods, leases)
	record("heap-after-writes MB", r.Proc("status", "RssAnon")/1e3)
	r.readLoad(pods, leases, created)
	r.manyWatches(leases)
	record("peak-rss MB", r.Proc("status", "VmHWM")/1e3)
	record("heap MB", r.Proc("status", "RssAnon")/1e3)
	for _, part := range []string{"cache", "memtable"} {
		if bytes, ok := r.Gauge("kv_store_" + part + "_bytes"); ok {
			record("heap in "+part+" MB", bytes/1e6)
		}
	}
	record("disk MB", r.Disk()/1e6)
	r.compact("", pods, created+int64(3**podCount))
	time.Sleep(15 * time.Second)
	record("idle-heap MB", r.Proc("status", "RssAnon")/1e3)
	r.measure("", "", workers, 5000, r.update(pods, workers))
	record("restart ms", r.Restart(2).Seconds()*1000)
}

// manyHeartbeats renews the leases of a thousand Kubernetes nodes, and of a million. The previous versions of those are in tables.
func manyHeartbeats(program string, record results.Recorder) {
	for _, nodes := range []int{1000, 1_000_000} {
		func() {
			r := start(program, record)
			defer r.close()
			leases := newResource(leasePrefix, nodes, 500, text)
			r.measure("", "", workers, nodes, r.create(leases))
			// Long enough to include the compactions that the renewals cause.
			r.measure(fmt.Sprint("heartbeat-", nodes), "ops/s cpu-us p99-ms", workers, 1_000_000, r.update(leases, workers))
		}()
	}
}

// training exercises a program that is instrumented for profile-guided optimization, and lets it exit to write its profile.
func training(program string, record results.Recorder) {
	r := start(program, record)
	defer r.close()
	pods, leases := newPods(text), newResource(leasePrefix, 500, 300, text)
	r.readLoad(pods, leases, r.writeLoad(pods, leases))
	must.Get(r.clients[0].Compact(ctx, r.revision()))
	r.manyWatches(leases)
	for _, node := range r.Nodes[:cluster.Size] {
		must.Do(node.Process.Signal(os.Interrupt))
		must.Do(node.Wait())
	}
}

// sizes repeats the Kubernetes workload with the sizes of leases, events and large custom resources.
func sizes(program string, record results.Recorder) {
	defer func(count, size int) { *podCount, *podSize = count, size }(*podCount, *podSize)
	count := *podCount
	for _, set := range []struct{ size, count int }{{200, 2 * count}, {700, 2 * count}, {20000, max(count/5, 2*workers)}} {
		*podCount, *podSize = set.count, set.size
		kubernetes(program, func(row string, value float64) { record(fmt.Sprintf("%dB %s", set.size, row), value) })
	}
}

// incompressible repeats the rows that depend on compression.
func incompressible(program string, record results.Recorder) {
	r := start(program, record)
	defer r.close()
	pods, written := newPods(noise), r.DeviceBytes()
	r.measure("random-create", "ops/s cpu-us", workers, *podCount, r.create(pods))
	r.measure("random-update", "ops/s cpu-us", workers, 3**podCount, r.update(pods, workers))
	record("random-bytes-written MB", (r.DeviceBytes()-written)/cluster.Size/1e6)
	r.measure("random-list", "p50-ms cpu-us", 1, 6, r.relist(pods, pods))
	r.compact("random-", pods, r.revision())
}

// users turns authentication on and off in one cluster, in an order that cancels any drift.
func users(program string, record results.Recorder) {
	r := start(program, record)
	defer r.close()
	root, pods := r.Client(0), newPods(text)
	defer root.Close()
	for _, name := range []string{"root", user} {
		must.Get(root.UserAddWithOptions(ctx, name, "", &etcd.UserAddOptions{NoPassword: true}))
	}
	must.Get(root.RoleAdd(ctx, user))
	must.Get(root.RoleGrantPermission(ctx, user, "/registry/", etcd.GetPrefixRangeEnd("/registry/"), etcd.PermissionType(etcd.PermReadWrite)))
	must.Get(root.UserGrantRole(ctx, user, user))
	must.Get(root.UserGrantRole(ctx, "root", "root"))
	r.measure("", "", workers, *podCount, r.create(pods))
	turn := func(row string) {
		r.watch()
		r.measure(row+"-update", "ops/s cpu-us", workers, 6000, r.update(pods, workers))
		r.measure(row+"-get", "ops/s cpu-us", workers, 12000, r.get(pods))
	}
	for range 3 {
		turn("no-users")
		must.Get(root.AuthEnable(ctx))
		turn("users")
		turn("users")
		must.Get(root.AuthDisable(ctx))
		turn("no-users")
	}
}

func (r *run) writeLoad(pods, leases *resource) (created int64) {
	n, written := len(pods.revisions), r.DeviceBytes()
	r.measure("create", "ops/s cpu-us p99-ms", workers, n, r.create(pods))
	r.measure("", "", workers, len(leases.revisions), r.create(leases))
	created = r.revision()
	r.measure("list-fresh", "p50-ms cpu-us", 1, 6, r.relist(leases, pods))
	r.byThread("update", 3*n, func() { r.measure("update", "ops/s cpu-us p99-ms", workers, 3*n, r.update(pods, workers)) })
	const heartbeats = 100000
	r.byThread("heartbeat", heartbeats, func() { r.measure("heartbeat", "ops/s cpu-us p99-ms", workers, heartbeats, r.update(leases, workers)) })
	r.measure("lone-update", "p50-ms", 1, 1500, r.update(pods, 1))
	r.record("bytes-written MB", (r.DeviceBytes()-written)/cluster.Size/1e6)
	return created
}

// byThread records the CPU time per operation of kv-server's threads, each on the node where it is highest.
func (r *run) byThread(row string, total int, load func()) {
	before := r.Threads()
	load()
	highest := map[string]float64{}
	for node, threads := range r.Threads() {
		for name, seconds := range threads {
			highest[name] = max(highest[name], (seconds-before[node][name])*1e6/float64(total))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(highest)) {
		if name != "etcd" && highest[name] >= 0.5 {
			r.record(row+" in "+name+" cpu-us", highest[name])
		}
	}
}

func (r *run) readLoad(pods, leases *resource, created int64) {
	n := len(pods.revisions)
	ranged := func(option etcd.OpOption) operation {
		return func(_, i int) {
			r.write(pods, i)
			expect(int(must.Get(r.clients[i%cluster.Size].Get(ctx, podPrefix, etcd.WithPrefix(), option)).Count) == n, "wrong count")
		}
	}
	r.measure("get", "ops/s cpu-us", workers, 50000, r.get(pods))
	r.measure("list-churned", "p50-ms cpu-us", 1, 6, r.relist(pods, pods))
	r.measure("list-past", "p50-ms", 1, 6, func(_, i int) { list(r.clients[i%cluster.Size], pods, created+int64(i)) })
	r.measure("list-stream", "p50-ms cpu-us", 1, 6, r.restream(pods))
	r.measure("list-hot-keys", "p50-ms", 1, 30, r.relist(leases, leases))
	r.measure("count", "p50-ms", 1, 15, ranged(etcd.WithCountOnly()))
	r.measure("keys-only", "p50-ms", 1, 15, ranged(etcd.WithKeysOnly()))
	r.measure("limit-1", "p50-ms", 1, 15, ranged(etcd.WithLimit(1)))
	r.measure("watch-resume", "p50-ms", 1, 3, func(_, i int) {
		r.write(pods, 0)
		watching, cancel := context.WithCancel(ctx)
		defer cancel()
		for response := range r.clients[i].Watch(watching, podPrefix+"ns-000/", etcd.WithPrefix(), etcd.WithPrevKV(), etcd.WithRev(created)) {
			must.Do(response.Err())
			if response.Events[len(response.Events)-1].Kv.ModRevision == pods.revisions[0] {
				return
			}
		}
	})
	during(func(i int) { list(r.clients[i%cluster.Size], pods, 0) }, func() {
		r.measure("update-while-listing", "p99-ms", 4, 2000, r.update(pods, 4))
	})
}

func (r *run) manyWatches(leases *resource) {
	defer r.watchEach(leases)()
	r.measure("10k-watches", "ops/s cpu-us", workers, 20000, r.update(leases, workers))
}

// watchEach opens 10,000 watches of single keys, among them those of all leases. Until stop, only leases may be written.
func (r *run) watchEach(leases *resource) (stop func()) {
	watching, cancel := context.WithCancel(ctx)
	var seen atomic.Int64
	for i := range 10000 {
		responses := r.clients[i%cluster.Size].Watch(watching, leases.key(i))
		go func() {
			for response := range responses {
				seen.Add(int64(len(response.Events)))
			}
		}()
	}
	before := r.writes.Load()
	return func() {
		defer cancel()
		awaitCount(&seen, r.writes.Load()-before, "events of single keys are missing")
	}
}

// compact measures a compaction, and the disk usage 30 s later.
func (r *run) compact(prefix string, pods *resource, revision int64) {
	must.Get(r.clients[0].Compact(ctx, revision))
	r.measure(prefix+"update-while-compacting", "p99-ms", 4, 4000, r.update(pods, 4))
	time.Sleep(30 * time.Second)
	r.record(prefix+"disk-after-compaction MB", r.Disk()/1e6)
}
