// Command ordinary plays the events of an ordinary day on this build, the previous release and etcd. It fails if this
// build loses an event or a lease, breaks a promise, fails a request where one of the others fails none, or completes far
// fewer requests than the previous release.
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
	everyStore   = flag.Bool("every-store", false, "also play a store that cannot change the verdict")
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

// selection splits a list of known names.
func selection(list string, known []string) (names []string) {
	for name := range strings.SplitSeq(list, ",") {
		if !slices.Contains(known, name) || slices.Contains(names, name) {
			usage(fmt.Sprintf("%q is unknown or repeated", name))
		}
		names = append(names, name)
	}
	return names
}

// spawn plays a trial in a PID namespace of its own, so that one which hangs or panics leaves nothing behind for the next.
func spawn(s scenario, store string, run int) (o outcome) {
	began := time.Now()
	dir, logs := must.Get(os.MkdirTemp("", "ordinary")), filepath.Join(*logDir, fmt.Sprint(s.name, "-", store, "-", run))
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
	fmt.Fprintf(os.Stderr, "%s on %s took %.0f s\n", s.name, store, time.Since(began).Seconds())
	o.store = store
	return o
}

// compare plays a scenario as often, and on as many of the stores, as its verdict needs.
func compare(s scenario, sides []string, play func(s scenario, store string, run int) outcome) comparison {
	c := comparison{scenario: s}
	for c.needsRun() {
		var r run
		for _, store := range sides {
			if *everyStore || r.needs(store) {
				r = append(r, play(s, store, len(c.runs)+1))
			}
		}
		c.runs = append(c.runs, r)
	}
	return c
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
		play(scenarioNamed(chosen[0]), *storeList, *trialDir)
		return
	}
	var all []comparison
	for _, name := range chosen {
		all = append(all, compare(scenarioNamed(name), sides, spawn))
	}
	if !report(all) {
		os.Exit(1)
	}
}
