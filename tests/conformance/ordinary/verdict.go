package main

import (
	"maps"
	"slices"
	"time"
)

const (
	// A kind of request must reach minShare of the previous release's rate, in one of maxRuns runs.
	minShare, maxRuns = 0.7, 3
	// minSample is the number of requests below which chance decides a rate.
	minSample = 30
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
	// Completed counts the successful requests of each kind, during the time Measured.
	Completed map[string]int
	Measured  time.Duration
	// Violations are the broken promises, which no other store excuses.
	Violations []string
	// Aborted is the reason why the scenario did not reach its end.
	Aborted string
}

// rate is per second, because an event takes longer on one store than on another.
func (o outcome) rate(kind string) float64 { return float64(o.Completed[kind]) / o.Measured.Seconds() }

// A run has the outcome of the store that is judged, followed by those of its references.
type run []outcome

// references leaves out the stores that were aborted, which proves nothing.
func (r run) references() []outcome {
	return slices.DeleteFunc(slices.Clone(r[1:]), func(o outcome) bool { return o.Aborted != "" })
}

// needs returns whether the outcome of another store can change the verdict.
func (r run) needs(store string) bool {
	if len(r) == 0 || store == "previous" {
		return true
	}
	_, shared := r.faults()
	return shared != nil || len(r.references()) == 0 && (r[0].Failed > 0 || r[0].Elections > 0)
}

// shares returns the rate of each kind of request, as a share of that of the previous release.
func (r run) shares() map[string]float64 {
	shares := map[string]float64{}
	for _, o := range r.references() {
		for kind, count := range o.Completed {
			if o.store == "previous" && r[0].Aborted == "" && count >= minSample {
				shares[kind] = r[0].rate(kind) / o.rate(kind)
			}
		}
	}
	return shares
}

// faults returns the reasons to reject the store, and the faults that it shares with all references.
func (r run) faults() (rejected, shared []string) {
	judged, references := r[0], r.references()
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
	rejected = append(rejected, judged.Violations...)
	compare("failed requests", func(o outcome) bool { return o.Failed == 0 })
	compare("elections", func(o outcome) bool { return o.Elections == 0 })
	return rejected, shared
}

// A comparison has the runs of a scenario.
type comparison struct {
	scenario
	runs []run
}

// shortfalls returns the kinds of request that were too slow in every run.
func (c comparison) shortfalls() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(c.runs[0].shares())), func(kind string) bool {
		return slices.ContainsFunc(c.runs, func(r run) bool { return r.shares()[kind] >= minShare })
	})
}

// needsRun returns whether the verdict is open. Only a shortfall can be noise, so any other fault is final.
func (c comparison) needsRun() bool {
	if len(c.runs) == 0 {
		return true
	}
	rejected, _ := c.runs[len(c.runs)-1].faults()
	return rejected == nil && len(c.runs) < maxRuns && len(c.shortfalls()) > 0
}

// faults is like that of a run. Every run but the last was free of the faults that reject a store.
func (c comparison) faults() (rejected, shared []string) {
	rejected, shared = c.runs[len(c.runs)-1].faults()
	if len(c.runs) == maxRuns {
		for _, kind := range c.shortfalls() {
			rejected = append(rejected, "slow "+kind)
		}
	}
	return rejected, shared
}
