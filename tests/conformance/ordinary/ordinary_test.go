package main

import (
	"io"
	"slices"
	"strings"
	"testing"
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
		{[]outcome{{Aborted: "crash", Wrong: 1}, {Aborted: "crash"}}, "aborted, wrong events"},
	} {
		if rejected, _ := (comparison{outcomes: test.outcomes}).faults(); strings.Join(rejected, ", ") != test.rejected {
			t.Errorf("%+v: %q", test, rejected)
		}
	}
}
