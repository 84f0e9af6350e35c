package cluster

import (
	"context"
	"os"
	"syscall"
	"time"

	"conformance/internal/must"
)

// Leader returns the node that leads.
func (c *Cluster) Leader() int {
	client := c.Client(0)
	defer client.Close()
	for i := range Size {
		if status := must.Get(client.Status(context.Background(), c.Endpoint(i))); status.Leader == status.Header.MemberId {
			return i
		}
	}
	panic("there is no leader")
}

// Restart kills node i and starts it again. It returns the time from the start until the node is ready.
func (c *Cluster) Restart(i int) time.Duration {
	c.Kill(i)
	start := time.Now()
	c.Start(i)
	c.WaitReady(i)
	return time.Since(start)
}

// Replace stops node i, removes it, and adds an empty node in its place. It returns the time until that node votes and
// serves reads. The cluster must use etcd's flags.
func (c *Cluster) Replace(i int) time.Duration {
	ctx, client, start := context.Background(), c.Client((i+1)%Size), time.Now()
	defer client.Close()
	old := must.Get(client.Status(ctx, c.Endpoint(i))).Header.MemberId
	must.Do(c.Nodes[i].Process.Signal(syscall.SIGTERM))
	_ = c.Nodes[i].Wait()
	must.Get(client.MemberRemove(ctx, old))
	must.Do(os.RemoveAll(c.path(i)))
	added := must.Get(client.MemberAddAsLearner(ctx, []string{c.scheme() + c.peer(i)})).Member.ID
	c.Start(i, "--initial-cluster-state", "existing")
	for ; ; time.Sleep(time.Second) {
		_, err := client.MemberPromote(ctx, added)
		if err == nil {
			c.WaitReady(i)
			return time.Since(start)
		}
		if time.Since(start) > 30*time.Minute {
			panic(err)
		}
	}
}
