package cluster

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"conformance/internal/must"
)

// CPU returns the seconds of user and system time of all nodes.
func (c *Cluster) CPU() (seconds float64) {
	for _, n := range c.Nodes {
		f := strings.Fields(string(must.Get(os.ReadFile(fmt.Sprintf("/proc/%d/stat", n.Process.Pid)))))
		seconds += float64(must.Get(strconv.Atoi(f[13]))+must.Get(strconv.Atoi(f[14]))) / 100
	}
	return seconds
}

// Proc returns the mean over all nodes of a field of /proc/PID/file.
func (c *Cluster) Proc(file, field string) (mean float64) {
	for _, n := range c.Nodes {
		_, rest, _ := strings.Cut(string(must.Get(os.ReadFile(fmt.Sprintf("/proc/%d/%s", n.Process.Pid, file)))), "\n"+field+":")
		mean += must.Get(strconv.ParseFloat(strings.Fields(rest)[0], 64)) / Size
	}
	return mean
}

// DeviceBytes returns the bytes written so far to the device that holds the data, by any process.
// The write_bytes counter of a process is no substitute: it overstates kv-server's writes by half.
func (c *Cluster) DeviceBytes() float64 {
	syscall.Sync()
	device := must.Get(os.Stat(c.dir)).Sys().(*syscall.Stat_t).Dev
	stat := must.Get(os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(device), unix.Minor(device))))
	return 512 * must.Get(strconv.ParseFloat(strings.Fields(string(stat))[6], 64))
}

// Disk returns the mean allocated bytes per node.
func (c *Cluster) Disk() (mean float64) {
	_ = filepath.Walk(c.dir, func(_ string, info fs.FileInfo, err error) error {
		if err == nil {
			mean += float64(info.Sys().(*syscall.Stat_t).Blocks) * 512 / Size
		}
		return nil
	})
	return mean
}
