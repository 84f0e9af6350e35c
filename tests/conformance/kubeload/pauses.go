package main

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"conformance/internal/cluster"
	"conformance/internal/must"
	"conformance/internal/results"
)

// rarePauses runs a light load after 2 GiB of unrelated files are written to the disk, and after they are deleted, as when a
// benchmark removes its previous cluster.
func rarePauses(program string, record results.Recorder) {
	c := cluster.New(program, port, cluster.Options{})
	defer c.Close()
	leases, client := newResource(leasePrefix, 1000, 500, text), c.Client(0, 1, 2)
	defer client.Close()
	unrelated, content := must.Get(os.MkdirTemp(c.Dir(), "unrelated")), []byte(noise(64<<20))
	for i := range 32 {
		must.Do(os.WriteFile(filepath.Join(unrelated, fmt.Sprint(i)), content, 0o600))
	}
	syscall.Sync()
	time.Sleep(5 * time.Second)
	load := startTraffic(c, client, 300, leases)
	defer load.finish()
	time.Sleep(15 * time.Second)
	load.pauses.Record(record, "after-writing")
	must.Do(os.RemoveAll(unrelated))
	time.Sleep(10 * time.Second)
	load.pauses.Record(record, "after-deletion")
}
