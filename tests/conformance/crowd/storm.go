package main

import (
	"context"
	"flag"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"conformance/internal/cluster"
	"conformance/internal/must"
)

var (
	stormUsers = flag.Uint("storm-users", 20, "the number of users that the agents of a storm log in as")
	stormTTL   = flag.Duration("storm-ttl", 30*time.Second, "the TTL of their leases")
)

// An agent watches one key that all share, and this many keys and prefixes of its own.
const ownWatches = 14

// A fleet is a set of agents that reach the cluster as if through a load balancer that prefers one node.
type fleet struct {
	*trial
	preferred int
	isDown    atomic.Bool
	// An event is misordered unless it has the next version of its key.
	events, misordered          atomic.Int64
	dials, cancelled, abandoned atomic.Int64
}

func (t *trial) leaderStorm()   { t.storm("storm", 0) }
func (t *trial) followerStorm() { t.storm("follower-storm", 1) }

// storm kills the node that serves 2,000 agents, each with TLS, a password, a lease and 15 watches. The rows that end in "+1" count
// violations, and must be 1.
func (t *trial) storm(name string, afterLeader int) {
	n, users := scaled(2000), max(int(*stormUsers), 1)
	t.requireTLS()
	t.addAgentUsers(users)
	f := &fleet{trial: t, preferred: (t.Leader() + afterLeader) % cluster.Size}
	survivors := []int{(f.preferred + 1) % cluster.Size, (f.preferred + 2) % cluster.Size}
	writer := t.clients[survivors[0]]
	for _, i := range survivors {
		// A node without any watch would not cache events.
		watch(t.clients[i], 1, func(int) string { return "fleet/config" }, func(int) {})
	}
	each(n, 200, func(i int) { f.startAgent(i, fmt.Sprint("agent", i%users)) })
	notified := func(version int) bool {
		return f.events.Load() >= int64(version)*(int64(n*(ownWatches+1))-f.cancelled.Load())
	}
	f.notify(writer, n, 1)
	await("events", time.Minute, func() bool { return notified(1) })
	// A client resumes each watch after its last event, however long ago that was.
	each(10_000, 500, func(i int) { must.Get(writer.Put(ctx, fmt.Sprint("other/", i), "x")) })

	spent := func() float64 { return t.CPUOf(survivors[0]) + t.CPUOf(survivors[1]) }
	term := func() uint64 { return must.Get(writer.Status(ctx, t.Endpoint(survivors[0]))).RaftTerm }
	cpu, dials, firstTerm := spent(), f.dials.Load(), term()
	t.bystander(name+" put", t.Client(survivors[1]), func() {
		begin := time.Now()
		f.isDown.Store(true)
		t.Kill(f.preferred)
		f.notify(writer, n, 2)
		for !notified(2) && time.Since(begin) < 2*time.Minute {
			time.Sleep(10 * time.Millisecond)
		}
		t.record(name+" recovery s", time.Since(begin).Seconds())
		t.record(name+" cpu-s", spent()-cpu)
	})
	// A lease that has not been renewed since the failure expires meanwhile.
	time.Sleep(*stormTTL + time.Second)
	alive := must.Get(writer.Get(ctx, "fleet/alive/", etcd.WithPrefix(), etcd.WithCountOnly())).Count
	t.record(name+" dials-per-agent", float64(f.dials.Load()-dials)/float64(n))
	t.record(name+" terms", float64(term()-firstTerm+1))
	t.record(name+" peak-rss-MB", t.ProcOf(survivors[0], "status", "VmHWM")/1024)
	t.record(name+" leases-expired+1", float64(int64(n)-alive+1))
	t.record(name+" leases-abandoned+1", float64(f.abandoned.Load()+1))
	t.record(name+" events-missed+1", float64(int64(2*n*(ownWatches+1))-f.events.Load()+1))
	t.record(name+" misordered+1", float64(f.misordered.Load()+1))
}

// requireTLS replaces the cluster with one that uses TLS.
func (t *trial) requireTLS() {
	t.Close()
	t.Cluster, t.opened = t.Successor(cluster.Options{TLS: true}), nil
	for i := range cluster.Size {
		t.clients[i] = t.Client(i)
	}
}

func (t *trial) addAgentUsers(n int) {
	admin := t.clients[0]
	add := func(user, role string) {
		must.Get(admin.UserAdd(ctx, user, "secret of "+user))
		must.Get(admin.UserGrantRole(ctx, user, role))
	}
	must.Get(admin.RoleAdd(ctx, "root"))
	must.Get(admin.RoleAdd(ctx, "agent"))
	must.Get(admin.RoleGrantPermission(ctx, "agent", "fleet/", "fleet0", etcd.PermissionType(etcd.PermReadWrite)))
	add("root", "root")
	each(n, 2, func(i int) { add(fmt.Sprint("agent", i), "agent") })
	must.Get(admin.AuthEnable(ctx))
	for i := range cluster.Size {
		t.WaitReady(i)
	}
}

func ownKey(agent, i int) string { return fmt.Sprint("fleet/orders/", agent, "/", i, "/") }

func (f *fleet) startAgent(agent int, user string) {
	// No user has the name of this certificate.
	config := f.Config("apiserver", f.preferred)
	config.Username, config.Password = user, "secret of "+user
	config.DialOptions = []grpc.DialOption{grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
		f.dials.Add(1)
		var dialer net.Dialer
		if !f.isDown.Load() {
			return dialer.DialContext(ctx, "tcp", address)
		}
		return dialer.DialContext(ctx, "tcp", f.Endpoint((f.preferred+1+agent%2)%cluster.Size))
	})}
	client := must.Get(etcd.New(config))
	f.mu.Lock()
	f.opened = append(f.opened, client)
	f.mu.Unlock()

	lease := must.Get(client.Grant(ctx, int64(stormTTL.Seconds()))).ID
	must.Get(client.Put(ctx, fmt.Sprint("fleet/alive/", agent), "up", etcd.WithLease(lease)))
	renewals := must.Get(client.KeepAlive(ctx, lease))
	go func() {
		for range renewals {
		}
		f.abandoned.Add(1)
	}()
	go f.follow(client.Watch(ctx, "fleet/config"))
	for i := 0; i < ownWatches; i += 2 {
		go f.follow(client.Watch(ctx, ownKey(agent, i)))
		go f.follow(client.Watch(ctx, ownKey(agent, i+1), etcd.WithPrefix()))
	}
}

func (f *fleet) follow(responses etcd.WatchChan) {
	var version int64
	for response := range responses {
		for _, event := range response.Events {
			if event.Kv.Version == version+1 {
				f.events.Add(1)
			} else {
				f.misordered.Add(1)
			}
			version = event.Kv.Version
		}
	}
	f.cancelled.Add(1)
}

// notify writes the given version of every watched key, exactly once.
func (f *fleet) notify(client *etcd.Client, agents, version int) {
	puts := []etcd.Op{etcd.OpPut("fleet/config", "x")}
	for i := range agents * ownWatches {
		puts = append(puts, etcd.OpPut(ownKey(i/ownWatches, i%ownWatches), "x"))
	}
	batches := slices.Collect(slices.Chunk(puts, 100))
	each(len(batches), 20, func(i int) {
		isDue := etcd.Compare(etcd.Version(string(batches[i][0].KeyBytes())), "=", version-1)
		await("a write", 2*time.Minute, func() bool {
			_, err := client.Txn(ctx).If(isDue).Then(batches[i]...).Commit()
			return err == nil
		})
	})
}
