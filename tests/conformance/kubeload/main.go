// Command kubeload compares kv-server with etcd on the requests that kube-apiserver sends:
// three nodes, mutual TLS, default settings, etcd's Go client, one watch with prev_kv on each node.
//
//	kubeload [-pods N] [-rounds N] KV_SERVER ETCD
//
// Each line shows the medians of both and how many times better the first is.
package main

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	etcd "go.etcd.io/etcd/client/v3"

	"conformance/internal/cluster"
	"conformance/internal/must"
)

const podPrefix, leasePrefix = "/registry/pods/", "/registry/leases/"

var (
	podCount = flag.Int("pods", 30000, "number of pods")
	podSize  = flag.Int("size", 4096, "bytes per pod")
	rounds   = flag.Int("rounds", 1, "runs of each store, in alternation")
	ctx      = context.Background()
)

// object returns compressible text: repeated field names between unique ids.
func object(size int) string {
	fields := []string{"containerStatuses", "terminationMessagePolicy", "lastTransitionTime", "ownerReferences", "volumeMounts"}
	var b strings.Builder
	for b.Len() < size {
		fmt.Fprintf(&b, `"f:%s":{".":{},"f:%s":{},"uid":"%016x"},`, fields[rand.N(5)], fields[rand.N(5)], rand.Uint64())
	}
	return b.String()[:size]
}

type resource struct {
	prefix    string
	values    []string
	revisions []int64
}

func newResource(prefix string, count, size int) *resource {
	r := &resource{prefix: prefix, revisions: make([]int64, count)}
	for range 20000 {
		r.values = append(r.values, object(size))
	}
	return r
}

func (r *resource) key(i int) string {
	return fmt.Sprintf("%sns-%03d/app-%08x", r.prefix, i%100, uint32(i)*2654435761)
}

type run struct {
	*cluster.Cluster
	clients        [cluster.Size]*etcd.Client
	writes, events atomic.Int64
	record         func(name string, value float64)
}

func expect(ok bool, what string) {
	if !ok {
		panic(what)
	}
}

func (r *run) write(res *resource, i int) {
	key := res.key(i)
	reply := must.Get(r.clients[i%cluster.Size].Txn(ctx).If(etcd.Compare(etcd.ModRevision(key), "=", res.revisions[i])).
		Then(etcd.OpPut(key, res.values[rand.N(len(res.values))])).Else(etcd.OpGet(key)).Commit())
	expect(reply.Succeeded, "compare-and-swap failed without a concurrent write")
	res.revisions[i] = reply.Header.Revision
	r.writes.Add(1)
}

// update writes a random object that belongs to this worker alone.
func (r *run) update(res *resource, workers int) func(worker, n int) {
	return func(worker, _ int) { r.write(res, rand.N(len(res.revisions)/workers)*workers+worker) }
}

func (r *run) list(node int, res *resource, revision int64) {
	for from, left := res.prefix, len(res.revisions); left > 0; {
		page := must.Get(r.clients[node%cluster.Size].Get(ctx, from, etcd.WithRange(etcd.GetPrefixRangeEnd(res.prefix)), etcd.WithLimit(500), etcd.WithRev(revision)))
		expect(int(page.Count) == left, "wrong count")
		if revision == 0 {
			revision = page.Header.Revision
		}
		from, left = string(page.Kvs[len(page.Kvs)-1].Key)+"\x00", left-len(page.Kvs)
	}
}

func (r *run) revision() int64 { return must.Get(r.clients[0].Get(ctx, "none")).Header.Revision }

// measure runs op total times, waits until every watcher has seen every write, and records the given figures.
func (r *run) measure(name, figures string, workers, total int, op func(worker, n int)) {
	var next atomic.Int64
	var group sync.WaitGroup
	millis := make([]float64, total)
	cpu, start := r.CPU(), time.Now()
	for worker := range workers {
		group.Go(func() {
			for n := int(next.Add(1)) - 1; n < total; n = int(next.Add(1)) - 1 {
				began := time.Now()
				op(worker, n)
				millis[n] = time.Since(began).Seconds() * 1000
			}
		})
	}
	group.Wait()
	for due, end := cluster.Size*r.writes.Load(), time.Now().Add(time.Minute); r.events.Load() < due; time.Sleep(time.Millisecond) {
		expect(time.Now().Before(end), "watch events are missing")
	}
	slices.Sort(millis)
	all := map[string]float64{"ops/s": float64(total) / time.Since(start).Seconds(), "cpu-us": (r.CPU() - cpu) * 1e6 / float64(total),
		"p50-ms": millis[total/2], "p99-ms": millis[total*99/100]}
	for _, figure := range strings.Fields(figures) {
		r.record(name+" "+figure, all[figure])
	}
}

// during repeats background while foreground runs.
func during(background func(n int), foreground func()) {
	var stop atomic.Bool
	var group sync.WaitGroup
	group.Go(func() {
		for n := 0; !stop.Load(); n++ {
			background(n)
		}
	})
	foreground()
	stop.Store(true)
	group.Wait()
}

func (r *run) writeLoad(pods, leases *resource) (created int64) {
	n, written := len(pods.revisions), r.DeviceBytes()
	r.measure("create", "ops/s cpu-us p99-ms", 100, n, func(_, i int) { r.write(pods, i) })
	r.measure("", "", 100, len(leases.revisions), func(_, i int) { r.write(leases, i) })
	created = r.revision()
	r.measure("list-fresh", "p50-ms cpu-us", 1, 6, func(_, i int) { r.write(leases, i); r.list(i, pods, 0) })
	r.measure("update", "ops/s cpu-us p99-ms", 100, 3*n, r.update(pods, 100))
	r.measure("heartbeat", "ops/s cpu-us p99-ms", 100, 100000, r.update(leases, 100))
	r.measure("lone-update", "p50-ms", 1, 1500, r.update(pods, 1))
	r.record("bytes-written MB", (r.DeviceBytes()-written)/cluster.Size/1e6)
	return created
}

// readLoad writes before each listing, so that the revision moves as in a live cluster.
func (r *run) readLoad(pods, leases *resource, created int64) {
	n := len(pods.revisions)
	ranged := func(option etcd.OpOption) func(_, i int) {
		return func(_, i int) {
			r.write(pods, i)
			expect(int(must.Get(r.clients[i%cluster.Size].Get(ctx, podPrefix, etcd.WithPrefix(), option)).Count) == n, "wrong count")
		}
	}
	r.measure("get", "ops/s cpu-us", 100, 50000, func(worker, _ int) {
		expect(must.Get(r.clients[worker%cluster.Size].Get(ctx, pods.key(rand.N(n)))).Count == 1, "pod is missing")
	})
	r.measure("list-churned", "p50-ms cpu-us", 1, 6, func(_, i int) { r.write(pods, i); r.list(i, pods, 0) })
	r.measure("list-past", "p50-ms", 1, 6, func(_, i int) { r.list(i, pods, created+int64(i)) })
	r.measure("list-hot-keys", "p50-ms", 1, 30, func(_, i int) { r.write(leases, i); r.list(i, leases, 0) })
	r.measure("count", "p50-ms", 1, 15, ranged(etcd.WithCountOnly()))
	r.measure("keys-only", "p50-ms", 1, 15, ranged(etcd.WithKeysOnly()))
	r.measure("limit-1", "p50-ms", 1, 15, ranged(etcd.WithLimit(1)))
	r.measure("watch-resume", "p50-ms", 1, 3, func(_, i int) {
		r.write(pods, 0)
		watching, cancel := context.WithCancel(ctx)
		defer cancel()
		for reply := range r.clients[i].Watch(watching, podPrefix+"ns-000/", etcd.WithPrefix(), etcd.WithPrevKV(), etcd.WithRev(created)) {
			must.Do(reply.Err())
			if reply.Events[len(reply.Events)-1].Kv.ModRevision == pods.revisions[0] {
				return
			}
		}
	})
	during(func(i int) { r.list(i, pods, 0) }, func() { r.measure("update-while-listing", "p99-ms", 4, 2000, r.update(pods, 4)) })
}

func (r *run) manyWatches(leases *resource) {
	watching, cancel := context.WithCancel(ctx)
	defer cancel()
	var seen atomic.Int64
	for i := range 10000 {
		replies := r.clients[i%cluster.Size].Watch(watching, leases.key(i))
		go func() {
			for reply := range replies {
				seen.Add(int64(len(reply.Events)))
			}
		}()
	}
	const total = 20000
	r.measure("10k-watches", "ops/s cpu-us", 100, total, r.update(leases, 100))
	for end := time.Now().Add(time.Minute); seen.Load() < total; time.Sleep(time.Millisecond) {
		expect(time.Now().Before(end), "events of single keys are missing")
	}
}

func benchmark(program string, record func(string, float64)) {
	r := &run{Cluster: cluster.New(program, 25100, true), record: record}
	defer r.Close()
	for i := range r.clients {
		r.clients[i] = r.Client(i)
		defer r.clients[i].Close()
		for _, prefix := range []string{podPrefix, leasePrefix} {
			replies := r.clients[i].Watch(ctx, prefix, etcd.WithPrefix(), etcd.WithPrevKV())
			go func() {
				for reply := range replies {
					r.events.Add(int64(len(reply.Events)))
				}
			}()
		}
	}
	pods, leases := newResource(podPrefix, *podCount, *podSize), newResource(leasePrefix, 1000, 500)
	created := r.writeLoad(pods, leases)
	r.readLoad(pods, leases, created)
	r.manyWatches(leases)
	record("peak-rss MB", r.Proc("status", "VmHWM")/1e3)
	record("heap MB", r.Proc("status", "RssAnon")/1e3)
	record("disk MB", r.Disk()/1e6)
	must.Get(r.clients[0].Compact(ctx, created+int64(3**podCount)))
	r.measure("update-while-compacting", "p99-ms", 4, 4000, r.update(pods, 4))
	time.Sleep(30 * time.Second)
	record("disk-after-compaction MB", r.Disk()/1e6)
	r.measure("", "", 100, 5000, r.update(pods, 100))
	r.Kill(2)
	start := time.Now()
	r.Start(2)
	r.WaitReady(2)
	record("restart ms", time.Since(start).Seconds()*1000)
}

func main() {
	flag.Parse()
	if flag.NArg() != 2 {
		fmt.Fprintln(os.Stderr, "usage: kubeload [-pods N] [-size BYTES] [-rounds N] KV_SERVER ETCD")
		os.Exit(2)
	}
	debug.SetGCPercent(400)
	var names []string
	results := [2]map[string][]float64{{}, {}}
	for range *rounds {
		for side, program := range flag.Args() {
			benchmark(program, func(name string, value float64) {
				if !slices.Contains(names, name) {
					names = append(names, name)
				}
				results[side][name] = append(results[side][name], value)
				fmt.Fprintf(os.Stderr, "%d %s %.1f\n", side, name, value)
			})
		}
	}
	median := func(v []float64) float64 { return slices.Sorted(slices.Values(v))[len(v)/2] }
	for _, name := range names {
		ours, theirs := median(results[0][name]), median(results[1][name])
		ratio := theirs / ours
		if strings.HasSuffix(name, "ops/s") {
			ratio = ours / theirs
		}
		fmt.Printf("%-30s %12.1f %12.1f %8.2f\n", name, ours, theirs, ratio)
	}
}
