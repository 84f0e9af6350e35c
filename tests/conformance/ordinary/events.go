package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	etcd "go.etcd.io/etcd/client/v3"

	"conformance/internal/cluster"
	"conformance/internal/must"
	"conformance/internal/slow"
)

// saturation adds writers that each wait for a response. That bounds the backlog, so every request can succeed.
func (t *trial) saturation() {
	var clients []client
	leader, _ := t.leadership()
	// etcd renews no lease while forwarded writes fill its links, and those failures would excuse the other stores.
	fillsLinks := t.has(narrow) && t.has(largeValues)
	for i := range 16 {
		clients = append(clients, goClient{t.dial(user, choose(fillsLinks, leader, i%cluster.Size))})
	}
	t.underTraffic(func() {
		repeat(len(clients)*choose(t.has(largeValues), 1, 16), 0, 15*time.Second, func(i int) {
			t.put(clients[i%len(clients)], "bulk put", fmt.Sprint("app/load/", i), t.valueSize())
		})
	})
}

// bursts lets one client after the other send many puts at once.
func (t *trial) bursts() {
	t.watchWithEachClient("app/burst/", t.firstRevision)
	t.underTraffic(func() {
		for round := range choose(t.has(largeValues), 3, 6) {
			c := t.clients[round%len(t.clients)]
			// Each concurrent request over JSON takes a connection.
			count := choose(t.has(largeValues), 24, choose(c.name() == "json", 100, 2000))
			concurrently(count, func(i int) { t.put(c, "bulk put", fmt.Sprint("app/burst/", i), t.valueSize()) })
			time.Sleep(time.Second)
		}
	})
}

// rangeTransactions has workers in three regions that each record a claim, and read the head of a long queue. Their
// pauses keep the processors from being the limit.
func (t *trial) rangeTransactions() {
	t.fill("app/queue/", 35_000, 10)
	t.network.Delay(80 * time.Millisecond)
	workers := t.dial(user, t.listed()...)
	t.underTraffic(func() {
		repeat(100, 2*time.Second, 7*time.Second, func(i int) {
			_ = t.request("go range transaction", t.timeout, func(ctx context.Context) error {
				claim, head := etcd.OpPut(fmt.Sprint("app/claims/", i), ""), etcd.OpGet("app/queue/", etcd.WithPrefix(), etcd.WithLimit(1))
				_, err := workers.Txn(ctx).Then(claim, head).Commit()
				return err
			})
		})
	})
}

// bulkDelete deletes more than a node's cache of events holds. The watched part comes first, and exceeds one page of events.
// Some watches are waiting, and others resume from an earlier revision while the nodes dispatch the delete.
func (t *trial) bulkDelete() {
	nodes := t.dialEach(t.listed()...)
	t.underTraffic(func() {
		for round := range 2 {
			prefix := fmt.Sprint("app/bulk/", round, "/")
			watched := t.fill(prefix+"a/", 100, 11_000)
			t.fill(prefix+"z/", 20_000, 500)
			from := t.putAll(t.admin, watched[:1], 11_000)
			watchEverywhere := func() {
				concurrently(len(nodes), func(i int) {
					for range 8 {
						follow(nodes[i], t.history.newWatch("go", prefix+"a/", from), etcd.WithPrefix())
					}
				})
				t.watchWithEachClient(prefix+"a/", from)
			}
			watchEverywhere()
			t.deleteAll(t.admin, prefix, watched)
			watchEverywhere()
		}
	})
}

// compaction first discards history that is a few seconds old, like Kubernetes' compactor. An operator then frees 30 MB,
// while a follower with a watch of that data is behind. There is no traffic then, because compacting the latest revision
// may rightly fail a lock that is about to open its watch.
func (t *trial) compaction() {
	part := func(i int) string { return fmt.Sprint("app/old/", i, "/") }
	var keys [10][]string
	for i := range keys {
		keys[i] = t.fill(part(i), 300, 10_000)
	}
	t.underTraffic(func() {
		for range 3 {
			revision := t.flushWatches()
			time.Sleep(3 * time.Second)
			t.compact(t.admin, revision)
		}
	})
	follower := t.follower()
	other := t.dial("root", (follower+1)%cluster.Size)
	follow(t.dial(user, follower), t.history.newWatch("go", "app/old/", t.revision()+1), etcd.WithPrefix())
	t.flushWatches()
	t.whilePaused(follower, func() {
		for i := range keys {
			t.deleteAll(other, part(i), keys[i])
		}
		t.compact(other, t.putAll(other, []string{"app/old/last"}, smallValue))
	})
}

// pausedFollower stands for the migration of a virtual machine. The longer pause exceeds each store's election timeout.
func (t *trial) pausedFollower() {
	t.underTraffic(func() {
		for _, pause := range []time.Duration{500 * time.Millisecond, 3 * time.Second} {
			t.whilePaused(t.follower(), func() { time.Sleep(pause) })
			time.Sleep(3 * time.Second)
		}
	})
}

// slowFollower stands for a volume that has used up its burst credits. The other two nodes commit as fast as before.
func (t *trial) slowFollower() {
	pid := t.Nodes[t.follower()].Process.Pid
	t.hasPromptReads = true
	t.underTraffic(func() {
		slow.SetSyncs(pid, 500*time.Millisecond)
		time.Sleep(8 * time.Second)
		slow.SetSyncs(pid, t.syncDelay())
	})
}

// roll restarts each node, and the leader last.
func (t *trial) roll(stop func(i int)) {
	first := t.follower()
	for n := range cluster.Size {
		i := (first + n) % cluster.Size
		stop(i)
		t.start(i)
		time.Sleep(2 * time.Second)
	}
}

func (t *trial) rollingRestart() { t.underTraffic(func() { t.roll(t.stop) }) }

// drain stops a node that gets no new requests. Otherwise, a reference that fails a request during the stop would excuse
// all failures in a scenario that is about something else.
func (t *trial) drain(i int) {
	t.setListed(i, false)
	time.Sleep(time.Second)
	t.stop(i)
}

// returningFollower needs at least 8 s to fetch its backlog, while clients send it a third of their reads.
func (t *trial) returningFollower() {
	t.hasPromptReads = true
	i := t.follower()
	t.drain(i)
	t.fill("app/backlog/", 10_000, 10_000)
	t.setListed(i, true)
	t.underTraffic(func() {
		t.start(i)
		t.watchTopics(1, i)
	})
}

// replacement lists the new node only once it votes, because etcd's learners reject requests.
func (t *trial) replacement() {
	t.fill("app/data/", 2000, 10_000)
	t.underTraffic(func() {
		// Join asks the next node. That must be the leader, because etcd forwards a promotion without the certificate's user.
		i := (t.follower() + 1) % cluster.Size
		t.setListed(i, false)
		// etcd changes its members only after they have been connected for five seconds.
		time.Sleep(4 * time.Second)
		log.Printf("replacing n%d", i+1)
		t.down[i].Store(true)
		t.Remove(i)
		must.Do(os.RemoveAll(t.DataDir(i)))
		t.Join(i)
		t.down[i].Store(false)
		t.setListed(i, true)
		t.watchTopics(1, i)
		time.Sleep(2 * time.Second)
	})
}

// upgrade drains each node, since this build cannot change how the previous release stops. The references are restarted
// on the program that they already run.
func (t *trial) upgrade() {
	t.Install(program(t.store))
	t.underTraffic(func() {
		t.roll(func(i int) {
			t.drain(i)
			t.setListed(i, true)
		})
		if t.store == "this" && !t.isEtcd() {
			kvctl := filepath.Join(filepath.Dir(program(t.store)), "kvctl")
			leader, _ := t.leadership()
			finish := exec.Command(kvctl, "--endpoints", t.AdminSocket(leader), "upgrade", "finish", "--yes")
			finish.Stdout, finish.Stderr = os.Stderr, os.Stderr
			if err := finish.Run(); err != nil {
				panic(fmt.Sprint("kvctl upgrade finish: ", err))
			}
		}
	})
}
