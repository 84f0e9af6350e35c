package main

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	etcd "go.etcd.io/etcd/client/v3"

	"conformance/internal/cluster"
	"conformance/internal/must"
	"conformance/internal/results"
)

const (
	port    = 25100
	workers = 100
	user    = "apiserver"
)

var ctx = context.Background()

// An operation is the n-th request of a measurement.
type operation func(worker, n int)

// A run is a fresh cluster, with one client for each node.
type run struct {
	*cluster.Cluster
	clients        [cluster.Size]*etcd.Client
	writes, events atomic.Int64
	record         results.Recorder
}

func expect(ok bool, what string) {
	if !ok {
		panic(what)
	}
}

func start(program string, record results.Recorder) *run { return startAt(port, program, record) }

func startAt(port int, program string, record results.Recorder) *run {
	r := &run{Cluster: cluster.New(program, port, cluster.Options{TLS: true}), record: record}
	for i := range r.clients {
		r.clients[i] = r.ClientAs(user, i)
	}
	r.watch()
	return r
}

// watch watches all objects on every node. It replaces the previous streams, which keep the identity that they started with.
func (r *run) watch() {
	for _, client := range r.clients {
		// The node must have applied the latest change of users.
		must.Get(client.Get(ctx, podPrefix))
		client.Watcher.Close()
		client.Watcher = etcd.NewWatcher(client)
		for _, prefix := range []string{podPrefix, leasePrefix} {
			responses := client.Watch(ctx, prefix, etcd.WithPrefix(), etcd.WithPrevKV())
			go func() {
				for response := range responses {
					r.events.Add(int64(len(response.Events)))
				}
			}()
		}
	}
}

func (r *run) close() {
	for _, client := range r.clients {
		client.Close()
	}
	r.Close()
}

func (r *run) write(res *resource, i int) {
	key := res.key(i)
	response := must.Get(r.clients[i%cluster.Size].Txn(ctx).If(etcd.Compare(etcd.ModRevision(key), "=", res.revisions[i])).
		Then(etcd.OpPut(key, res.value())).Else(etcd.OpGet(key)).Commit())
	expect(response.Succeeded, "compare-and-swap failed without a concurrent write")
	res.revisions[i] = response.Header.Revision
	r.writes.Add(1)
}

func (r *run) create(res *resource) operation { return func(_, n int) { r.write(res, n) } }

func (r *run) update(res *resource, workers int) operation {
	return func(worker, _ int) { r.write(res, res.owned(worker, workers)) }
}

func (r *run) get(res *resource) operation {
	return func(worker, _ int) {
		key := res.key(res.owned(0, 1))
		expect(must.Get(r.clients[worker%cluster.Size].Get(ctx, key)).Count == 1, key+" is missing")
	}
}

// list reads all objects in pages of 500, at one revision.
func list(client *etcd.Client, res *resource, revision int64) {
	end := etcd.WithRange(etcd.GetPrefixRangeEnd(res.prefix))
	for from, left := res.prefix, len(res.revisions); left > 0; {
		page := must.Get(client.Get(ctx, from, end, etcd.WithLimit(500), etcd.WithRev(revision)))
		expect(int(page.Count) == left, "wrong count")
		if revision == 0 {
			revision = page.Header.Revision
		}
		from, left = string(page.Kvs[len(page.Kvs)-1].Key)+"\x00", left-len(page.Kvs)
	}
}

// relist writes before it lists, so that the revision moves as in a live cluster.
func (r *run) relist(written, listed *resource) operation {
	return func(_, n int) {
		r.write(written, n)
		list(r.clients[n%cluster.Size], listed, 0)
	}
}

// restream is like relist, but reads the pods with one call of RangeStream.
func (r *run) restream(pods *resource) operation {
	return func(_, n int) {
		r.write(pods, n)
		left := len(pods.revisions)
		for chunk := range must.Get(r.clients[n%cluster.Size].GetStream(ctx, podPrefix, etcd.WithPrefix())) {
			must.Do(chunk.Err())
			left -= len(chunk.Kvs)
		}
		expect(left == 0, "the stream has the wrong number of keys")
	}
}

func (r *run) revision() int64 { return must.Get(r.clients[0].Get(ctx, podPrefix)).Header.Revision }

// parallel runs op total times, and returns the sorted latencies in milliseconds.
func parallel(workers, total int, op operation) []float64 {
	var next atomic.Int64
	var group sync.WaitGroup
	millis := make([]float64, total)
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
	slices.Sort(millis)
	return millis
}

// measure runs op total times, waits until every watcher has seen every write, and records the given figures.
func (r *run) measure(row, figures string, workers, total int, op operation) {
	if row != "" && slices.Contains(strings.Split(*profile, ","), row) {
		defer r.startProfile(row)()
	}
	cpu, start := r.CPU(), time.Now()
	millis := parallel(workers, total, op)
	awaitCount(&r.events, cluster.Size*r.writes.Load(), "watch events are missing")
	all := map[string]float64{
		"ops/s": float64(total) / time.Since(start).Seconds(), "cpu-us": (r.CPU() - cpu) * 1e6 / float64(total),
		"p50-ms": millis[total/2], "p99-ms": millis[total*99/100],
	}
	for figure := range strings.FieldsSeq(figures) {
		r.record(row+" "+figure, all[figure])
	}
}

func awaitCount(count *atomic.Int64, due int64, problem string) {
	for end := time.Now().Add(time.Minute); count.Load() < due; time.Sleep(time.Millisecond) {
		expect(time.Now().Before(end), problem)
	}
}

func (r *run) startProfile(row string) (stop func()) {
	// The release build has no frame pointers.
	perf := exec.Command("perf", "record", "--quiet", "--call-graph", "dwarf,32768", "-F", "499", "-p", r.Pids(), "-o", filepath.Join(os.TempDir(), row+".perf"))
	perf.Stderr = os.Stderr
	must.Do(perf.Start())
	return func() {
		must.Do(perf.Process.Signal(os.Interrupt))
		// It exits with the signal.
		_ = perf.Wait()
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
