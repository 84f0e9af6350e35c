package main

import (
	"context"
	"fmt"
	"time"

	"conformance/internal/cluster"
	"conformance/internal/slow"
)

// stallingClients are a Go client and, except on etcd, kv-client. They take no part in the traffic.
type stallingClients struct {
	clients []client
	link    slow.Network
	native  *nativeClient
}

func (t *trial) newStallingClients(node int) *stallingClients {
	s := &stallingClients{}
	s.clients = []client{goClient{t.dialThrough(&s.link, node)}}
	if !t.isEtcd() {
		s.native = newNativeClient(t, node)
		s.clients = append(s.clients, s.native)
	}
	return s
}

// suspend leaves the connections open, but nobody reads them.
func (s *stallingClients) suspend() (resume func()) {
	thaw := s.link.Freeze()
	if s.native == nil {
		return thaw
	}
	proceed := s.native.suspend()
	return func() {
		thaw()
		proceed()
	}
}

// stalledClients checks that clients which are slow, suspended or gone cost the others nothing. Nothing is compacted, so
// the slow and the suspended ones must get all their events in the end.
func (t *trial) stalledClients() {
	const prefix = "app/feed/"
	leader, _ := t.leadership()
	var link slow.Network
	link.Limit(4e6)
	goClient{t.dialThrough(&link, leader)}.watch(t.history.newWatch("slow go", prefix, t.firstRevision))
	suspended := t.newStallingClients(leader)
	for _, c := range suspended.clients {
		c.watch(t.history.newWatch("suspended "+c.name(), prefix, t.firstRevision))
	}
	t.watchWithEachClient(prefix, t.firstRevision)
	t.flushWatches()
	t.underTraffic(func() {
		resume := suspended.suspend()
		concurrently(1+cluster.Size, func(i int) {
			if i == cluster.Size {
				repeat(1, 200*time.Millisecond, 8*time.Second, func(int) { t.put(t.clients[0], "feed put", prefix+"item", t.valueSize()) })
			} else {
				repeat(1, 2*time.Second, 8*time.Second, func(int) { t.vanish(i, prefix) })
			}
		})
		resume()
		link.Limit(0)
	})
}

// vanish has a client lose its power while it watches, and while it is sending large puts.
func (t *trial) vanish(node int, watched string) {
	var link slow.Network
	c := goClient{t.dialThrough(&link, node)}
	c.watch(&watch{prefix: watched, from: t.revision()})
	link.Limit(4e6)
	for i := range 4 {
		go c.put(context.Background(), fmt.Sprint("app/gone/", i), t.valueSize())
	}
	// The puts need four seconds.
	time.Sleep(200 * time.Millisecond)
	link.Freeze()
}
