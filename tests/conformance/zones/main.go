// Command zones measures a store as most clusters run: in three availability zones, on network disks, and far below its
// capacity. All programs get the same etcd flags.
//
// Given several programs, it lets them take turns, and prints their medians and how many times better the first is.
package main

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"time"

	"conformance/internal/results"
	"conformance/internal/slow"
)

var (
	roundTrip = flag.Duration("rtt", 2*time.Millisecond, "the round-trip time between nodes")
	syncDelay = flag.Duration("fsync", 2*time.Millisecond, "the time added to every sync")
	length    = flag.Duration("duration", 8*time.Second, "the length of each measurement, in whole seconds")
	valueSize = flag.Int("size", 500, "the size of a value in bytes")
	rounds    = flag.Int("rounds", 1, "the number of runs of each store")
	parts     = flag.String("parts", "idle,steady,watch,neighbor,freeze", "what to run")
	nodeFlags = flag.String("flags", "", "further etcd `flags` for every node")
	standbys  = flag.Int("standbys", 0, "instead of etcd, compare kv-server with this many standbys, 30 ms away, to itself without them")
	alone     = flag.Bool("alone", false, "skip etcd and the previous release")
)

var network slow.Network

var secondSite slow.Network

var scenarios = map[string]func(round){
	"idle": each((*run).idle), "steady": round.steady, "watch": round.watch, "neighbor": each((*run).neighbor), "freeze": each((*run).freeze),
}

// helpers are the roles in which this program runs as its own child. The first argument selects one.
var helpers = map[string]func(args []string){
	"time-syncs": timeSyncs, "list-forever": listForever,
}

func usage(problem string) {
	fmt.Fprintln(os.Stderr, "error:", problem)
	flag.Usage()
	os.Exit(2)
}

func main() {
	flag.Usage = func() {
		fmt.Fprintln(os.Stderr, "usage: zones [FLAGS] KV_SERVER ETCD [PREVIOUS]")
		flag.PrintDefaults()
	}
	flag.Parse()
	if helper := helpers[flag.Arg(0)]; helper != nil {
		helper(flag.Args()[1:])
		return
	}
	programs, selected := flag.Args(), strings.Split(*parts, ",")
	switch {
	case len(programs) < 2 || len(programs) > 3:
		usage("expected two or three programs")
	case *roundTrip < 0 || *syncDelay < 0 || *valueSize < 0 || *length < time.Second || *rounds < 1:
		usage("-duration must be at least 1s, -rounds at least 1, and no flag negative")
	case *standbys > 0:
		programs = []string{programs[0], programs[0]}
		// The check refuses new members for a few seconds after a start.
		*nodeFlags += fmt.Sprint(" --strict-reconfig-check=false --max-learners=", *standbys)
	case *alone:
		programs = programs[:1]
	}
	for _, name := range selected {
		if scenarios[name] == nil {
			usage(fmt.Sprintf("unknown part %q", name))
		}
	}
	network.Delay(*roundTrip)
	secondSite.Delay(30 * time.Millisecond)
	slow.AllowSleepers()
	printFloor()
	var table results.Table
	for range *rounds {
		var runs round
		for side, program := range programs {
			runs = append(runs, start(program, 21000+100*side, table.Recorder(side)))
		}
		for range *standbys {
			runs[0].AddStandby(runs[0].proxyThrough(&secondSite))
		}
		for _, name := range selected {
			scenarios[name](runs)
		}
		each((*run).close)(runs)
	}
	table.Print()
}
