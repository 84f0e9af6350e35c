package main

import (
	"context"
	"errors"
	"log"
	"syscall"

	"conformance/internal/cluster"
	"conformance/internal/must"
)

func (t *trial) leadership() (leader, term int) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	eventually(func() error {
		for i := range cluster.Size {
			if t.down[i].Load() {
				continue
			}
			if status, err := t.admin.Status(ctx, t.Endpoint(i)); err == nil && status.Leader == status.Header.MemberId {
				leader, term = i, int(status.RaftTerm)
				return nil
			}
		}
		return errors.New("there is no leader")
	})
	return leader, term
}

func (t *trial) follower() int {
	leader, _ := t.leadership()
	return (leader + 1) % cluster.Size
}

// listed returns the nodes in the clients' list of endpoints.
func (t *trial) listed() (nodes []int) {
	for i := range cluster.Size {
		if !t.withdrawn[i].Load() {
			nodes = append(nodes, i)
		}
	}
	return nodes
}

// setListed adds node i to the list of endpoints, or removes it. kv-client finds the members by itself.
func (t *trial) setListed(i int, isListed bool) {
	t.withdrawn[i].Store(!isListed)
	for _, c := range t.balanced {
		c.SetEndpoints(t.Config(user, t.listed()...).Endpoints...)
	}
}

// stop ends node i gracefully. If it leads, the terms until it has a successor are not counted as elections.
func (t *trial) stop(i int) {
	leader, before := t.leadership()
	log.Printf("stopping n%d; n%d leads", i+1, leader+1)
	t.down[i].Store(true)
	t.Terminate(i)
	if i == leader {
		_, after := t.leadership()
		t.expectedTerm += after - before
	}
}

func (t *trial) start(i int) {
	log.Printf("starting n%d", i+1)
	t.Start(i)
	t.WaitReady(i)
	t.down[i].Store(false)
	log.Printf("n%d is ready", i+1)
}

func (t *trial) whilePaused(i int, action func()) {
	log.Printf("pausing n%d", i+1)
	must.Do(t.Nodes[i].Process.Signal(syscall.SIGSTOP))
	action()
	must.Do(t.Nodes[i].Process.Signal(syscall.SIGCONT))
	log.Printf("n%d continues", i+1)
}
