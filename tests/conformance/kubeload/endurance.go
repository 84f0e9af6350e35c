package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"golang.org/x/time/rate"

	"conformance/internal/cluster"
	"conformance/internal/must"
	"conformance/internal/results"
)

const writers = 16

// traffic updates objects at a steady rate, and keeps track of the outcomes.
type traffic struct {
	stop  context.CancelFunc
	group sync.WaitGroup

	mutex          sync.Mutex
	lastWrite      time.Time
	longestPause   time.Duration
	writes, failed int
}

func startTraffic(client *etcd.Client, res *resource, perSecond rate.Limit) *traffic {
	running, stop := context.WithCancel(ctx)
	t, pace := &traffic{stop: stop, lastWrite: time.Now()}, rate.NewLimiter(perSecond, writers)
	for worker := range writers {
		t.group.Go(func() {
			for pace.Wait(running) == nil {
				t.observe(put(client, res, res.owned(worker, writers)))
			}
		})
	}
	return t
}

// put remembers the revision of an acknowledged write.
func put(client *etcd.Client, res *resource, i int) error {
	limited, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	response, err := client.Put(limited, res.key(i), res.value())
	if err == nil {
		res.revisions[i] = response.Header.Revision
	}
	return err
}

func (t *traffic) observe(err error) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if err != nil {
		t.failed++
		return
	}
	t.writes++
	t.longestPause, t.lastWrite = max(t.longestPause, time.Since(t.lastWrite)), time.Now()
}

// pause returns the longest time without an acknowledged write since the last call, in milliseconds.
func (t *traffic) pause() float64 {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	pause := t.longestPause
	t.longestPause = 0
	return pause.Seconds() * 1000
}

func (t *traffic) finish() {
	t.stop()
	t.group.Wait()
}

// verify checks that every node has every acknowledged write. A write that failed may have been applied too.
func verify(c *cluster.Cluster, res *resource) {
	written := make(map[string]int64, len(res.revisions))
	for i, revision := range res.revisions {
		written[res.key(i)] = revision
	}
	for node := range cluster.Size {
		client, left := c.Client(node), len(written)
		for chunk := range must.Get(client.GetStream(ctx, res.prefix, etcd.WithPrefix())) {
			must.Do(chunk.Err())
			for _, item := range chunk.Kvs {
				expect(item.ModRevision >= written[string(item.Key)] && len(item.Value) == *podSize, "lost a write of "+string(item.Key))
			}
			left -= len(chunk.Kvs)
		}
		expect(left == 0, "keys are missing")
		client.Close()
	}
}

func fill(client *etcd.Client, res *resource) {
	parallel(workers, len(res.revisions), func(_, i int) { must.Do(put(client, res, i)) })
}

func compactAll(client *etcd.Client) {
	must.Get(client.Compact(ctx, must.Get(client.Get(ctx, podPrefix)).Header.Revision))
}

// capacity loads much more data than fits in memory. Under writes, it then compacts, replaces the leader, and restarts a node.
func capacity(program string, record results.Recorder) {
	c := cluster.New(program, port, cluster.Options{TLS: true, AsEtcd: true, MemoryLimit: 512 << 20, Quota: 1 << 40})
	defer c.Close()
	pods, client := newResource(podPrefix, int(*gigabytes*1e9) / *podSize, *podSize, noise), c.Client(0, 1, 2)
	began := time.Now()
	fill(client, pods)
	client.Close()
	record("capacity-fill MB/s", *gigabytes*1e3/time.Since(began).Seconds())

	// The clients stay away from the node that is replaced: requests in flight would fail with it.
	leader := c.Leader()
	client = c.Client((leader+1)%cluster.Size, (leader+2)%cluster.Size)
	defer client.Close()
	load := startTraffic(client, pods, 1000)
	for range 3 {
		time.Sleep(20 * time.Second)
		compactAll(client)
	}
	record("capacity-compact pause-ms", load.pause())
	record("capacity-replace s", c.Replace(leader).Seconds())
	record("capacity-replace pause-ms", load.pause())
	record("capacity-peak-rss MB", c.Proc("status", "VmHWM")/1e3)
	record("capacity-restart ms", c.Restart(leader).Seconds()*1000)
	load.finish()
	record("capacity-disk MB", c.Disk()/1e6)
	expect(load.failed == 0, fmt.Sprint(load.failed, " writes failed"))
	verify(c, pods)
}

// soak runs writes, watches, lists, leases and compactions, and kills a node every two minutes. The first node is spared, so
// that a leak has the whole time to show. It fails if the last third needs a quarter more of anything than the second.
func soak(program string, record results.Recorder) {
	c := cluster.New(program, port, cluster.Options{TLS: true})
	defer c.Close()
	pods, client, spared := newPods(text), c.Client(0, 1, 2), c.Client(0)
	defer client.Close()
	defer spared.Close()
	fill(client, pods)
	load, usage := startTraffic(client, pods, 250), map[string][]float64{}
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
	load.finish()
	verify(c, pods)
	record("soak writes", float64(load.writes))
	record("soak failed-writes", float64(load.failed))
	record("soak pause-ms", load.pause())
	for _, figure := range []string{"heap MB", "disk MB", "descriptors"} {
		var thirds []float64
		for third := range slices.Chunk(usage[figure], (len(usage[figure])+2)/3) {
			thirds = append(thirds, results.Median(third))
			record(fmt.Sprintf("soak %d/3 %s", len(thirds), figure), results.Median(third))
		}
		expect(len(thirds) < 3 || thirds[2] <= 1.25*thirds[1], figure+" grows")
	}
}
