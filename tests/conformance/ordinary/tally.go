package main

import (
	"context"
	"log"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// A tally builds an outcome from many goroutines.
type tally struct {
	mutex       sync.Mutex
	outcome     outcome
	isMeasuring atomic.Bool
}

func (t *tally) update(change func(*outcome)) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	change(&t.outcome)
}

// numbers are the addresses, revisions and times in which messages with the same cause differ.
var numbers = regexp.MustCompile(`\b\d+([.:]\d+)*`)

// note counts a message, and logs it with its time, for comparison with the logs of the nodes.
func (o *outcome) note(message string) {
	log.Print(message)
	if o.Messages == nil {
		o.Messages = map[string]int{}
	}
	o.Messages[numbers.ReplaceAllString(strings.ReplaceAll(message, "\n", " "), "N")]++
}

// violate records a broken promise, with the details of one instance.
func (t *tally) violate(promise, details string) {
	t.update(func(o *outcome) {
		if !slices.Contains(o.Violations, promise) {
			o.Violations = append(o.Violations, promise)
		}
		o.note(promise + ": " + details)
	})
}

// measure records the requests that complete during an action.
func (t *tally) measure(action func()) {
	began := time.Now()
	t.update(func(o *outcome) { o.Completed = map[string]int{} })
	t.isMeasuring.Store(true)
	action()
	t.isMeasuring.Store(false)
	t.update(func(o *outcome) { o.Measured = time.Since(began) })
}

// request makes and counts one request.
func (t *tally) request(what string, timeout time.Duration, call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	began := time.Now()
	err := call(ctx)
	t.update(func(o *outcome) {
		o.Requests++
		o.RequestDelay = max(o.RequestDelay, time.Since(began))
		if err != nil {
			o.Failed++
			o.note(what + ": " + err.Error())
		} else if t.isMeasuring.Load() {
			o.Completed[what]++
		}
	})
	return err
}

func (t *tally) measureStalls() {
	const interval = 20 * time.Millisecond
	for {
		began := time.Now()
		time.Sleep(interval)
		late := time.Since(began) - interval
		t.update(func(o *outcome) { o.Stall = max(o.Stall, late) })
	}
}
