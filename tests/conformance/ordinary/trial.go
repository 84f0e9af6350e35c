package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	etcd "go.etcd.io/etcd/client/v3"

	"conformance/internal/cluster"
	"conformance/internal/must"
	"conformance/internal/slow"
)

const (
	// user may access only the keys under app/.
	user, password = "apiserver", "an ordinary password"
	// patience bounds the steps whose duration is not judged.
	patience   = 30 * time.Second
	trialLimit = 3 * time.Minute
)

// A trial is one scenario on one store.
type trial struct {
	scenario
	*cluster.Cluster
	tally
	store   string
	network slow.Network
	history *history
	admin   *etcd.Client
	clients []client
	// balanced has the Go clients that follow the list of endpoints.
	balanced []*etcd.Client
	// down marks a node from its deliberate stop until it is ready, and withdrawn while it is not in the list of endpoints.
	down, withdrawn [cluster.Size]atomic.Bool
	// leases has the key of each lease, and whether its client has given up on it.
	leases        map[string]*atomic.Bool
	firstRevision int64
	// hasPromptReads is set before the traffic of an event in which every node can forward reads to a healthy majority.
	hasPromptReads bool
	// expectedTerm is the term if only deliberate stops have caused elections.
	expectedTerm int
}

// play runs a trial, and prints its outcome as JSON. Nodes and clients end with the process.
func play(s scenario, store, dir string) {
	log.SetFlags(log.Lmicroseconds | log.LUTC)
	slow.AllowSleepers()
	// The clients share the processors with the nodes, and would spend much of them on collecting large values.
	debug.SetGCPercent(400)
	t := &trial{scenario: s, store: store, history: newHistory(), leases: map[string]*atomic.Bool{}}
	ended := make(chan any, 2)
	time.AfterFunc(trialLimit, func() { ended <- fmt.Sprint("not finished after ", trialLimit) })
	go func() {
		defer func() { ended <- recover() }()
		log.Print("starting the cluster")
		t.startCluster(dir)
		log.Print("starting the clients")
		t.startClients()
		log.Print("playing ", s.name)
		go t.measureStalls()
		_, t.expectedTerm = t.leadership()
		s.event(t)
		log.Print("checking")
		t.checkWatches()
		t.checkLeases()
		for i := range cluster.Size {
			t.WaitReady(i)
		}
		_, term := t.leadership()
		t.update(func(o *outcome) { o.Elections = term - t.expectedTerm })
	}()
	problem := <-ended
	t.update(func(o *outcome) {
		if problem != nil {
			o.Aborted = fmt.Sprint(problem)
		}
		must.Do(json.NewEncoder(os.Stdout).Encode(o))
	})
}

func (t *trial) isEtcd() bool { return cluster.IsEtcd(program(t.store)) }

func (t *trial) startCluster(dir string) {
	t.network.Delay(t.roundTrip())
	t.network.Limit(t.bandwidth())
	options := cluster.Options{
		Dir: dir, TLS: t.has(secured), AsEtcd: !t.has(ownFlags), Quota: t.quota, CPULimit: t.cores(), Wrapper: slow.Syncs(t.syncDelay()),
		PeerProxy: func(address string) string { return t.network.Proxy(address).Addr().String() },
	}
	if options.AsEtcd || t.isEtcd() {
		options.Flags = append([]string{"--log-level", "info"}, t.flags...)
	}
	if options.TLS && t.isEtcd() {
		// A restart would invalidate etcd's default tokens, and the failed requests would excuse those of the other stores.
		must.Do(os.WriteFile(dir+"/jwt.key", []byte(rand.Text()), 0o600))
		options.Flags = append(options.Flags, "--auth-token", "jwt,sign-method=HS256,priv-key="+dir+"/jwt.key")
	}
	t.Cluster = cluster.New(program(choose(t.name == upgradeName && !t.isEtcd(), "previous", t.store)), 21000, options)
	t.admin = t.dial("root", t.listed()...)
	if options.TLS {
		ctx := context.Background()
		must.Get(t.admin.UserAddWithOptions(ctx, "root", "", &etcd.UserAddOptions{NoPassword: true}))
		must.Get(t.admin.UserGrantRole(ctx, "root", "root"))
		must.Get(t.admin.RoleAdd(ctx, user))
		must.Get(t.admin.RoleGrantPermission(ctx, user, "app/", "app0", etcd.PermissionType(etcd.PermReadWrite)))
		must.Get(t.admin.UserAdd(ctx, user, password))
		must.Get(t.admin.UserGrantRole(ctx, user, user))
		must.Get(t.admin.AuthEnable(ctx))
		for i := range cluster.Size {
			t.WaitReady(i)
		}
	}
}

// eventually repeats a step without which the trial cannot go on.
func eventually(step func() error) {
	for end := time.Now().Add(patience); ; time.Sleep(100 * time.Millisecond) {
		if err := step(); err == nil {
			return
		} else if time.Now().After(end) {
			panic(err)
		}
	}
}

// insist repeats a request until it succeeds, and counts every attempt.
func (t *trial) insist(what string, call func(context.Context) error) {
	eventually(func() error { return t.request(what, patience, call) })
}

// concurrently passes a panic on to its caller, so that the outcome so far is still reported.
func concurrently(count int, task func(i int)) {
	var tasks sync.WaitGroup
	problems := make([]any, count)
	for i := range count {
		tasks.Go(func() {
			defer func() { problems[i] = recover() }()
			task(i)
		})
	}
	tasks.Wait()
	for _, problem := range problems {
		if problem != nil {
			panic(problem)
		}
	}
}
