package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// campaign queues up, and works once this candidate is first. It returns when it has lost its key.
func campaign(ctx context.Context, kv *clientv3.Client, name string) error {
	session, err := newSession(ctx, kv)
	if err != nil {
		return err
	}
	defer session.Close() // Revokes the lease, so that the next candidate need not wait.

	// Campaign does not notice by itself that the lease has expired.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(session.Ctx(), cancel)

	fmt.Println(name, "is a candidate")
	election := concurrency.NewElection(session, "shop/election")
	if err := election.Campaign(clientv3.WithRequireLeader(ctx), name); err != nil {
		return err
	}
	// Campaign also succeeds if this candidate's key is gone. Proclaim checks the key.
	if err := election.Proclaim(ctx, name); err != nil {
		return err
	}
	fmt.Println(name, "leads with fencing token", election.Rev())
	defer fmt.Println(name, "no longer leads")
	for {
		if err := work(ctx, kv, election, name); errors.Is(err, concurrency.ErrElectionNotLeader) {
			return err
		} else if err != nil {
			log.Print("retrying: ", err) // The lease may have survived, so keep it.
		}
		select {
		case <-ctx.Done():
			return errors.New("the lease has ended")
		case <-time.After(time.Second):
		}
	}
}

// work does one step of the leader's work. It writes nothing if the leader's key is gone.
func work(ctx context.Context, kv *clientv3.Client, election *concurrency.Election, name string) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	stillLeader := clientv3.Compare(clientv3.CreateRevision(election.Key()), "=", election.Rev())
	response, err := kv.Txn(ctx).If(stillLeader).Then(clientv3.OpPut("shop/report", name)).Commit()
	if err == nil && !response.Succeeded {
		return concurrency.ErrElectionNotLeader
	}
	return err
}
