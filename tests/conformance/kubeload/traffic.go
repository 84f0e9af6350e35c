package main

import (
	"context"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"golang.org/x/time/rate"

	"conformance/internal/cluster"
	"conformance/internal/must"
	"conformance/internal/pauses"
)

const writers = 16

// traffic updates objects at a steady rate, and keeps track of the outcomes.
type traffic struct {
	stop           context.CancelFunc
	group          sync.WaitGroup
	pauses         *pauses.Meter
	writes, failed atomic.Int64
}

// startTraffic divides the writes evenly among the resources.
func startTraffic(c *cluster.Cluster, client *etcd.Client, perSecond rate.Limit, resources ...*resource) *traffic {
	running, stop := context.WithCancel(ctx)
	t, pace := &traffic{stop: stop, pauses: pauses.Start(c.Dir())}, rate.NewLimiter(perSecond, writers)
	for worker := range writers {
		t.group.Go(func() {
			for n := worker; pace.Wait(running) == nil; n++ {
				res := resources[n%len(resources)]
				if err := put(client, res, res.owned(worker, writers)); err != nil {
					fmt.Fprintln(os.Stderr, "a write failed:", err)
					t.failed.Add(1)
					continue
				}
				t.writes.Add(1)
				t.pauses.Acknowledged()
			}
		})
	}
	return t
}

func (t *traffic) finish() {
	t.stop()
	t.group.Wait()
	t.pauses.Stop()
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

func fill(client *etcd.Client, res *resource) {
	parallel(workers, len(res.revisions), func(_, i int) { must.Do(put(client, res, i)) })
}

// fillInBatches writes some objects in transactions.
func fillInBatches(client *etcd.Client, res *resource, objects []uint32) {
	batch := min(100, 1+256<<10/len(res.values[0]))
	parallel(8, (len(objects)+batch-1)/batch, func(_, n int) {
		first := n * batch
		puts := make([]etcd.Op, min(batch, len(objects)-first))
		for i := range puts {
			puts[i] = etcd.OpPut(res.key(int(objects[first+i])), res.value())
		}
		must.Get(client.Txn(ctx).Then(puts...).Commit())
	})
}

// verify checks that a node has every acknowledged write. A write that failed may have been applied too.
func verify(c *cluster.Cluster, node int, res *resource) {
	client, left := c.Client(node), len(res.revisions)
	defer client.Close()
	for chunk := range must.Get(client.GetStream(ctx, res.prefix, etcd.WithPrefix())) {
		must.Do(chunk.Err())
		for _, item := range chunk.Kvs {
			if item.ModRevision < res.revisions[res.index(item.Key)] || len(item.Value) != len(res.values[0]) {
				panic("lost a write of " + string(item.Key))
			}
		}
		left -= len(chunk.Kvs)
	}
	expect(left == 0, "keys are missing")
}

func compactAll(client *etcd.Client) {
	must.Get(client.Compact(ctx, must.Get(client.Get(ctx, podPrefix)).Header.Revision))
}
