package main

import (
	"context"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestPairsOfConditions(t *testing.T) {
	if missing := uncoveredPairs(scenarios); missing != nil {
		t.Error("not covered:", missing)
	}
	fewer := slices.DeleteFunc(slices.Clone(scenarios), func(s scenario) bool { return s.has(secured) && !s.has(distant) })
	if missing := uncoveredPairs(fewer); !slices.Contains(missing, "TLS and users with 2 ms apart") {
		t.Error("a gap is not noticed:", missing)
	}
}

func TestWatchIsComparedWithHistory(t *testing.T) {
	// The writes at 2, 4 and 6 are acknowledged. One more has failed.
	for name, test := range map[string]struct {
		watches               [][]int64
		ended                 error
		missed, wrong, failed int
	}{
		"complete":                   {watches: [][]int64{{2, 4, 6}}},
		"gap":                        {watches: [][]int64{{2, 6}}, missed: 1},
		"silent":                     {watches: [][]int64{{}}, missed: 3},
		"repeated":                   {watches: [][]int64{{2, 4, 4, 6}}, wrong: 1},
		"reordered":                  {watches: [][]int64{{4, 2, 6}}, wrong: 1},
		"failed write applied":       {watches: [][]int64{{2, 3, 4, 6}}},
		"failed write applied twice": {watches: [][]int64{{2, 3, 4, 5, 6}}, wrong: 1},
		"failed write seen by one":   {watches: [][]int64{{2, 4, 6}, {2, 3, 4, 6}}, missed: 1},
		"cancelled":                  {watches: [][]int64{{2}}, ended: io.EOF, failed: 1},
		"cancelled after a gap":      {watches: [][]int64{{4}}, ended: io.EOF, missed: 1, failed: 1},
	} {
		h := newHistory()
		for _, revision := range []int64{2, 4, 6} {
			h.record(change{key: "a", revision: revision}, nil)
			h.record(change{key: "b", revision: revision}, nil)
		}
		h.record(change{key: "a"}, io.EOF)
		for _, revisions := range test.watches {
			w := h.newWatch("go", "a", 2)
			for _, revision := range revisions {
				w.deliver(change{key: "a", revision: revision})
			}
			w.end(test.ended)
		}
		var o outcome
		if h.check(6, &o); o.Missed != test.missed || o.Wrong != test.wrong || o.Failed != test.failed {
			t.Errorf("%s: %+v", name, o)
		}
	}
}

func TestVerdict(t *testing.T) {
	for _, test := range []struct {
		outcomes []outcome
		rejected string
	}{
		{[]outcome{{}, {Failed: 1, Missed: 1}}, ""},
		{[]outcome{{Failed: 1}}, "failed requests"},
		{[]outcome{{Failed: 1}, {Failed: 1}, {}}, "failed requests"},
		{[]outcome{{Failed: 9}, {Failed: 1}, {Failed: 1}}, ""},
		{[]outcome{{Failed: 1}, {Failed: 1, Aborted: "crash"}}, "failed requests"},
		{[]outcome{{Elections: 1}, {Failed: 1}}, "elections"},
		{[]outcome{{Missed: 1, LostLeases: 1}, {Missed: 1, LostLeases: 1}}, "missed events, lost leases"},
		{[]outcome{{Violations: []string{"full store"}}, {Violations: []string{"full store"}}}, "full store"},
		{[]outcome{{}, {Violations: []string{"full store"}}}, ""},
		{[]outcome{{Aborted: "crash", Wrong: 1}, {Aborted: "crash"}}, "aborted, wrong events"},
	} {
		if rejected, _ := run(test.outcomes).faults(); strings.Join(rejected, ", ") != test.rejected {
			t.Errorf("%+v: %q", test, rejected)
		}
	}
}

// completing returns the outcome of a store that has completed some reads and puts in ten seconds.
func completing(reads, puts int) outcome {
	return outcome{Completed: map[string]int{"read": reads, "put": puts}, Measured: 10 * time.Second}
}

func TestRunsAndStoresOfAComparison(t *testing.T) {
	type script map[string][]outcome
	thrice := func(o outcome) []outcome { return []outcome{o, o, o} }
	full, slow, failing := completing(100, 100), completing(69, 1000), completing(100, 100)
	failing.Failed = 1
	brief, losing, aborted := completing(50, 50), slow, completing(1000, 1000)
	brief.Measured /= 2
	losing.Missed = 1
	aborted.Aborted = "crash"
	for name, test := range map[string]struct {
		script
		rejected string
	}{
		"equal":                    {script{"this": {full}, "previous": {full}}, ""},
		"at the limit":             {script{"this": {completing(70, 70)}, "previous": {full}}, ""},
		"below it in one kind":     {script{"this": thrice(slow), "previous": thrice(full)}, "slow read"},
		"nothing completed":        {script{"this": thrice(outcome{Measured: time.Second}), "previous": thrice(full)}, "slow put, slow read"},
		"slow by chance":           {script{"this": {slow, slow, full}, "previous": thrice(full)}, ""},
		"slow in different kinds":  {script{"this": {slow, completing(100, 10)}, "previous": {full, full}}, ""},
		"a shorter event":          {script{"this": {brief}, "previous": {full}}, ""},
		"too few to compare":       {script{"this": {completing(1, 100)}, "previous": {completing(minSample-1, 100)}}, ""},
		"just enough to compare":   {script{"this": thrice(completing(1, 100)), "previous": thrice(completing(minSample, 100))}, "slow read"},
		"a fault is final":         {script{"this": {losing}, "previous": {full}}, "missed events"},
		"a fault in a repeat":      {script{"this": {slow, failing}, "previous": {full, full}}, "failed requests"},
		"previous aborted":         {script{"this": {full}, "previous": {aborted}}, ""},
		"aborted in the repeats":   {script{"this": thrice(slow), "previous": {full, aborted, aborted}}, "slow read"},
		"etcd excuses a failure":   {script{"this": {failing}, "previous": {failing}, "etcd": {failing}}, ""},
		"etcd has no failure":      {script{"this": {failing}, "previous": {failing}, "etcd": {full}}, "failed requests"},
		"only etcd is a reference": {script{"this": {failing}, "previous": {aborted}, "etcd": {failing}}, ""},
		"etcd's rate is ignored":   {script{"this": {failing}, "previous": {failing}, "etcd": {{Failed: 1, Completed: aborted.Completed, Measured: time.Second}}}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			c := compare(scenario{}, stores, func(_ scenario, store string, _ int) outcome {
				if len(test.script[store]) == 0 {
					t.Fatal("a needless trial of", store)
				}
				o := test.script[store][0]
				o.store, test.script[store] = store, test.script[store][1:]
				return o
			})
			if rejected, _ := c.faults(); strings.Join(rejected, ", ") != test.rejected {
				t.Errorf("rejected for %q", rejected)
			}
			for store, left := range test.script {
				if len(left) > 0 {
					t.Error("too few trials of", store)
				}
			}
		})
	}
}

func TestOnlySuccessesUnderTrafficAreCompleted(t *testing.T) {
	var tally tally
	send := func(err error) { _ = tally.request("put", patience, func(context.Context) error { return err }) }
	send(nil)
	tally.measure(func() {
		send(nil)
		send(io.EOF)
	})
	send(nil)
	if o := tally.outcome; !maps.Equal(o.Completed, map[string]int{"put": 1}) || o.Requests != 4 || o.Failed != 1 {
		t.Errorf("%+v", o)
	}
}

func TestHistoryIsReadWithinItsRetention(t *testing.T) {
	var marks []mark
	for second := range 11 {
		marks = append(marks, mark{int64(200 * second), time.Unix(int64(second), 0)})
	}
	if old := retention(byRevisions).oldestPromised(marks); old.revision != 1400 {
		t.Error("by revisions:", old)
	}
	if old := retention(byTime).oldestPromised(marks); old.at.Unix() != 5 {
		t.Error("by time:", old)
	}
}
