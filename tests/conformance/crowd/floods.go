package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"sync/atomic"
	"time"

	etcd "go.etcd.io/etcd/client/v3"

	"conformance/internal/must"
)

const floodTime = 8 * time.Second

// A write is one request of a flood's worker.
type write func(ctx context.Context, client *etcd.Client, worker int) error

// flood records the latency of a light client, alone and beside workers that write without pause.
func (t *trial) flood(name string, light *etcd.Client, heavy []*etcd.Client, workers int, write write) {
	t.bystander(name+" put-alone", light, func() { time.Sleep(2 * time.Second) })
	var written atomic.Int64
	t.bystander(name+" put-beside", light, func() {
		flood, cancel := context.WithTimeout(ctx, floodTime)
		defer cancel()
		each(workers, workers, func(i int) {
			for flood.Err() == nil {
				if write(flood, heavy[i%len(heavy)], i) == nil {
					written.Add(1)
				}
			}
		})
	})
	t.record(name+" flood ops/s", float64(written.Load())/floodTime.Seconds())
}

func noise(size int) string {
	value := make([]byte, size)
	must.Get(rand.Read(value))
	return string(value)
}

func put(size int) write {
	value := noise(size)
	return func(ctx context.Context, client *etcd.Client, worker int) error {
		_, err := client.Put(ctx, fmt.Sprint("flood/", worker), value)
		return err
	}
}

// neighbour floods one node with 500 writes of 16 KiB in flight, and has the light client at another.
func (t *trial) neighbour() { t.flood("neighbour", t.Client(1), t.clients[:1], 500, put(16<<10)) }

// sameNode is like neighbour, with both clients at one node.
func (t *trial) sameNode() { t.flood("same-node", t.Client(0), t.clients[:1], 500, put(16<<10)) }

// smallWrites has 1,000 writes of 8 bytes in flight.
func (t *trial) smallWrites() { t.flood("small-writes", t.Client(1), t.clients[:1], 1000, put(8)) }

// transactions has 50 transactions in flight, each with 100 puts of 2 KiB.
func (t *trial) transactions() {
	value := noise(2 << 10)
	t.flood("transactions", t.Client(1), t.clients[:1], 50, func(ctx context.Context, client *etcd.Client, worker int) error {
		var puts []etcd.Op
		for i := range 100 {
			puts = append(puts, etcd.OpPut(fmt.Sprint("flood/", worker, "/", i), value))
		}
		_, err := client.Txn(ctx).Then(puts...).Commit()
		return err
	})
}

// oneUser is like neighbour, but spreads the flood over 100 connections of one user.
func (t *trial) oneUser() {
	admin := t.clients[0]
	must.Get(admin.RoleAdd(ctx, "root"))
	for _, user := range []string{"root", "heavy", "light"} {
		must.Get(admin.UserAdd(ctx, user, user))
		must.Get(admin.UserGrantRole(ctx, user, "root"))
	}
	must.Get(admin.AuthEnable(ctx))
	login := func(user string, node int) *etcd.Client {
		config := t.Config(user, node)
		config.Username, config.Password = user, user
		client := must.Get(etcd.New(config))
		t.opened = append(t.opened, client)
		return client
	}
	var heavy []*etcd.Client
	for range 100 {
		heavy = append(heavy, login("heavy", 0))
	}
	t.flood("one-user", login("light", 1), heavy, 500, put(16<<10))
}
