package main

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"text/tabwriter"
	"time"
)

// An outcome is what the clients of one store have seen in one scenario.
type outcome struct {
	store            string
	Requests, Failed int
	// Elections counts the terms that no deliberate stop of a leader explains.
	Elections int
	// Wrong counts the events that were repeated, out of order or never written.
	Events, Missed, Wrong    int
	LostLeases               int
	RequestDelay, EventDelay time.Duration
	// Stall is the longest time for which the machine did not run the clients.
	Stall    time.Duration
	Messages map[string]int
	// Aborted is the reason why the scenario did not reach its end.
	Aborted string
}

// A comparison has the outcome of the store that is judged, followed by those of its references.
type comparison struct {
	scenario
	outcomes []outcome
}

// faults returns the reasons to reject the store, and the faults that it shares with all references. A reference that
// was aborted proves nothing.
func (c comparison) faults() (rejected, shared []string) {
	judged := c.outcomes[0]
	references := slices.DeleteFunc(slices.Clone(c.outcomes[1:]), func(o outcome) bool { return o.Aborted != "" })
	forbid := func(fault string, occurred bool) {
		if occurred {
			rejected = append(rejected, fault)
		}
	}
	compare := func(fault string, isFree func(outcome) bool) {
		if len(references) == 0 || slices.ContainsFunc(references, isFree) {
			forbid(fault, !isFree(judged))
		} else if !isFree(judged) {
			shared = append(shared, fault)
		}
	}
	forbid("aborted", judged.Aborted != "")
	forbid("missed events", judged.Missed > 0)
	forbid("wrong events", judged.Wrong > 0)
	forbid("lost leases", judged.LostLeases > 0)
	compare("failed requests", func(o outcome) bool { return o.Failed == 0 })
	compare("elections", func(o outcome) bool { return o.Elections == 0 })
	return rejected, shared
}

func (c comparison) printMessages() {
	fmt.Printf("%s: %s\n", c.name, c.describe())
	for _, o := range c.outcomes {
		messages := slices.SortedFunc(maps.Keys(o.Messages), func(a, b string) int {
			return cmp.Or(o.Messages[b]-o.Messages[a], cmp.Compare(a, b))
		})
		for _, message := range messages {
			fmt.Printf("  %-8s %5d × %s\n", o.store, o.Messages[message], message)
		}
		if o.Aborted != "" {
			fmt.Printf("  %-8s aborted: %s\n", o.store, o.Aborted)
		}
		// Followers give up on their leader after 300 ms.
		if o.Stall > 200*time.Millisecond {
			fmt.Printf("  %-8s the machine stalled for %.1f s, which can cause an election\n", o.store, o.Stall.Seconds())
		}
	}
}

// report prints the errors and the table, and returns whether the store has passed.
func report(all []comparison) bool {
	table, failed := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0), 0
	for _, c := range all {
		c.printMessages()
	}
	fmt.Fprintln(table, "\nscenario\tstore\trequests\tfailed\telections\tevents\tmissed\tlost leases\tlongest request\tlatest event\tverdict")
	for _, c := range all {
		verdict := "pass"
		if rejected, shared := c.faults(); rejected != nil {
			verdict = "FAIL: " + strings.Join(rejected, ", ")
			failed++
		} else if shared != nil {
			verdict = "pass: all have " + strings.Join(shared, ", ")
		}
		for i, o := range c.outcomes {
			fmt.Fprintf(table, "%s\t%s\t%d\t%d\t%d\t%d\t%d\t%d\t%.2f s\t%.2f s\t%s\n", choose(i == 0, c.name, ""), o.store,
				o.Requests, o.Failed, o.Elections, o.Events, o.Missed, o.LostLeases, o.RequestDelay.Seconds(), o.EventDelay.Seconds(),
				choose(i == 0, verdict, choose(o.Aborted != "", "aborted", "")))
		}
	}
	table.Flush()
	fmt.Printf("ordinary: %d passed, %d failed\n", len(all)-failed, failed)
	return failed == 0
}
