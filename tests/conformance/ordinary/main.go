// Command ordinary plays the events of an ordinary day on this build, the previous release and etcd. It fails if this
// build loses an event or a lease, or fails a request where one of the others fails none.
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"conformance/internal/cluster"
	"conformance/internal/must"
)

// stores names the first arguments.
var stores = []string{"this", "previous", "etcd"}

var (
	scenarioList = flag.String("scenarios", strings.Join(scenarioNames(), ","), "what to run")
	storeList    = flag.String("stores", strings.Join(stores, ","), "the store to judge, followed by those to compare it with")
	logDir       = flag.String("logs", os.TempDir(), "the `directory` for the logs of the nodes")
	trialDir     = flag.String("trial", "", "internal: play one scenario on one store in this `directory`")
)

func program(store string) string { return flag.Arg(slices.Index(stores, store)) }

func nativeProgram() string { return flag.Arg(len(stores)) }

func usage(problem string) {
	fmt.Fprintln(os.Stderr, "error:", problem)
	flag.Usage()
	os.Exit(2)
}

// selection returns the positions in known of the names in a list.
func selection(list string, known []string) (positions []int) {
	for name := range strings.SplitSeq(list, ",") {
		i := slices.Index(known, name)
		if i < 0 || slices.Contains(positions, i) {
			usage(fmt.Sprintf("%q is unknown or repeated", name))
		}
		positions = append(positions, i)
	}
	return positions
}

// spawn plays a trial in a PID namespace of its own, so that one which hangs or panics leaves nothing behind for the next.
func spawn(s scenario, store string) (o outcome) {
	dir, logs := must.Get(os.MkdirTemp("", "ordinary")), filepath.Join(*logDir, s.name+"-"+store)
	child := exec.Command("unshare", "--pid", "--kill-child", "--mount-proc", os.Args[0], "-trial", dir, "-scenarios", s.name, "-stores", store)
	child.Args = append(child.Args, flag.Args()...)
	log := must.Get(os.Create(dir + "/clients.log"))
	defer log.Close()
	child.Stderr = log
	if output, err := child.Output(); err != nil {
		o.Aborted = fmt.Sprint(err, "; see clients.log")
	} else {
		must.Do(json.Unmarshal(output, &o))
	}
	must.Do(cluster.RemoveLimits(dir))
	must.Do(os.MkdirAll(logs, 0o755))
	for _, path := range must.Get(filepath.Glob(dir + "/*.log")) {
		must.Do(os.WriteFile(filepath.Join(logs, filepath.Base(path)), must.Get(os.ReadFile(path)), 0o644))
	}
	must.Do(os.RemoveAll(dir))
	o.store = store
	return o
}

func main() {
	flag.Usage = func() {
		fmt.Fprintln(os.Stderr, "usage: ordinary [FLAGS] KV_SERVER PREVIOUS_KV_SERVER ETCD NATIVE_CLIENT")
		flag.PrintDefaults()
	}
	flag.Parse()
	if flag.NArg() != len(stores)+1 {
		usage("expected four programs")
	}
	for _, path := range flag.Args() {
		if _, err := exec.LookPath(path); err != nil {
			usage(err.Error())
		}
	}
	if pairs := uncoveredPairs(scenarios); pairs != nil {
		panic("no scenario has " + strings.Join(pairs, "; "))
	}
	chosen, sides := selection(*scenarioList, scenarioNames()), selection(*storeList, stores)
	if *trialDir != "" {
		play(scenarios[chosen[0]], *storeList, *trialDir)
		return
	}
	var all []comparison
	for _, i := range chosen {
		c := comparison{scenario: scenarios[i]}
		for _, side := range sides {
			began := time.Now()
			c.outcomes = append(c.outcomes, spawn(c.scenario, stores[side]))
			fmt.Fprintf(os.Stderr, "%s on %s took %.0f s\n", c.name, stores[side], time.Since(began).Seconds())
		}
		all = append(all, c)
	}
	if !report(all) {
		os.Exit(1)
	}
}
