package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"conformance/internal/must"
)

// limited wraps the command line of node i, so that it runs in a cgroup with the memory limit. The limit includes the page cache.
func (c *Cluster) limited(i int, command []string) []string {
	if c.options.MemoryLimit == 0 {
		return command
	}
	dir, file := c.cgroup(i)
	must.Do(os.MkdirAll(dir, 0o755))
	if err := os.WriteFile(dir+"/"+file, fmt.Append(nil, c.options.MemoryLimit), 0o644); err != nil {
		panic(fmt.Sprint("cannot limit memory; this needs a cgroup that may have children with the memory controller: ", err))
	}
	return append([]string{"sh", "-c", `echo $$ > "$0/cgroup.procs" && exec "$@"`, dir}, command...)
}

// cgroup returns the cgroup of node i, below that of this process, and the name of its limit.
func (c *Cluster) cgroup(i int) (dir, file string) {
	name := fmt.Sprintf("%s-n%d", filepath.Base(c.dir), i+1)
	for line := range strings.Lines(string(must.Get(os.ReadFile("/proc/self/cgroup")))) {
		switch fields := strings.SplitN(strings.TrimSpace(line), ":", 3); fields[1] {
		case "memory":
			return filepath.Join("/sys/fs/cgroup/memory", fields[2], name), "memory.limit_in_bytes"
		case "":
			dir, file = filepath.Join("/sys/fs/cgroup", fields[2], name), "memory.max"
		}
	}
	return dir, file
}
