package main

import (
	"cmp"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	etcd "go.etcd.io/etcd/client/v3"

	"conformance/internal/cluster"
	"conformance/internal/must"
	"conformance/internal/results"
)

const (
	// One key in largeShare has a large value, and the others have smallSize bytes.
	largeShare = 20
	smallSize  = 100
	// keySize is the approximate length of a key.
	keySize = 36
)

// A largeTrial is a cluster with much more data than fits in memory, under steady writes.
type largeTrial struct {
	*cluster.Cluster
	program      string
	small, large *resource
	// victim is the node that is replaced, restarted and damaged. It leads at first.
	victim int
	// client stays away from the victim, since requests in flight would fail with it.
	client *etcd.Client
	load   *traffic
	record results.Recorder
}

var capacitySteps = map[string]func(*largeTrial){
	"compact": (*largeTrial).compact, "replace": (*largeTrial).replace, "restart": (*largeTrial).restart,
	"repair": (*largeTrial).repair, "snapshot": (*largeTrial).snapshot, "backup": (*largeTrial).backup,
	"verify": (*largeTrial).verify, "restore": (*largeTrial).restore,
}

// capacity runs an operator's tasks on a large cluster. It needs kvctl beside the program, and skips etcd.
func capacity(program string, record results.Recorder) {
	if filepath.Base(program) == "etcd" {
		return
	}
	names := strings.Split(*steps, ",")
	for i, name := range names {
		expect(capacitySteps[name] != nil, fmt.Sprintf("-steps: there is no step %q", name))
		expect(name != "restore" || slices.Contains(names[:i], "backup"), "-steps: restore needs backup before it")
	}
	largeCount := *keyCount / largeShare
	largeSize := smallSize + max(0, int(*gigabytes*1e9)-*keyCount*(keySize+smallSize))/largeCount
	t := &largeTrial{
		Cluster: cluster.New(program, port, cluster.Options{TLS: true, AsEtcd: true, MemoryLimit: 1 << 30, Quota: 1 << 40,
			Dir: *keep, Flags: []string{"--log-level", "info"}}),
		program: program,
		small:   newResource(leasePrefix, *keyCount-largeCount, smallSize, noise),
		large:   newResource(podPrefix, largeCount, largeSize, noise),
		record:  func(row string, value float64) { record("capacity-"+row, value) },
	}
	defer t.Close()
	// In random order, compactions would make the small keys take several times as long.
	t.fill("small", t.small, t.small.sorted())
	t.fill("large", t.large, t.large.scattered())
	t.record("disk MB", t.Disk()/1e6)
	t.victim = t.Leader()
	t.client = t.Client((t.victim+1)%cluster.Size, (t.victim+2)%cluster.Size)
	defer t.client.Close()
	t.load = startTraffic(t.Cluster, t.client, 1000, append(slices.Repeat([]*resource{t.small}, largeShare-1), t.large)...)
	for _, name := range names {
		capacitySteps[name](t)
	}
	t.load.finish()
	expect(t.load.failed.Load() == 0, fmt.Sprint(t.load.failed.Load(), " writes failed"))
}

// fill writes the keys a tenth at a time, and skips the tenths that an earlier run has kept.
func (t *largeTrial) fill(name string, res *resource, order []uint32) {
	client := t.Client(t.Leader())
	defer client.Close()
	for tenth := range 10 {
		marker := fmt.Sprint("filled/", name, "/", len(res.revisions), "/", tenth)
		if must.Get(client.Get(ctx, marker)).Count != 0 {
			continue
		}
		from, to := len(res.revisions)*tenth/10, len(res.revisions)*(tenth+1)/10
		began, cpu := time.Now(), t.CPU()
		fillInBatches(client, res, order[from:to])
		must.Get(client.Put(ctx, marker, ""))
		row := fmt.Sprintf("fill-%s %d/10", name, tenth+1)
		t.record(row+" keys/s", float64(to-from)/time.Since(began).Seconds())
		t.record(row+" cpu-us", (t.CPU()-cpu)*1e6/float64(to-from))
	}
	t.recordMemory("fill-" + name)
}

// recordMemory records the highest peak of any node since its start.
func (t *largeTrial) recordMemory(name string) {
	peak := 0.0
	for i, node := range t.Nodes {
		if node.ProcessState == nil {
			peak = max(peak, t.ProcOf(i, "status", "VmHWM"))
		}
	}
	t.record(name+" peak-rss-MB", peak/1e3)
}

// measure records the duration of a task, and its effect on the writes.
func (t *largeTrial) measure(name string, task func()) {
	began, writes := time.Now(), t.load.writes.Load()
	task()
	t.record(name+" s", time.Since(began).Seconds())
	t.record(name+" writes/s", float64(t.load.writes.Load()-writes)/time.Since(began).Seconds())
	t.load.pauses.Record(t.record, name)
	t.recordMemory(name)
}

func (t *largeTrial) compact() {
	t.measure("compact", func() {
		for range 3 {
			compactAll(t.client)
			time.Sleep(15 * time.Second)
		}
	})
}

// replace measures the deletion of the old directory separately, since a real node does not share its disk with the others.
func (t *largeTrial) replace() {
	t.measure("remove", func() { t.Remove(t.victim) })
	t.measure("wipe", func() {
		must.Do(os.RemoveAll(t.DataDir(t.victim)))
		// A disk goes on discarding the blocks after the files are gone.
		time.Sleep(10 * time.Second)
	})
	t.measure("join", func() { t.Join(t.victim) })
}

func (t *largeTrial) restart() { t.measure("restart", func() { t.Restart(t.victim) }) }

// repair empties the largest file of the engine, which is a table, and then one of median size, which holds large values.
func (t *largeTrial) repair() {
	repairs := func() int { return strings.Count(t.Log(t.victim), "have been repaired") }
	lose := func(percentile int) {
		// A crash could leave obsolete files, whose loss needs no repair.
		t.Terminate(t.victim)
		dir, before := filepath.Join(t.DataDir(t.victim), "store", "sst"), repairs()
		var files []fs.FileInfo
		for _, entry := range must.Get(os.ReadDir(dir)) {
			files = append(files, must.Get(entry.Info()))
		}
		slices.SortFunc(files, func(a, b fs.FileInfo) int { return cmp.Compare(a.Size(), b.Size()) })
		must.Do(os.Truncate(filepath.Join(dir, files[(len(files)-1)*percentile/100].Name()), 0))
		t.Start(t.victim)
		for end := time.Now().Add(15 * time.Minute); repairs() == before; time.Sleep(200 * time.Millisecond) {
			expect(time.Now().Before(end), "the node has not repaired the file")
		}
		t.WaitReady(t.victim)
	}
	t.measure("repair-table", func() { lose(100) })
	t.measure("repair-values", func() { lose(50) })
}

// snapshot discards its output, which would need as much space as another node.
func (t *largeTrial) snapshot() {
	t.measure("snapshot", func() {
		began := time.Now()
		stream := must.Get(t.client.Snapshot(ctx))
		first := must.Get(io.CopyN(io.Discard, stream, 1))
		t.record("snapshot first-byte s", time.Since(began).Seconds())
		t.record("snapshot MB", float64(first+must.Get(io.Copy(io.Discard, stream)))/1e6)
	})
}

func (t *largeTrial) backupFile() string { return filepath.Join(t.Dir(), "backup.zst") }

// run runs kvctl against the victim.
func (t *largeTrial) run(args ...string) {
	command := kvctl(t.program, t.Cluster, t.victim, args...)
	command.Stderr = os.Stderr
	must.Do(command.Run())
}

func (t *largeTrial) backup() {
	// An earlier run may have kept one, and the disk need not have room for two.
	must.Do(os.RemoveAll(t.backupFile()))
	t.measure("backup", func() { t.run("snapshot", "save", t.backupFile()) })
}

// verify ends the writes. It reads all data of the victim, and compares the hashes of all nodes.
func (t *largeTrial) verify() {
	t.load.finish()
	began := time.Now()
	verify(t.Cluster, t.victim, t.small)
	verify(t.Cluster, t.victim, t.large)
	t.record("list s", time.Since(began).Seconds())
	began, hashes := time.Now(), make([]uint32, cluster.Size)
	parallel(cluster.Size, cluster.Size, func(_, i int) { hashes[i] = must.Get(t.client.HashKV(ctx, t.Endpoint(i), 0)).Hash })
	expect(slices.Min(hashes) == slices.Max(hashes), "the nodes differ")
	t.record("hash s", time.Since(began).Seconds())
	t.recordMemory("verify")
}

// restore ends the writes, and replaces the cluster with a new one that has the data of the step backup.
func (t *largeTrial) restore() {
	t.load.finish()
	began := time.Now()
	t.run("snapshot", "verify", t.backupFile())
	t.record("verify-backup s", time.Since(began).Seconds())
	for i := range cluster.Size {
		t.Kill(i)
		must.Do(os.RemoveAll(t.DataDir(i)))
	}
	t.StartAll(t.program)
	began = time.Now()
	t.run("snapshot", "restore", t.backupFile())
	t.record("restore s", time.Since(began).Seconds())
	t.recordMemory("restore")
	verify(t.Cluster, t.victim, t.small)
	verify(t.Cluster, t.victim, t.large)
}

// kvctl returns a command for the kvctl beside program, which uses the admin socket of a node.
func kvctl(program string, c *cluster.Cluster, node int, args ...string) *exec.Cmd {
	return exec.Command(filepath.Join(filepath.Dir(program), "kvctl"), append([]string{"--endpoints", c.AdminSocket(node)}, args...)...)
}
