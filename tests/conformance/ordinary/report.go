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

func (c comparison) printMessages() {
	fmt.Printf("%s: %s\n", c.name, c.describe())
	for _, o := range slices.Concat(c.runs...) {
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

// lowestShare describes the kind of request that compares worst with the previous release.
func (r run) lowestShare() string {
	shares := r.shares()
	if len(shares) == 0 {
		return ""
	}
	kind := slices.MinFunc(slices.Sorted(maps.Keys(shares)), func(a, b string) int { return cmp.Compare(shares[a], shares[b]) })
	return fmt.Sprintf("%.0f %% (%s)", 100*shares[kind], kind)
}

// report prints the errors and the table, and returns whether the store has passed.
func report(all []comparison) bool {
	table, failed := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0), 0
	for _, c := range all {
		c.printMessages()
	}
	fmt.Fprintln(table, "\nscenario\tstore\trequests\tfailed\telections\tevents\tmissed\tlost leases\tlongest request\tlatest event\tlowest rate\tverdict")
	for _, c := range all {
		verdict := "pass"
		if rejected, shared := c.faults(); rejected != nil {
			verdict = "FAIL: " + strings.Join(rejected, ", ")
			failed++
		} else if shared != nil {
			verdict = "pass: all have " + strings.Join(shared, ", ")
		}
		name := c.name
		for _, r := range c.runs {
			for i, o := range r {
				fmt.Fprintf(table, "%s\t%s\t%d\t%d\t%d\t%d\t%d\t%d\t%.2f s\t%.2f s\t%s\t%s\n", name, o.store,
					o.Requests, o.Failed, o.Elections, o.Events, o.Missed, o.LostLeases, o.RequestDelay.Seconds(), o.EventDelay.Seconds(),
					choose(i == 0, r.lowestShare(), ""), cmp.Or(verdict, choose(o.Aborted != "", "aborted", "")))
				name, verdict = "", ""
			}
		}
	}
	table.Flush()
	fmt.Printf("ordinary: %d passed, %d failed\n", len(all)-failed, failed)
	return failed == 0
}
