// Package slow gives local processes the network and the disks of a real deployment.
package slow

import (
	"runtime"
	"syscall"
	"time"
)

// AllowSleepers gives Go's scheduler a processor for every goroutine in SleepUntil. A goroutine keeps its processor for up
// to 10 ms of a system call, so with one per core, two sleepers would delay all clients and proxies.
func AllowSleepers() { runtime.GOMAXPROCS(runtime.NumCPU() + 16) }

// SleepUntil spends the last milliseconds in the kernel, because Go's timers are too coarse.
func SleepUntil(due time.Time) {
	time.Sleep(time.Until(due) - 3*time.Millisecond)
	for left := time.Until(due); left > 0; left = time.Until(due) {
		spec := syscall.NsecToTimespec(int64(left))
		_ = syscall.Nanosleep(&spec, nil) // A signal only ends it early.
	}
}
