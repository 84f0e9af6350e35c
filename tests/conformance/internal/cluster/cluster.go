// Package cluster runs three local nodes of kv-server or etcd with default settings.
package cluster

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"conformance/internal/must"
)

// Size is the number of nodes.
const Size = 3

// Options are the settings that differ from the defaults.
type Options struct {
	// TLS requires certificates of clients and peers.
	TLS bool
	// AsEtcd starts kv-server with etcd's flags.
	AsEtcd bool
	// Quota replaces etcd's quota of 8 GiB.
	Quota int64
	// MemoryLimit is the limit of each node in bytes.
	MemoryLimit int64
	// CPULimit is the limit of each node in cores.
	CPULimit float64
	// Dir replaces the temporary directory. Its data is reused, and kept afterwards.
	Dir string
	// Flags are passed to every node.
	Flags []string
	// Wrapper is a command that runs each node as its own process.
	Wrapper []string
	// PeerProxy returns the address at which peers reach a node that listens on address.
	PeerProxy func(address string) string
}

// Cluster is a set of node processes that share a temporary directory.
type Cluster struct {
	program, dir string
	port         int
	options      Options
	advertised   [Size]string
	Nodes        [Size]*exec.Cmd
	standbys     []*exec.Cmd
}

// New starts a cluster on loopback. A program named "etcd" gets etcd's flags.
func New(program string, port int, options Options) *Cluster {
	c := &Cluster{program: program, port: port, options: options, dir: options.Dir}
	if c.dir == "" {
		c.dir = must.Get(os.MkdirTemp("", "cluster"))
	}
	must.Do(os.MkdirAll(c.dir, 0o700))
	if options.TLS {
		c.issueCertificates()
	}
	for i := range Size {
		if c.advertised[i] = c.peer(i); options.PeerProxy != nil {
			c.advertised[i] = options.PeerProxy(c.peer(i))
		}
	}
	for i := range Size {
		c.Start(i)
	}
	for i := range Size {
		c.WaitReady(i)
	}
	return c
}

// IsEtcd tells etcd from kv-server.
func IsEtcd(program string) bool { return filepath.Base(program) == "etcd" }

// Install replaces the program of the nodes that start from now on.
func (c *Cluster) Install(program string) { c.program = program }

// Successor starts a new cluster with the program and the ports of one that is closed.
func (c *Cluster) Successor(options Options) *Cluster { return New(c.program, c.port, options) }

// Endpoint returns the client address of node i.
func (c *Cluster) Endpoint(i int) string { return fmt.Sprintf("127.0.0.1:%d", c.port+2*i) }

// URL is like Endpoint, with the scheme.
func (c *Cluster) URL(i int) string { return c.scheme() + c.Endpoint(i) }

// AdminSocket returns the endpoint at which kvctl reaches node i without credentials.
func (c *Cluster) AdminSocket(i int) string { return "unix:" + c.DataDir(i) + "/admin.sock" }

func (c *Cluster) peer(i int) string { return fmt.Sprintf("127.0.0.1:%d", c.port+2*i+1) }

// Dir returns the directory that holds the files of all nodes.
func (c *Cluster) Dir() string { return c.dir }

// Log returns all that node i has logged.
func (c *Cluster) Log(i int) string { return string(must.Get(os.ReadFile(c.DataDir(i) + ".log"))) }

// DataDir returns the data directory of node i.
func (c *Cluster) DataDir(i int) string { return fmt.Sprintf("%s/n%d", c.dir, i+1) }

func (c *Cluster) scheme() string {
	if c.options.TLS {
		return "https://"
	}
	return "http://"
}

func (c *Cluster) initialCluster() string {
	var members []string
	for i := range Size {
		members = append(members, fmt.Sprintf("n%d=%s%s", i, c.scheme(), c.advertised[i]))
	}
	return strings.Join(members, ",")
}

// Start starts node i, on its existing data if it has run before.
func (c *Cluster) Start(i int, flags ...string) {
	args, isEtcd := []string{c.program}, IsEtcd(c.program)
	cert, key, ca := c.DataDir(i)+".crt", c.DataDir(i)+".key", c.dir+"/ca.crt"
	if isEtcd || c.options.AsEtcd {
		scheme := c.scheme()
		if !isEtcd {
			args = append(args, "etcd")
		}
		if c.options.TLS {
			for _, p := range []string{"--", "--peer-"} {
				args = append(args, p+"cert-file", cert, p+"key-file", key, p+"trusted-ca-file", ca, p+"client-cert-auth")
			}
		}
		args = append(args, "--name", fmt.Sprint("n", i), "--initial-cluster", c.initialCluster(),
			"--listen-client-urls", scheme+c.Endpoint(i), "--advertise-client-urls", scheme+c.Endpoint(i),
			"--listen-peer-urls", scheme+c.peer(i), "--initial-advertise-peer-urls", scheme+c.advertised[i],
			"--quota-backend-bytes", fmt.Sprint(cmp.Or(c.options.Quota, 8<<30)), "--log-level", "error")
	} else {
		var members []string
		for j := range Size {
			members = append(members, fmt.Sprintf("%d=%s/%s", j+1, c.advertised[j], c.Endpoint(j)))
		}
		args = append(args, "run", "--id", fmt.Sprint(i+1), "--cluster", strings.Join(members, ","),
			"--listen-client", c.Endpoint(i), "--listen-peer", c.peer(i))
		if c.options.TLS {
			args = append(args, "--tls-cert", cert, "--tls-key", key, "--tls-ca", ca, "--tls-required", "--tls-client-cert")
		}
	}
	args = slices.Concat(c.options.Wrapper, c.limiter(i), args, c.options.Flags, flags, []string{"--data-dir", c.DataDir(i)})
	c.Nodes[i] = c.launch(i, exec.Command(args[0], args[1:]...))
}

// launch starts cmd with the log of node i.
func (c *Cluster) launch(i int, cmd *exec.Cmd) *exec.Cmd {
	log := must.Get(os.OpenFile(c.DataDir(i)+".log", os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600))
	defer log.Close()
	cmd.Stderr = log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must.Do(cmd.Start())
	return cmd
}

// Client returns a new client of some nodes, with the certificate of root.
func (c *Cluster) Client(nodes ...int) *clientv3.Client { return c.ClientAs("root", nodes...) }

// ClientAs is like Client, with the certificate of one of Users.
func (c *Cluster) ClientAs(user string, nodes ...int) *clientv3.Client {
	return must.Get(clientv3.New(c.Config(user, nodes...)))
}

// Config returns the configuration that ClientAs uses.
func (c *Cluster) Config(user string, nodes ...int) clientv3.Config {
	config := clientv3.Config{Logger: zap.NewNop()}
	for _, i := range nodes {
		config.Endpoints = append(config.Endpoints, c.Endpoint(i))
	}
	if c.options.TLS {
		config.TLS = c.clientTLS(user)
	}
	return config
}

// WaitReady returns once node i serves a linearizable read, and has applied its revision. A node that is behind forwards that read.
func (c *Cluster) WaitReady(i int) {
	for end := time.Now().Add(2 * time.Minute); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		conn, err := net.Dial("tcp", c.Endpoint(i))
		if err != nil {
			continue
		}
		conn.Close()
		client := c.Client(i)
		ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
		isReady := isCurrent(ctx, client)
		cancel()
		client.Close()
		if isReady {
			return
		}
	}
	panic("node is not ready: see " + c.DataDir(i) + ".log")
}

func isCurrent(ctx context.Context, client *clientv3.Client) bool {
	latest, err := client.Get(ctx, "ready")
	if err != nil {
		return false
	}
	local, err := client.Get(ctx, "ready", clientv3.WithSerializable())
	return err == nil && local.Header.Revision >= latest.Header.Revision
}

// Stop stops all nodes cleanly, once they have caught up.
func (c *Cluster) Stop() {
	for i := range Size {
		c.WaitReady(i)
	}
	for _, node := range c.Nodes {
		must.Do(node.Process.Signal(syscall.SIGTERM))
	}
	for _, node := range c.Nodes {
		_ = node.Wait()
	}
}

// Restore replaces the directories of the stopped nodes with a snapshot.
func (c *Cluster) Restore(etcdutl, snapshot string) {
	for i := range Size {
		must.Do(os.RemoveAll(c.DataDir(i)))
		must.Do(exec.Command(etcdutl, "snapshot", "restore", snapshot, "--data-dir", c.DataDir(i), "--name", fmt.Sprint("n", i),
			"--initial-cluster", c.initialCluster(), "--initial-advertise-peer-urls", c.scheme()+c.advertised[i]).Run())
	}
}

// StartAll starts program on the directories of the stopped nodes, and returns the time until all of them serve.
func (c *Cluster) StartAll(program string) time.Duration {
	syscall.Sync()
	c.program = program
	began := time.Now()
	for i := range Size {
		c.Start(i)
	}
	for i := range Size {
		c.WaitReady(i)
	}
	return time.Since(began)
}

// Kill sends SIGKILL to node i and waits for it to exit.
func (c *Cluster) Kill(i int) {
	_ = c.Nodes[i].Process.Kill()
	_ = c.Nodes[i].Wait()
}

// Close kills all nodes and removes the temporary directory.
func (c *Cluster) Close() {
	for i := range Size {
		c.Kill(i)
	}
	for _, standby := range c.standbys {
		_ = standby.Process.Kill()
		_ = standby.Wait()
	}
	must.Do(RemoveLimits(c.dir))
	if c.options.Dir == "" {
		os.RemoveAll(c.dir)
	}
}
