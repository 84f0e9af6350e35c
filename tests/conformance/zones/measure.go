package main

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"time"

	"conformance/internal/results"
	"conformance/internal/slow"
)

// turnLength is how long one store is measured before it is the other's turn. On a shared machine, the hypervisor takes
// the processors away for seconds at a time, which would otherwise slow only one of them.
const turnLength = time.Second

// A round has a run of each store. All are up, and one at a time is under load.
type round []*run

// each plays a whole scenario on one store after the other.
func each(scenario func(*run)) func(round) {
	return func(runs round) {
		for _, r := range runs {
			scenario(r)
		}
	}
}

// A load sends requests at random times at a mean rate per second.
type load struct {
	rate    float64
	request func(r *run, n int) error
}

// A sample is what a load has cost one store.
type sample struct {
	latencies []float64
	// cpuSeconds covers all nodes, and whatever else they did meanwhile.
	cpuSeconds float64
}

// offer adds the requests of one turn to s. Their latencies count from the intended start, so a waiting client hides no
// stall. A failed request counts with the time that it took.
func (l load) offer(r *run, s *sample) {
	var mutex sync.Mutex
	var running sync.WaitGroup
	first, failed, cpu := len(s.latencies), 0, r.CPU()
	next := time.Now()
	for n, end := first, next.Add(turnLength); next.Before(end); n++ {
		next = next.Add(time.Duration(rand.ExpFloat64() / l.rate * float64(time.Second)))
		due := next
		slow.SleepUntil(due)
		running.Go(func() {
			err := l.request(r, n)
			took := time.Since(due)
			mutex.Lock()
			defer mutex.Unlock()
			if s.latencies = append(s.latencies, millis(took)); err != nil {
				failed++
			}
		})
	}
	running.Wait()
	s.cpuSeconds += r.CPU() - cpu
	if failed > 0 {
		fmt.Fprintf(os.Stderr, "%d of %d requests failed\n", failed, len(s.latencies)-first)
	}
}

// takeTurns fills a sample for each store, and records its latencies.
func (runs round) takeTurns(name string, turn func(*run, *sample)) []sample {
	samples := make([]sample, len(runs))
	for spent := time.Duration(0); spent < *length; spent += turnLength {
		for side, r := range runs {
			turn(r, &samples[side])
		}
	}
	for side, s := range samples {
		slices.Sort(s.latencies)
		runs[side].record(name+" p50-ms", results.Median(s.latencies))
		runs[side].record(name+" p99-ms", s.latencies[len(s.latencies)*99/100])
	}
	return samples
}

// measure also records the CPU time, so nothing else may load the clusters.
func (runs round) measure(operation string, l load) {
	name := fmt.Sprint(operation, "-", l.rate, "/s")
	for side, s := range runs.takeTurns(name, l.offer) {
		runs[side].record(name+" cpu-us", s.cpuSeconds*1e6/float64(len(s.latencies)))
	}
}
