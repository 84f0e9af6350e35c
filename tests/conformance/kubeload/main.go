// Command kubeload measures a store on the requests that kube-apiserver sends: three nodes, mutual TLS, default
// settings, etcd's Go client, and watches with prev_kv on every node.
//
// Given several programs, it runs them in alternation, and prints their medians and how many times better the first is.
package main

import (
	"flag"
	"fmt"
	"iter"
	"os"
	"runtime/debug"
	"strings"
	"time"

	"conformance/internal/results"
)

var (
	podCount  = flag.Int("pods", 30000, "the number of pods")
	podSize   = flag.Int("size", 4096, "the size of a pod in bytes")
	rounds    = flag.Int("rounds", 1, "the number of runs of each store")
	parts     = flag.String("parts", "kubernetes,sizes,incompressible,users", "what to run; also: turns, heartbeats, capacity, catch-up, pauses, soak, swap, limits, training")
	alone     = flag.Bool("alone", false, "skip etcd and the previous release")
	gigabytes = flag.Float64("gigabytes", 20, "the live data of the capacity part")
	keyCount  = flag.Int("keys", 20_000_000, "the number of keys of the capacity part")
	steps     = flag.String("steps", "compact,replace,restart,repair,snapshot,backup,verify,restore", "the steps of the capacity part")
	keep      = flag.String("keep", "", "keep the data of the capacity part in this `directory`, and reuse it")
	duration  = flag.Duration("duration", time.Hour, "the length of the soak part")
	chart     = flag.String("chart", "", "draw the main ratios into this SVG `file`")
	profile   = flag.String("profile", "", "record the nodes with perf during these `rows`, into ROW.perf in $TMPDIR")
)

// A scenario measures all programs.
type scenario func(programs iter.Seq2[int, string], table *results.Table)

var scenarios = map[string]scenario{
	"kubernetes": each(kubernetes), "sizes": each(sizes), "incompressible": each(incompressible), "users": each(users),
	"turns": takeTurns, "capacity": each(capacity), "catch-up": each(catchUp), "pauses": each(rarePauses), "soak": each(soak),
	"heartbeats": each(manyHeartbeats), "swap": each(swap), "limits": each(limits), "training": each(training),
}

// each returns the scenario that measures one program after another.
func each(measure func(program string, record results.Recorder)) scenario {
	return func(programs iter.Seq2[int, string], table *results.Table) {
		for side, program := range programs {
			measure(program, table.Recorder(side))
		}
	}
}

func usage(problem string) {
	fmt.Fprintln(os.Stderr, "error:", problem)
	flag.Usage()
	os.Exit(2)
}

func main() {
	flag.Usage = func() {
		fmt.Fprintln(os.Stderr, "usage: kubeload [FLAGS] KV_SERVER ETCD [PREVIOUS]")
		flag.PrintDefaults()
	}
	flag.Parse()
	programs, selected := flag.Args(), strings.Split(*parts, ",")
	switch {
	case len(programs) < 2 || len(programs) > 3:
		usage("expected two or three programs")
	case *podCount < 2*workers || *podSize < 1 || *rounds < 1:
		usage(fmt.Sprintf("-pods must be at least %d, and -size and -rounds at least 1", 2*workers))
	case *keyCount < 1000 || *gigabytes*1e9*largeShare > float64(*keyCount)*1e6:
		usage("-keys must be at least 1000, and 20,000 for each of -gigabytes")
	case *alone && *chart != "":
		usage("-chart needs etcd")
	case *alone:
		programs = programs[:1]
	}
	for _, name := range selected {
		if scenarios[name] == nil {
			usage(fmt.Sprintf("unknown part %q", name))
		}
	}
	for name := range strings.SplitSeq(*steps, ",") {
		if capacitySteps[name] == nil {
			usage(fmt.Sprintf("unknown step %q", name))
		}
	}
	debug.SetGCPercent(400)
	var table results.Table
	for round := range *rounds {
		for _, name := range selected {
			scenarios[name](results.Rotated(programs, round), &table)
		}
	}
	table.Print()
	if *chart != "" {
		draw(&table, *chart)
	}
}
