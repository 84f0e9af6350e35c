package main

import (
	"fmt"
	"slices"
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
	// quota and flags are passed to etcd, and to `kv-server etcd`.
	quota int64
	flags []string
}

var scenarios = []scenario{
	{name: "saturated-links", event: (*trial).saturation, timeout: 5 * time.Second, conditions: narrow | largeValues},
	{name: "saturated-cpus", event: (*trial).saturation, timeout: 10 * time.Second, conditions: secured | cpuLimited | largeValues | ownFlags},
	{name: "many-writers", event: (*trial).saturation, timeout: 5 * time.Second, conditions: distant | slowDisks | narrow | cpuLimited},
	{name: "bursts", event: (*trial).bursts, timeout: 10 * time.Second, conditions: secured | slowDisks | ownFlags},
	{name: "large-bursts", event: (*trial).bursts, timeout: 10 * time.Second, conditions: secured | distant | slowDisks | narrow | largeValues},
	{name: "range-transactions", event: (*trial).rangeTransactions, timeout: 5 * time.Second},
	{name: "bulk-delete", event: (*trial).bulkDelete, timeout: 10 * time.Second},
	{name: "compaction", event: (*trial).compaction, timeout: 10 * time.Second, conditions: slowDisks | largeValues},
	{name: "quota-revision-mode", event: (*trial).retainRevisions, timeout: 5 * time.Second, quota: largeQuota,
		flags: []string{"--auto-compaction-mode", "revision", "--auto-compaction-retention", fmt.Sprint(retainedRevisions)}},
	{name: "quota-periodic-mode", event: (*trial).retainTime, timeout: 5 * time.Second, conditions: secured, quota: largeQuota,
		flags: []string{"--auto-compaction-mode", "periodic", "--auto-compaction-retention", retainedTime.String()}},
	{name: "full-with-slow-watch", event: (*trial).fullWithSlowWatch, timeout: 10 * time.Second, quota: smallQuota},
	{name: "full-with-suspended-client", event: (*trial).fullWithSuspendedClient, timeout: 10 * time.Second, quota: smallQuota},
	{name: "stalled-clients", event: (*trial).stalledClients, timeout: 5 * time.Second, conditions: secured | largeValues | ownFlags},
	{name: "slow-follower", event: (*trial).slowFollower, timeout: 15 * time.Second},
	{name: "paused-follower", event: (*trial).pausedFollower, timeout: 10 * time.Second, conditions: distant | cpuLimited | ownFlags},
	{name: "rolling-restart", event: (*trial).rollingRestart, timeout: 15 * time.Second, conditions: secured | distant | ownFlags},
	{name: "returning-follower", event: (*trial).returningFollower, timeout: 30 * time.Second, conditions: narrow | ownFlags},
	{name: "replacement", event: (*trial).replacement, timeout: 15 * time.Second, conditions: secured | narrow | largeValues},
	{name: upgradeName, event: (*trial).upgrade, timeout: 15 * time.Second, conditions: secured | slowDisks},
}

// upgradeName is the scenario that starts on the previous release.
const upgradeName = "upgrade"

func scenarioNamed(name string) scenario { return scenarios[slices.Index(scenarioNames(), name)] }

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
