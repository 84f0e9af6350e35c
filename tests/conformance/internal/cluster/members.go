package cluster

import (
	"context"
	"fmt"
	"os/exec"
	"slices"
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

// Terminate stops node i cleanly.
func (c *Cluster) Terminate(i int) {
	must.Do(c.Nodes[i].Process.Signal(syscall.SIGTERM))
	_ = c.Nodes[i].Wait()
}

// Remove stops node i, and removes it from the cluster.
func (c *Cluster) Remove(i int) {
	ctx, client := context.Background(), c.Client((i+1)%Size)
	defer client.Close()
	old := must.Get(client.Status(ctx, c.Endpoint(i))).Header.MemberId
	c.Terminate(i)
	must.Get(client.MemberRemove(ctx, old))
}

// Join adds an empty node in place of the removed node i, and returns once it votes and serves reads. The cluster must use
// etcd's flags.
func (c *Cluster) Join(i int) {
	ctx, client, start := context.Background(), c.Client((i+1)%Size), time.Now()
	defer client.Close()
	added := must.Get(client.MemberAddAsLearner(ctx, []string{c.scheme() + c.advertised[i]})).Member.ID
	c.Start(i, "--initial-cluster-state", "existing")
	for ; ; time.Sleep(time.Second) {
		_, err := client.MemberPromote(ctx, added)
		if err == nil {
			c.WaitReady(i)
			return
		}
		if time.Since(start) > 30*time.Minute {
			panic(err)
		}
	}
}

// AddStandby starts a further node as a learner, which its peers reach through proxy. The cluster must use etcd's flags, and no TLS.
func (c *Cluster) AddStandby(proxy func(address string) string) {
	i, client := Size+len(c.standbys), c.Client(0)
	defer client.Close()
	name, url := fmt.Sprint("n", i), "http://"+proxy(c.peer(i))
	must.Get(client.MemberAddAsLearner(context.Background(), []string{url}))
	// The low priority stands for another machine.
	cmd := exec.Command("nice", slices.Concat([]string{"-n", "19"}, c.options.Wrapper, []string{c.program, "etcd", "--name", name,
		"--data-dir", c.DataDir(i), "--initial-cluster", c.initialCluster() + "," + name + "=" + url, "--initial-cluster-state", "existing",
		"--listen-client-urls", c.URL(i), "--advertise-client-urls", c.URL(i),
		"--listen-peer-urls", "http://" + c.peer(i), "--initial-advertise-peer-urls", url})...)
	c.standbys = append(c.standbys, c.launch(i, cmd))
	c.WaitReady(i)
}
