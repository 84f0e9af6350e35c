package cluster

import (
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"conformance/internal/must"
)

// Pids returns the process ids of all nodes, separated by commas.
func (c *Cluster) Pids() string {
	var pids []string
	for _, n := range c.Nodes {
		pids = append(pids, strconv.Itoa(n.Process.Pid))
	}
	return strings.Join(pids, ",")
}

func (c *Cluster) proc(i int, file string) string {
	return fmt.Sprintf("/proc/%d/%s", c.Nodes[i].Process.Pid, file)
}

// CPU returns the seconds of user and system time of all nodes.
func (c *Cluster) CPU() (seconds float64) {
	for i := range Size {
		seconds += c.CPUOf(i)
	}
	return seconds
}

// CPUOf is like CPU, for node i.
func (c *Cluster) CPUOf(i int) float64 {
	var spent unix.Timespec
	// The clock id that clock_getcpuclockid(3) returns. /proc counts only in steps of 10 ms.
	must.Do(unix.ClockGettime(int32(^c.Nodes[i].Process.Pid<<3|2), &spent))
	return float64(spent.Nano()) / 1e9
}

// Threads returns the CPU seconds of each node by the name of the thread, without a trailing number.
func (c *Cluster) Threads() (nodes [Size]map[string]float64) {
	for i := range nodes {
		nodes[i] = map[string]float64{}
		for _, task := range must.Get(filepath.Glob(c.proc(i, "task/*"))) {
			// The thread may have ended.
			name, _ := os.ReadFile(task + "/comm")
			if stat, err := os.ReadFile(task + "/schedstat"); err == nil {
				nodes[i][strings.TrimRight(string(name), "-0123456789\n")] += must.Get(strconv.ParseFloat(strings.Fields(string(stat))[0], 64)) / 1e9
			}
		}
	}
	return nodes
}

// ProcOf returns a field of /proc/PID/file of node i.
func (c *Cluster) ProcOf(i int, file, field string) float64 {
	_, rest, _ := strings.Cut(string(must.Get(os.ReadFile(c.proc(i, file)))), "\n"+field+":")
	return must.Get(strconv.ParseFloat(strings.Fields(rest)[0], 64))
}

// Proc returns the mean of ProcOf over all nodes.
func (c *Cluster) Proc(file, field string) (mean float64) {
	for i := range Size {
		mean += c.ProcOf(i, file, field) / Size
	}
	return mean
}

// Gauge returns the mean of a metric without labels over all nodes, if they have it.
func (c *Cluster) Gauge(name string) (mean float64, ok bool) {
	transport := &http.Transport{DisableKeepAlives: true}
	if c.options.TLS {
		transport.TLSClientConfig = c.clientTLS("root")
	}
	for i := range Size {
		response := must.Get((&http.Client{Transport: transport}).Get(c.URL(i) + "/metrics"))
		_, rest, found := strings.Cut(string(must.Get(io.ReadAll(response.Body))), "\n"+name+" ")
		response.Body.Close()
		if !found {
			return 0, false
		}
		mean += must.Get(strconv.ParseFloat(strings.Fields(rest)[0], 64)) / Size
	}
	return mean, true
}

// Descriptors returns the number of open files and sockets of node i.
func (c *Cluster) Descriptors(i int) float64 {
	return float64(len(must.Get(os.ReadDir(c.proc(i, "fd")))))
}

// DeviceBytes returns the bytes written so far to the device that holds the data, by any process.
// The write_bytes counter of a process is no substitute: it overstates kv-server's writes by half.
func (c *Cluster) DeviceBytes() float64 {
	syscall.Sync()
	device := must.Get(os.Stat(c.dir)).Sys().(*syscall.Stat_t).Dev
	stat := must.Get(os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(device), unix.Minor(device))))
	return 512 * must.Get(strconv.ParseFloat(strings.Fields(string(stat))[6], 64))
}

// Disk returns the mean allocated bytes per node. A file counts once, even while a snapshot links to it.
func (c *Cluster) Disk() (mean float64) {
	seen := map[uint64]bool{}
	_ = filepath.Walk(c.dir, func(_ string, info fs.FileInfo, err error) error {
		if err != nil {
			return nil
		}
		if stat := info.Sys().(*syscall.Stat_t); !seen[stat.Ino] {
			seen[stat.Ino] = true
			mean += float64(stat.Blocks) * 512 / Size
		}
		return nil
	})
	return mean
}
