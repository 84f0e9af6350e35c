package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"conformance/internal/must"
)

// limiter returns a command that runs node i in cgroups with its limits. The memory limit includes the page cache.
func (c *Cluster) limiter(i int) (command []string) {
	limit := func(controller, fileV1, file string, value int64) {
		if value == 0 {
			return
		}
		dir, isV1 := cgroup(controller, c.dir, i)
		if isV1 {
			file = fileV1
		}
		if err := errors.Join(os.MkdirAll(dir, 0o755), os.WriteFile(dir+"/"+file, fmt.Append(nil, value), 0o644)); err != nil {
			panic(fmt.Sprintf("a limit needs a cgroup that may have children with the %s controller: %v", controller, err))
		}
		command = append(command, "sh", "-c", `echo $$ > "$0/cgroup.procs" && exec "$@"`, dir)
	}
	const defaultPeriodMicros = 100_000
	limit("memory", "memory.limit_in_bytes", "memory.max", c.options.MemoryLimit)
	limit("cpu", "cpu.cfs_quota_us", "cpu.max", int64(c.options.CPULimit*defaultPeriodMicros))
	return command
}

// RemoveLimits removes the cgroups of the cluster in clusterDir. It fails while a node is running.
func RemoveLimits(clusterDir string) (err error) {
	for i := range Size {
		for _, controller := range []string{"memory", "cpu"} {
			dir, _ := cgroup(controller, clusterDir, i)
			if _, missing := os.Stat(dir); missing == nil {
				err = errors.Join(err, os.Remove(dir))
			}
		}
	}
	return err
}

// cgroup returns the cgroup of node i, below that of this process.
func cgroup(controller, clusterDir string, i int) (dir string, isV1 bool) {
	name := fmt.Sprintf("%s-n%d", filepath.Base(clusterDir), i+1)
	for line := range strings.Lines(string(must.Get(os.ReadFile("/proc/self/cgroup")))) {
		switch fields := strings.SplitN(strings.TrimSpace(line), ":", 3); {
		case slices.Contains(strings.Split(fields[1], ","), controller):
			return filepath.Join("/sys/fs/cgroup", controller, fields[2], name), true
		case fields[1] == "":
			dir = filepath.Join("/sys/fs/cgroup", fields[2], name)
		}
	}
	return dir, false
}
