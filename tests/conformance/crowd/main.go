// Command crowd measures a store that has very many of something: watches, connections, leases, keys or queued writes.
// Each part gets a new cluster with default settings.
//
// Given several programs, it lets them take turns, and prints their medians and how many times better the first is.
package main

import (
	"flag"
	"fmt"
	"os"
	"strings"

	"conformance/internal/results"
)

var (
	parts  = flag.String("parts", "watches,prefix-watches,fan-out,agents,leases,keys,neighbour", "what to run; also: memory, same-node, small-writes, transactions, one-user, storm, follower-storm")
	scale  = flag.Float64("scale", 1, "multiplies the number of watches, connections, leases and keys")
	rounds = flag.Int("rounds", 1, "the number of runs of each store")
	alone  = flag.Bool("alone", false, "skip etcd and the previous release")
)

var scenarios = map[string]func(*trial){
	"watches": (*trial).watches, "fan-out": (*trial).fanOut, "agents": (*trial).agents, "leases": (*trial).leases,
	"keys": (*trial).keys, "neighbour": (*trial).neighbour, "same-node": (*trial).sameNode,
	"small-writes": (*trial).smallWrites, "transactions": (*trial).transactions, "one-user": (*trial).oneUser,
	"prefix-watches": (*trial).prefixWatches, "memory": (*trial).memory,
	"storm": (*trial).leaderStorm, "follower-storm": (*trial).followerStorm,
}

func usage(problem string) {
	fmt.Fprintln(os.Stderr, "error:", problem)
	flag.Usage()
	os.Exit(2)
}

func main() {
	flag.Usage = func() {
		fmt.Fprintln(os.Stderr, "usage: crowd [FLAGS] KV_SERVER ETCD [PREVIOUS]")
		flag.PrintDefaults()
	}
	flag.Parse()
	programs, selected := flag.Args(), strings.Split(*parts, ",")
	switch {
	case len(programs) < 2 || len(programs) > 3:
		usage("expected two or three programs")
	case *scale < 0.01 || *rounds < 1:
		usage("-scale must be at least 0.01, and -rounds at least 1")
	case *alone:
		programs = programs[:1]
	}
	for _, name := range selected {
		if scenarios[name] == nil {
			usage(fmt.Sprintf("unknown part %q", name))
		}
	}
	var table results.Table
	for round := range *rounds {
		for _, name := range selected {
			for side, program := range results.Rotated(programs, round) {
				t := start(program, 21000+100*side, table.Recorder(side))
				scenarios[name](t)
				t.Close()
			}
		}
	}
	table.Print()
}
