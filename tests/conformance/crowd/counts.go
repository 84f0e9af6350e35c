package main

import (
	"crypto/rand"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	etcd "go.etcd.io/etcd/client/v3"

	"conformance/internal/cluster"
	"conformance/internal/must"
)

// watches opens 100,000 watches of distinct keys at one node, as with a large Kubernetes cluster without a watch cache.
func (t *trial) watches() {
	const streams = 100
	var accepted, events atomic.Int64
	n, before, begin := scaled(100_000)/streams, t.ProcOf(0, "status", "RssAnon"), time.Now()
	each(streams, 10, func(s int) {
		key := func(i int) string { return fmt.Sprint("w/", s, "/", i) }
		accepted.Add(int64(watch(t.Client(0), n, key, func(n int) { events.Add(int64(n)) })))
	})
	t.record("watches-create us", time.Since(begin).Seconds()*1e6/float64(n*streams))
	t.record("watches refused+1", float64(int64(n*streams)-accepted.Load()+1))
	t.record("watch heap-B", (t.ProcOf(0, "status", "RssAnon")-before)*1024/float64(accepted.Load()))
	t.idle("watches-idle")
	cpu := t.CPU()
	each(20_000, 50, func(i int) {
		must.Get(t.clients[i%cluster.Size].Put(ctx, fmt.Sprint("w/", i%streams, "/", i/streams%n), "x"))
	})
	t.record("put-under-watches cpu-us", (t.CPU()-cpu)*1e6/20_000)
}

// prefixWatches opens 100,000 watches of ranges at one node: half are prefixes, a quarter overlap their neighbours, and a quarter
// are nested and have no common prefix. Each put matches a prefix and two ranges, and should cost nothing for the others.
func (t *trial) prefixWatches() {
	const streams, puts = 100, 20_000
	var accepted, events atomic.Int64
	n, before := scaled(100_000)/streams, t.ProcOf(0, "status", "RssAnon")
	dir := func(i int) string { return fmt.Sprintf("p/%07d/", i) }
	each(streams, 10, func(s int) {
		keys := func(i int) (string, string) {
			switch i += s * n; i % 4 {
			case 1:
				return dir(i), dir(i + 8)
			case 3:
				return fmt.Sprint("q/", i), fmt.Sprint("r/", i)
			default:
				return dir(i), etcd.GetPrefixRangeEnd(dir(i))
			}
		}
		accepted.Add(int64(watchRanges(t.Client(0), n, keys, func(n int) { events.Add(int64(n)) })))
	})
	t.record("prefix-watches refused+1", float64(int64(n*streams)-accepted.Load()+1))
	t.record("prefix-watch heap-B", (t.ProcOf(0, "status", "RssAnon")-before)*1024/float64(accepted.Load()))
	cpu := t.CPU()
	each(puts, 50, func(i int) {
		must.Get(t.clients[i%cluster.Size].Put(ctx, dir(8+(i%streams*n+i/streams)*2%(n*streams-8))+"key", "x"))
	})
	if accepted.Load() == int64(n*streams) {
		await("events", time.Minute, func() bool { return events.Load() == 3*puts })
	}
	t.record("put-under-prefixes cpu-us", (t.CPU()-cpu)*1e6/puts)
}

// fanOut notifies 10,000 watchers of one key on 1,000 connections, as with a configuration that every process follows.
func (t *trial) fanOut() {
	var accepted, events atomic.Int64
	each(scaled(1000), 20, func(i int) {
		accepted.Add(int64(watch(t.Client(i%cluster.Size), 10, func(int) string { return "config" }, func(n int) { events.Add(int64(n)) })))
	})
	var times []float64
	cpu := t.CPU()
	for round := range int64(41) {
		begin := time.Now()
		must.Get(t.clients[0].Put(ctx, "config", strings.Repeat("x", 500)))
		await("events", time.Minute, func() bool { return events.Load() == (round+1)*accepted.Load() })
		times = append(times, time.Since(begin).Seconds()*1e3)
		time.Sleep(50 * time.Millisecond)
	}
	slices.Sort(times)
	t.record("fan-out p50-ms", times[20])
	t.record("fan-out-event cpu-us", (t.CPU()-cpu)*1e6/float64(events.Load()))
}

// agents imitates 6,000 processes, each with a connection, a lease that it renews, a key and a watch, as in service discovery.
func (t *trial) agents() {
	n, before := scaled(6000), t.Proc("status", "RssAnon")
	each(n, 50, func(i int) {
		client := t.Client(i % cluster.Size)
		lease := must.Get(client.Grant(ctx, 15)).ID
		must.Get(client.Put(ctx, fmt.Sprint("agent/", i), "up", etcd.WithLease(lease)))
		renewals := must.Get(client.KeepAlive(ctx, lease))
		go func() {
			for range renewals {
			}
		}()
		watch(client, 1, func(int) string { return fmt.Sprint("orders/", i) }, func(int) {})
	})
	time.Sleep(5 * time.Second)
	t.idle("agents-idle")
	t.record("agent heap-KB", (t.Proc("status", "RssAnon")-before)*cluster.Size/float64(n))
	if alive := t.count("agent/"); alive != n {
		panic(fmt.Sprint(alive, " of ", n, " agents are alive"))
	}
}

func (t *trial) count(prefix string) int {
	return int(must.Get(t.clients[0].Get(ctx, prefix, etcd.WithPrefix(), etcd.WithCountOnly())).Count)
}

// leases lets 50,000 leases with a key each expire within a second, as when a zone is lost.
func (t *trial) leases() {
	n, before := scaled(50_000), t.Proc("status", "RssAnon")
	end := time.Now().Add(time.Duration(10+n/1000) * time.Second)
	each(n, 200, func(i int) {
		lease := must.Get(t.clients[i%cluster.Size].Grant(ctx, int64(time.Until(end).Seconds())+1)).ID
		must.Get(t.clients[i%cluster.Size].Put(ctx, fmt.Sprint("leased/", i), "up", etcd.WithLease(lease)))
	})
	t.record("lease heap-B", (t.Proc("status", "RssAnon")-before)*1024/float64(n))
	time.Sleep(time.Until(end))
	t.bystander("put-beside-expiry", t.Client(1), func() {
		await("expiry", 10*time.Minute, func() bool { time.Sleep(100 * time.Millisecond); return t.count("leased/") == 0 })
	})
	t.record("expiry ms", time.Since(end).Seconds()*1e3)
}

// keys loads two million keys of 100 bytes, which are counted, saved as a snapshot and reopened.
func (t *trial) keys() {
	n, begin := scaled(2_000_000), time.Now()
	each(n/100, 20, func(batch int) {
		var puts []etcd.Op
		for i := range 100 {
			puts = append(puts, etcd.OpPut(fmt.Sprintf("meta/%s/%d", rand.Text()[:12], batch*100+i), strings.Repeat(rand.Text()[:25], 4)))
		}
		must.Get(t.clients[batch%cluster.Size].Txn(ctx).Then(puts...).Commit())
	})
	t.record("keys-load s", time.Since(begin).Seconds())
	time.Sleep(5 * time.Second)
	t.record("keys peak-rss-MB", t.Proc("status", "VmHWM")/1024)
	begin = time.Now()
	if found := t.count("meta/"); found != n/100*100 {
		panic(fmt.Sprint("counted ", found))
	}
	t.record("keys-count ms", time.Since(begin).Seconds()*1e3)
	begin = time.Now()
	must.Get(t.clients[0].Get(ctx, "meta/", etcd.WithPrefix(), etcd.WithLimit(500)))
	t.record("keys-first-page ms", time.Since(begin).Seconds()*1e3)
	begin = time.Now()
	must.Get(io.Copy(io.Discard, must.Get(t.clients[0].Snapshot(ctx))))
	t.record("snapshot s", time.Since(begin).Seconds())
	t.record("snapshot peak-rss-MB", t.ProcOf(0, "status", "VmHWM")/1024)
	t.record("keys-restart ms", t.Restart(2).Seconds()*1e3)
}
