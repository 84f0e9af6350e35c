// Command recipes compares stores on what applications other than Kubernetes do: locks, queues, registries and
// transactions, mostly through etcd's own client libraries, on new data and on data that has seen churn.
//
// Each part gets a new cluster of every program, with default settings. The clusters take turns of at least a second.
package main

import (
	"flag"
	"fmt"
	"os"
	"strings"

	"conformance/internal/results"
)

var (
	parts      = flag.String("parts", "basics,locks,queues,registry,config,txn-mixed,watch-get", "what to run")
	churn      = flag.Int("churn", 100_000, "the keys that have come and gone, or the old versions, in the aged rows")
	keyCount   = flag.Int("keys", 20_000, "the number of keys in txn-mixed")
	watchCount = flag.Int("watches", 5000, "the number of watches in watch-get")
	turns      = flag.Int("turns", 3, "the turns of each cluster in each row")
	alone      = flag.Bool("alone", false, "skip etcd and the previous release")
)

var scenarios = map[string]func(stores){
	"basics": stores.basics, "locks": stores.locks, "queues": stores.queues, "registry": stores.registry, "config": stores.config,
	"txn-mixed": stores.mixed, "watch-get": stores.watchGet,
}

func usage(problem string) {
	fmt.Fprintln(os.Stderr, "error:", problem)
	flag.Usage()
	os.Exit(2)
}

func main() {
	flag.Usage = func() {
		fmt.Fprintln(os.Stderr, "usage: recipes [FLAGS] KV_SERVER ETCD [PREVIOUS]")
		flag.PrintDefaults()
	}
	flag.Parse()
	programs, selected := flag.Args(), strings.Split(*parts, ",")
	switch {
	case len(programs) < 2 || len(programs) > 3:
		usage("expected two or three programs")
	case *churn < 1000 || min(*keyCount, *watchCount, *turns) < 1:
		usage("-churn must be at least 1000, and the other numbers at least 1")
	case *alone:
		programs = programs[:1]
	}
	for _, name := range selected {
		if scenarios[name] == nil {
			usage(fmt.Sprintf("unknown part %q", name))
		}
	}
	var table results.Table
	for _, name := range selected {
		var all stores
		for side, program := range programs {
			all = append(all, start(program, 21000+100*side, table.Recorder(side)))
		}
		scenarios[name](all)
		for _, s := range all {
			s.close()
		}
	}
	table.Print()
}
