// Package pauses finds the gaps in a steady stream of writes, and shows whether the store or its disk caused them.
package pauses

import (
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"conformance/internal/must"
)

// threshold is well above the interval between two writes, or two syncs of the probe.
const threshold = 30 * time.Millisecond

type gap struct{ from, to time.Time }

// A timeline holds the gaps between the completions of an operation.
type timeline struct {
	mutex   sync.Mutex
	last    time.Time
	longest time.Duration
	gaps    []gap
}

func (t *timeline) complete() {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	now := time.Now()
	if now.Sub(t.last) >= threshold {
		t.gaps = append(t.gaps, gap{t.last, now})
	}
	t.longest, t.last = max(t.longest, now.Sub(t.last)), now
}

// take empties the timeline. Its result includes a gap that has not ended yet.
func (t *timeline) take() (longest time.Duration, gaps []gap) {
	t.complete()
	t.mutex.Lock()
	defer t.mutex.Unlock()
	longest, gaps, t.longest, t.gaps = t.longest, t.gaps, 0, nil
	return longest, gaps
}

// A Meter compares the writes of a store with a probe, which overwrites and syncs one page on the same disk.
type Meter struct {
	writes, syncs timeline
	stopped       atomic.Bool
	probe         sync.WaitGroup
}

// Start starts the probe in dir.
func Start(dir string) *Meter {
	m := &Meter{writes: timeline{last: time.Now()}, syncs: timeline{last: time.Now()}}
	file := must.Get(os.CreateTemp(dir, "probe"))
	must.Do(os.Remove(file.Name()))
	m.probe.Go(func() {
		defer file.Close()
		for page := make([]byte, 4096); !m.stopped.Load(); time.Sleep(5 * time.Millisecond) {
			must.Get(file.WriteAt(page, 0))
			must.Do(syscall.Fdatasync(int(file.Fd())))
			m.syncs.complete()
		}
	})
	return m
}

// Acknowledged counts a successful write.
func (m *Meter) Acknowledged() { m.writes.complete() }

// Record reports the time since its last call in three rows: the longest pause of the writes, the longest pause of the
// probe, and the longest part of a pause of the writes during which the probe ran normally.
func (m *Meter) Record(record func(row string, value float64), name string) {
	pause, pauses := m.writes.take()
	stall, stalls := m.syncs.take()
	var unexplained time.Duration
	for _, p := range pauses {
		length := p.to.Sub(p.from)
		rest := length
		for _, s := range stalls {
			rest -= max(0, min(length, s.to.Sub(p.from))-max(0, s.from.Sub(p.from)))
		}
		unexplained = max(unexplained, rest)
	}
	record(name+" pause-ms", pause.Seconds()*1e3)
	record(name+" disk-pause-ms", stall.Seconds()*1e3)
	record(name+" store-pause-ms", unexplained.Seconds()*1e3)
}

// Stop stops the probe.
func (m *Meter) Stop() {
	m.stopped.Store(true)
	m.probe.Wait()
}
