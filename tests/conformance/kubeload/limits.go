package main

import (
	"fmt"
	"path/filepath"

	"conformance/internal/results"
)

// limits lets two clusters take turns, of which one has 1,000 limits on prefixes. It needs kvctl beside the program, and skips etcd.
func limits(program string, record results.Recorder) {
	if filepath.Base(program) == "etcd" {
		return
	}
	free, limited := startAt(port, program, record), startAt(port+100, program, record)
	defer free.close()
	defer limited.close()
	// Each write falls under two limits.
	prefixes := []string{"/registry/"}
	for i := range 999 {
		prefixes = append(prefixes, fmt.Sprintf("%sns-%03d/", podPrefix, i))
	}
	for _, prefix := range prefixes {
		output, err := kvctl(program, limited.Cluster, 0, "limit", "set", "--prefix", prefix, "--size", "8GiB").CombinedOutput()
		expect(err == nil, string(output))
	}
	turn := func(r *run, row string) func() {
		pods := newPods(text)
		r.measure("", "", workers, *podCount, r.create(pods))
		return func() { r.measure(row, "ops/s cpu-us", workers, 6000, r.update(pods, workers)) }
	}
	alternate(10, []func(){turn(free, "no-limits-update"), turn(limited, "limits-update")}, func(take func()) { take() })
}
