package main

import (
	"slices"

	etcd "go.etcd.io/etcd/client/v3"

	"conformance/internal/must"
	"conformance/internal/results"
)

// A contender is a cluster with its objects.
type contender struct {
	*run
	pods, leases *resource
}

// takeTurns runs a cluster of every program at once, and measures them in short turns. The speed of a virtual machine drifts by
// more than 10 % within a round of the other parts, which would hide a slowdown of that size.
func takeTurns(programs []string, table *results.Table) {
	var all []contender
	for side, program := range programs {
		c := contender{startAt(port+100*side, program, table.Recorder(side)), newPods(text), newResource(leasePrefix, 1000, 500, text)}
		defer c.close()
		c.measure("", "", workers, *podCount, c.create(c.pods))
		c.measure("", "", workers, len(c.leases.revisions), c.create(c.leases))
		all = append(all, c)
	}
	alternate := func(row, figures string, turns, workers, total int, op func(contender) operation) {
		for range turns {
			for _, c := range all {
				c.measure("turns: "+row, figures, workers, total, op(c))
			}
			// A turn also pays for the background work that the one before it has left.
			slices.Reverse(all)
		}
	}
	heartbeat := func(c contender) operation { return c.update(c.leases, workers) }
	alternate("update", "ops/s cpu-us", 50, workers, 1800, func(c contender) operation { return c.update(c.pods, workers) })
	alternate("heartbeat", "ops/s cpu-us", 50, workers, 2000, heartbeat)
	alternate("get", "ops/s cpu-us", 50, workers, 3000, func(c contender) operation { return c.get(c.pods) })
	alternate("list", "p50-ms cpu-us", 12, 1, 1, func(c contender) operation { return c.relist(c.leases, c.pods) })
	alternate("keys-only", "p50-ms", 20, 1, 3, func(c contender) operation {
		return func(_, n int) { must.Get(c.clients[n].Get(ctx, podPrefix, etcd.WithPrefix(), etcd.WithKeysOnly())) }
	})
	for _, c := range all {
		defer c.watchEach(c.leases)()
	}
	alternate("10k-watches", "ops/s cpu-us", 50, workers, 2000, heartbeat)
}
