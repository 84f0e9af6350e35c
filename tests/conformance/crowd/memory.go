package main

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"conformance/internal/cluster"
	"conformance/internal/must"
)

// memory loads two million keys of 100 bytes, and records the memory of each job that passes over all of them. A node's rows
// include its caches, so they level off only once those are full. Most jobs need kvctl beside the server, and etcd is skipped.
func (t *trial) memory() {
	server := t.Nodes[0].Path
	if filepath.Base(server) == "etcd" {
		return
	}
	m := memoryTrial{t, server, must.Get(os.MkdirTemp("", "memory")), scaled(2_000_000) / 100 * 100}
	defer os.RemoveAll(m.files)
	each(m.total/100, 20, func(batch int) {
		var puts []etcd.Op
		for i := range 100 {
			puts = append(puts, etcd.OpPut(fmt.Sprintf("meta/%08d/state", batch*100+i), strings.Repeat(rand.Text()[:25], 4)))
		}
		must.Get(t.clients[batch%cluster.Size].Txn(ctx).Then(puts...).Commit())
	})
	m.reads()
	m.maintenance()
	m.imports()
	m.swaps()
}

type memoryTrial struct {
	*trial
	server, files string
	total         int
}

func (m memoryTrial) reads() {
	m.node("etcd-snapshot", func(client *etcd.Client) {
		file := must.Get(os.Create(m.files + "/db"))
		must.Get(io.Copy(file, must.Get(client.SnapshotWithVersion(ctx)).Snapshot))
		must.Do(file.Close())
	})
	m.node("whole-range", func(client *etcd.Client) { mayBeRefused(client.Get(ctx, "meta/", etcd.WithPrefix())) })
	m.node("transaction-ranges", func(client *etcd.Client) {
		each(2, 2, func(int) {
			mayBeRefused(client.Txn(ctx).Then(etcd.OpGet("meta/", etcd.WithPrefix(), etcd.WithKeysOnly())).Commit())
		})
	})
	m.node("sorted-ranges", func(client *etcd.Client) {
		each(4, 4, func(int) {
			must.Get(client.Get(ctx, "meta/", etcd.WithPrefix(), etcd.WithLimit(500), etcd.WithSort(etcd.SortByValue, etcd.SortDescend)))
		})
	})
	m.node("hashes", func(client *etcd.Client) {
		each(4, 4, func(int) { must.Get(client.HashKV(ctx, m.Endpoint(0), 0)) })
	})
	m.kvctl("snapshot-save", "snapshot", "save", m.files+"/snapshot")
	m.kvctl("export", "export")
	m.kvctl("du", "du", "meta/")
}

func mayBeRefused[T any](_ T, err error) {
	if status.Code(err) != codes.ResourceExhausted {
		must.Do(err)
	}
}

func (m memoryTrial) maintenance() {
	// Every table gets some garbage.
	each(m.total/1000, 20, func(i int) { must.Get(m.clients[1].Put(ctx, fmt.Sprintf("meta/%08d/state", i*1000), "x")) })
	m.node("defragment", func(client *etcd.Client) {
		must.Get(client.Compact(ctx, must.Get(client.Get(ctx, "meta/")).Header.Revision))
		must.Get(client.Defragment(ctx, m.Endpoint(0)))
	})

	m.Stop()
	size := func(path string) int64 { return must.Get(os.Stat(path)).Size() }
	tables := must.Get(filepath.Glob(m.DataDir(0) + "/store/sst/*.sst"))
	must.Do(os.Truncate(slices.MaxFunc(tables, func(a, b string) int { return cmp.Compare(size(a), size(b)) }), 0))
	m.StartAll(m.server)
	await("the repair", 10*time.Minute, func() bool {
		return strings.Contains(m.Log(0), "have been repaired")
	})
	m.record("repair peak-rss-MB", m.ProcOf(0, "status", "VmHWM")/1024)
	m.expectAll()
}

func (m memoryTrial) imports() {
	intoNewCluster := func(name string, args ...string) {
		m.Cluster.Close()
		m.Cluster = cluster.New(m.server, 21200, cluster.Options{AsEtcd: true})
		m.kvctl(name, args...)
		m.expectAll()
	}
	intoNewCluster("import", "import", m.files+"/export")
	intoNewCluster("snapshot-restore", "snapshot", "restore", m.files+"/snapshot")
	intoNewCluster("etcd-import", "import", "--from-etcd-snapshot", m.files+"/db")
}

// swaps turns the nodes' directories into etcd's, and starts the nodes on those.
func (m memoryTrial) swaps() {
	m.Stop()
	for i := range cluster.Size {
		m.command("migrate-back", m.server, "migrate", "back", "--data-dir", m.DataDir(i))
	}
	m.StartAll(m.server)
	m.record("swap peak-rss-MB", m.Proc("status", "VmHWM")/1024)
	m.expectAll()
}

func (m memoryTrial) expectAll() {
	if found := must.Get(m.Client(0).Get(ctx, "meta/", etcd.WithPrefix(), etcd.WithCountOnly())).Count; int(found) != m.total {
		panic(fmt.Sprint("counted ", found, " of ", m.total, " keys"))
	}
}

// node records how far job raises the resident memory of node 0. The node restarts first, or the job would reuse freed memory.
func (m memoryTrial) node(name string, job func(*etcd.Client)) {
	m.Stop()
	m.StartAll(m.server)
	before, begin := m.ProcOf(0, "status", "VmRSS"), time.Now()
	job(m.Client(0))
	m.record(name+" s", time.Since(begin).Seconds())
	m.record(name+" node-growth-MB", (m.ProcOf(0, "status", "VmHWM")-before)/1024)
}

func (m memoryTrial) kvctl(name string, args ...string) {
	m.node(name, func(*etcd.Client) {
		m.command(name, filepath.Dir(m.server)+"/kvctl", append([]string{"--endpoints", m.AdminSocket(0)}, args...)...)
	})
}

// command runs a program with its output in the file name, and records its peak memory. That is polled, because the figure of
// wait4 includes the memory of the parent.
func (m memoryTrial) command(name, program string, args ...string) {
	var stderr bytes.Buffer
	stdout := must.Get(os.Create(m.files + "/" + name))
	defer stdout.Close()
	cmd := exec.Command(program, args...)
	cmd.Stdout, cmd.Stderr = stdout, &stderr
	must.Do(cmd.Start())
	var peak float64
	for ; ; time.Sleep(10 * time.Millisecond) {
		_, rest, isRunning := strings.Cut(string(must.Get(os.ReadFile(fmt.Sprintf("/proc/%d/status", cmd.Process.Pid)))), "VmHWM:")
		if !isRunning {
			break
		}
		must.Get(fmt.Sscan(rest, &peak))
	}
	if err := cmd.Wait(); err != nil {
		panic(fmt.Sprint(name, ": ", err, "\n", &stderr))
	}
	m.record(name+" command-peak-MB", peak/1024)
}
