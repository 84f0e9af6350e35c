package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	etcd "go.etcd.io/etcd/client/v3"

	"conformance/internal/slow"
)

// These are the events near the quota.

const (
	// largeQuota leaves space for the traffic when live data nearly fills it, and smallQuota is soon filled with history.
	largeQuota, smallQuota = 100_000_000, 60_000_000
	// The traffic exceeds both retentions, so regular compactions are due too.
	retainedRevisions, retainedTime = 1000, 8 * time.Second
	// churnKeys are overwritten with values of churnSize. One event of each exceeds the buffers of a socket.
	churnKeys, churnSize = 20, 500_000
	// recoveryLimit is three times as long as a full store may wait for a watch.
	recoveryLimit = 15 * time.Second
)

// A mark is a revision that was the latest at some time, or later.
type mark struct {
	revision int64
	at       time.Time
}

func (t *trial) mark() mark {
	at := time.Now()
	return mark{t.revision(), at}
}

// A retention returns the age of a mark, as a share of the history that the user has asked for.
type retention func(old, now mark) float64

func byRevisions(old, now mark) float64 {
	return float64(now.revision-old.revision) / retainedRevisions
}

func byTime(old, now mark) float64 { return now.at.Sub(old.at).Seconds() / retainedTime.Seconds() }

// oldestPromised returns the oldest mark that stays within the retention for long enough to be read. The last mark is the present.
func (age retention) oldestPromised(marks []mark) mark {
	now := marks[len(marks)-1]
	for _, m := range marks {
		if age(m, now) < 0.75 {
			return m
		}
	}
	return now
}

func (t *trial) retainRevisions() { t.retain(byRevisions) }

func (t *trial) retainTime() { t.retain(byTime) }

// retain fills most of the quota with live data, which no compaction frees, and keeps reading the history.
func (t *trial) retain(age retention) {
	const size = 100_000
	t.fill("app/data/", int(t.quota*85/100/size), size)
	leader, _ := t.leadership()
	eventually(func() error {
		status, err := t.admin.Status(context.Background(), t.Endpoint(leader))
		if err == nil && status.DbSize < t.quota*82/100 {
			err = fmt.Errorf("the data takes only %d bytes", status.DbSize)
		}
		return err
	})
	t.underTraffic(func() {
		var marks []mark
		repeat(1, 250*time.Millisecond, 12*time.Second, func(int) {
			marks = append(marks, t.mark())
			old, isCompacted := age.oldestPromised(marks), false
			t.insist("operator's get", func(ctx context.Context) error {
				_, err := t.admin.Get(ctx, topic(0), etcd.WithRev(old.revision))
				isCompacted = errors.Is(err, rpctypes.ErrCompacted)
				return choose(isCompacted, nil, err)
			})
			// After a slow read, the revision may have expired rightly.
			if now := (mark{t.revision(), time.Now()}); isCompacted && age(old, now) < 1 {
				t.violate("discarded history", fmt.Sprintf("a revision is compacted after %d revisions and %.1f s",
					now.revision-old.revision, now.at.Sub(old.at).Seconds()))
			}
		})
	})
}

const churnPrefix = "app/churn/"

func churnKey(n int) string { return fmt.Sprintf("%s%02d", churnPrefix, n%churnKeys) }

// churn writes some bytes of history. A full store rightly refuses them, so these requests are not counted.
func (t *trial) churn(bytes int64) error {
	for n := range int(bytes / churnSize) {
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		_, err := t.admin.Put(ctx, churnKey(n), string(value(churnSize)))
		cancel()
		if err != nil {
			return err
		}
	}
	return nil
}

func (t *trial) exhaustQuota() {
	if err := t.churn(3 * t.quota); !errors.Is(err, rpctypes.ErrNoSpace) {
		panic(fmt.Sprint("expected the quota to fill, but got ", err))
	}
	log.Print("the store is full")
}

// freeSpace follows etcd's procedure for a full store, and then needs a third of the quota.
func (t *trial) freeSpace() error {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	if _, err := t.admin.Compact(ctx, t.revision(), etcd.WithCompactPhysical()); err != nil && !errors.Is(err, rpctypes.ErrCompacted) {
		return err
	}
	for _, endpoint := range t.admin.Endpoints() {
		if _, err := t.admin.Defragment(ctx, endpoint); err != nil {
			return err
		}
	}
	if _, err := t.admin.AlarmDisarm(ctx, &etcd.AlarmMember{}); err != nil {
		return err
	}
	return t.churn(t.quota / 3)
}

// recoverDespite frees a full store whose history a client still wants. That client's watch may be cancelled, so it is not
// checked. If the store stays full, the client is removed, so that the trial can go on.
func (t *trial) recoverDespite(remove func()) {
	for began := time.Now(); ; time.Sleep(time.Second) {
		waited := time.Since(began)
		err := t.freeSpace()
		if err == nil {
			log.Printf("writes have resumed after %.1f s", time.Since(began).Seconds())
			break
		}
		if waited > recoveryLimit {
			t.violate("full store", fmt.Sprintf("%.0f s after a compaction: %v", waited.Seconds(), err))
			remove()
			eventually(t.freeSpace)
			break
		}
	}
	t.underTraffic(func() { time.Sleep(2 * time.Second) })
}

// fullWithSlowWatch has a watch that needs two minutes for the history. It is at the leader, which enforces the quota.
func (t *trial) fullWithSlowWatch() {
	from := t.revision() + 1
	t.exhaustQuota()
	var link slow.Network
	link.Limit(4e6)
	leader, _ := t.leadership()
	c, w := t.dialThrough(&link, leader), &watch{prefix: churnPrefix, from: from}
	follow(c, w, etcd.WithPrefix())
	// Not for an event, since etcd sends the whole history in one response.
	time.Sleep(time.Second)
	t.recoverDespite(func() { c.Close() })
}

// fullWithSuspendedClient has a watch of each key, on one connection of each protocol, whose events fill the socket.
func (t *trial) fullWithSuspendedClient() {
	leader, _ := t.leadership()
	var keys []string
	for n := range churnKeys {
		keys = append(keys, churnKey(n))
	}
	var watches []*watch
	stalled, from := t.newStallingClients(leader), t.revision()+1
	for _, c := range stalled.clients {
		for _, key := range keys {
			watches = append(watches, &watch{prefix: key, from: from})
			c.watch(watches[len(watches)-1])
		}
	}
	awaitRevision(watches, t.putAll(t.admin, keys, smallValue))
	// kv-client asks for the next page after it has delivered one, which cannot be observed.
	time.Sleep(500 * time.Millisecond)
	resume := stalled.suspend()
	t.exhaustQuota()
	t.recoverDespite(resume)
}
