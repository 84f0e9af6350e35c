package main

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
)

type change struct {
	key      string
	revision int64
	deleted  bool
}

type delivery struct {
	change
	at time.Time
}

// A watch collects the events of a prefix, with previous values, from a revision on.
type watch struct {
	client, prefix string
	from           int64
	opened         time.Time

	mutex    sync.Mutex
	received []delivery
	ended    error
}

func (w *watch) deliver(c change) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.received = append(w.received, delivery{c, time.Now()})
}

func (w *watch) end(err error) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.ended = err
}

// state returns the events so far, the revision of the last one, and the error that has ended the watch.
func (w *watch) state() (received []delivery, reached int64, ended error) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	if len(w.received) == 0 {
		return nil, w.from - 1, w.ended
	}
	return w.received, w.received[len(w.received)-1].revision, w.ended
}

// A history is built from the responses to writes, so it also has the events that every watch has lost.
type history struct {
	mutex        sync.Mutex
	acknowledged map[change]time.Time
	// doubtful counts the failed writes of each key, which may have taken effect.
	doubtful map[string]int
	watches  []*watch
}

func newHistory() *history {
	return &history{acknowledged: map[change]time.Time{}, doubtful: map[string]int{}}
}

func (h *history) record(c change, err error) {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	if err == nil {
		h.acknowledged[c] = time.Now()
	} else {
		h.doubtful[c.key]++
	}
}

func (h *history) newWatch(client, prefix string, from int64) *watch {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	w := &watch{client: client, prefix: prefix, from: from, opened: time.Now()}
	h.watches = append(h.watches, w)
	return w
}

func (h *history) watchedPrefixes() (prefixes []string) {
	for _, w := range h.watches {
		prefixes = append(prefixes, w.prefix)
	}
	slices.Sort(prefixes)
	return slices.Compact(prefixes)
}

// resolveDoubts adds the failed writes that some watch has seen. The other watches must have seen them too.
func (h *history) resolveDoubts() {
	for _, w := range h.watches {
		received, _, _ := w.state()
		for _, d := range received {
			if _, known := h.acknowledged[d.change]; !known && h.doubtful[d.key] > 0 {
				h.doubtful[d.key]--
				h.acknowledged[d.change] = d.at
			}
		}
	}
}

// check compares every watch with the history up to the revision last. All writers must have returned.
func (h *history) check(last int64, o *outcome) {
	h.resolveDoubts()
	expected := map[string][]change{}
	for _, prefix := range h.watchedPrefixes() {
		for c := range h.acknowledged {
			if strings.HasPrefix(c.key, prefix) {
				expected[prefix] = append(expected[prefix], c)
			}
		}
	}
	for _, w := range h.watches {
		h.checkWatch(w, expected[w.prefix], last, o)
	}
}

func (h *history) checkWatch(w *watch, expected []change, last int64, o *outcome) {
	received, reached, ended := w.state()
	name := fmt.Sprintf("%s watch of %s", w.client, w.prefix)
	o.Requests++
	if ended != nil {
		// Its client knows that it gets no further events, so they are not missed.
		last = min(last, reached)
		o.Failed++
		o.note(fmt.Sprint(name, ": ", ended))
	}
	seen, revision := map[change]bool{}, w.from
	for _, d := range received {
		if d.revision > last {
			continue
		}
		o.Events++
		if written, known := h.acknowledged[d.change]; !known || seen[d.change] || d.revision < revision || !strings.HasPrefix(d.key, w.prefix) {
			o.Wrong++
			o.note(fmt.Sprintf("%s: %+v is repeated, out of order or unknown", name, d.change))
		} else {
			o.EventDelay = max(o.EventDelay, min(d.at.Sub(written), d.at.Sub(w.opened)))
		}
		seen[d.change], revision = true, d.revision
	}
	var missed []int64
	for _, c := range expected {
		if w.from <= c.revision && c.revision <= last && !seen[c] {
			missed = append(missed, c.revision)
		}
	}
	if missed != nil {
		first := slices.Min(missed)
		o.Missed += len(missed)
		o.note(fmt.Sprintf("%s: %s %d events, the first at revision %d", name, choose(first <= reached, "skipped", "still waits for"), len(missed), first))
	}
}
