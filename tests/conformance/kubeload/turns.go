package main

import (
	"iter"
	"slices"

	etcd "go.etcd.io/etcd/client/v3"

	"conformance/internal/cluster"
	"conformance/internal/must"
	"conformance/internal/results"
)

// A contender is a cluster with its objects.
type contender struct {
	*run
	pods, leases *resource
}

// createMore creates the pods that follow the existing ones.
func (c contender) createMore() operation {
	first := slices.Index(c.pods.revisions, 0)
	return func(_, n int) { c.write(c.pods, first+n) }
}

// alternate gives each side that many turns. It reverses their order each time, since a turn also pays for the background work
// that the one before it has left.
func alternate[S any](turns int, sides []S, turn func(S)) {
	for range turns {
		for _, side := range sides {
			turn(side)
		}
		slices.Reverse(sides)
	}
}

// takeTurns runs a cluster of every program at once, and measures them in short turns. The speed of a virtual machine drifts by
// more than 10 % within a round of the other parts, which would hide a slowdown of that size.
func takeTurns(programs iter.Seq2[int, string], table *results.Table) {
	var all []contender
	// Half of the pods warm up the cluster, and the others are created in turns.
	const createTurns = 25
	podsPerTurn := *podCount / 2 / createTurns
	for side, program := range programs {
		c := contender{startAt(port+100*side, program, table.Recorder(side)), newPods(text), newResource(leasePrefix, 1000, 500, text)}
		defer c.close()
		c.measure("", "", workers, *podCount-createTurns*podsPerTurn, c.create(c.pods))
		c.measure("", "", workers, len(c.leases.revisions), c.create(c.leases))
		all = append(all, c)
	}
	compare := func(row, figures string, turns, workers, total int, op func(contender) operation) {
		alternate(turns, all, func(c contender) { c.measure("turns: "+row, figures, workers, total, op(c)) })
	}
	heartbeat := func(c contender) operation { return c.update(c.leases, workers) }
	compare("create", "ops/s cpu-us", createTurns, workers, podsPerTurn, contender.createMore)
	compare("update", "ops/s cpu-us", 50, workers, 1800, func(c contender) operation { return c.update(c.pods, workers) })
	compare("heartbeat", "ops/s cpu-us", 50, workers, 2000, heartbeat)
	compare("lone-update", "p50-ms", 20, 1, 100, func(c contender) operation { return c.update(c.pods, 1) })
	compare("get", "ops/s cpu-us", 50, workers, 3000, func(c contender) operation { return c.get(c.pods) })
	compare("list", "p50-ms cpu-us", 4, 1, cluster.Size, func(c contender) operation { return c.relist(c.leases, c.pods) })
	compare("list-stream", "p50-ms cpu-us", 10, 1, cluster.Size, func(c contender) operation { return c.restream(c.pods) })
	compare("keys-only", "p50-ms", 20, 1, 3, func(c contender) operation {
		return func(_, n int) { must.Get(c.clients[n].Get(ctx, podPrefix, etcd.WithPrefix(), etcd.WithKeysOnly())) }
	})
	for _, c := range all {
		defer c.watchEach(c.leases)()
	}
	compare("10k-watches", "ops/s cpu-us", 50, workers, 2000, heartbeat)
}
