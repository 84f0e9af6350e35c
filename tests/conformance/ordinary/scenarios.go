package main

import (
	"strings"
	"time"
)

// conditions is a set of the flags below. Each chooses between the two levels of one condition.
type conditions uint

const (
	secured conditions = 1 << iota
	distant
	slowDisks
	narrow
	cpuLimited
	largeValues
	ownFlags
)

// levels describes each condition without and with its flag.
var levels = [][2]string{
	{"plaintext", "TLS and users"},
	{"2 ms apart", "20 ms apart"},
	{"syncs of 2 ms", "syncs of 20 ms"},
	{"full bandwidth", "100 Mbit/s"},
	{"no CPU limit", "a quarter core"},
	{"small values", "500 kB values"},
	{"kv-server etcd", "kv-server run"},
}

func (c conditions) has(flag conditions) bool { return c&flag != 0 }

func (c conditions) level(i int) string { return levels[i][c>>i&1] }

func (c conditions) describe() string {
	var words []string
	for i := range levels {
		words = append(words, c.level(i))
	}
	return strings.Join(words, ", ")
}

func choose[T any](condition bool, yes, no T) T {
	if condition {
		return yes
	}
	return no
}

func (c conditions) roundTrip() time.Duration {
	return choose[time.Duration](c.has(distant), 20, 2) * time.Millisecond
}

func (c conditions) syncDelay() time.Duration {
	return choose[time.Duration](c.has(slowDisks), 20, 2) * time.Millisecond
}

func (c conditions) bandwidth() float64 { return choose(c.has(narrow), 100e6, 0) }

func (c conditions) cores() float64 { return choose(c.has(cpuLimited), 0.25, 0) }

func (c conditions) valueSize() int { return choose(c.has(largeValues), 500_000, smallValue) }

const smallValue = 200

type scenario struct {
	name  string
	event func(*trial)
	// timeout is that of each request. It is at least twice the wait that the event makes inevitable.
	timeout time.Duration
	conditions
}

var scenarios = []scenario{
	{"saturated-links", (*trial).saturation, 5 * time.Second, narrow | largeValues},
	{"saturated-cpus", (*trial).saturation, 10 * time.Second, secured | cpuLimited | largeValues | ownFlags},
	{"many-writers", (*trial).saturation, 5 * time.Second, distant | slowDisks | narrow | cpuLimited},
	{"bursts", (*trial).bursts, 10 * time.Second, secured | slowDisks | ownFlags},
	{"large-bursts", (*trial).bursts, 10 * time.Second, secured | distant | slowDisks | narrow | largeValues},
	{"bulk-delete", (*trial).bulkDelete, 10 * time.Second, 0},
	{"compaction", (*trial).compaction, 10 * time.Second, slowDisks | largeValues},
	{"paused-follower", (*trial).pausedFollower, 10 * time.Second, distant | cpuLimited | ownFlags},
	{"rolling-restart", (*trial).rollingRestart, 15 * time.Second, secured | distant | ownFlags},
	{"returning-follower", (*trial).returningFollower, 30 * time.Second, narrow | ownFlags},
	{"replacement", (*trial).replacement, 15 * time.Second, secured | narrow | largeValues},
	{upgradeName, (*trial).upgrade, 15 * time.Second, secured | slowDisks},
}

// upgradeName is the scenario that starts on the previous release.
const upgradeName = "upgrade"

func scenarioNames() (names []string) {
	for _, s := range scenarios {
		names = append(names, s.name)
	}
	return names
}

// uncoveredPairs returns the levels of two conditions that meet in no scenario.
func uncoveredPairs(scenarios []scenario) (missing []string) {
	for j := range levels {
		for i := range j {
			covered := map[[2]string]bool{}
			for _, s := range scenarios {
				covered[[2]string{s.level(i), s.level(j)}] = true
			}
			for _, a := range levels[i] {
				for _, b := range levels[j] {
					if !covered[[2]string{a, b}] {
						missing = append(missing, a+" with "+b)
					}
				}
			}
		}
	}
	return missing
}
