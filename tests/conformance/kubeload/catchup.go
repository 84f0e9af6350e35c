package main

import (
	"fmt"
	"path/filepath"
	"time"

	"conformance/internal/cluster"
	"conformance/internal/results"
)

// catchUp times a continuous backup that is half a million changes behind, and then two million. It needs kvctl beside the
// program, and skips etcd.
func catchUp(program string, record results.Recorder) {
	if filepath.Base(program) == "etcd" {
		return
	}
	c := cluster.New(program, port, cluster.Options{})
	defer c.Close()
	client := c.Client(c.Leader())
	defer client.Close()
	backUp := func() float64 {
		began := time.Now()
		output, err := kvctl(program, c, 0, "backup", "run", filepath.Join(c.Dir(), "backup"), "--once").CombinedOutput()
		expect(err == nil, string(output))
		return time.Since(began).Seconds()
	}
	backUp()
	for _, changes := range []int{500_000, 2_000_000} {
		leases := newResource(leasePrefix, changes, smallSize, noise)
		fillInBatches(client, leases, leases.scattered())
		record(fmt.Sprint("catch-up-", changes, " s"), backUp())
	}
}
