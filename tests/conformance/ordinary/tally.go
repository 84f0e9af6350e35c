package main

import (
	"context"
	"log"
	"regexp"
	"strings"
	"sync"
	"time"
)

// A tally builds an outcome from many goroutines.
type tally struct {
	mutex   sync.Mutex
	outcome outcome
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
