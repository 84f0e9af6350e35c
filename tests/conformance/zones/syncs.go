package main

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"conformance/internal/must"
)

// A seccomp filter hands each sync to a supervisor, which lets it continue after the delay. strace can inject a delay
// too, but even with --seccomp-bpf it stops every system call of a thread until that thread's first sync. Those stops
// take a quarter to a third of either store's CPU time.

// notification and verdict are the kernel's seccomp_notif and seccomp_notif_resp.
type (
	notification struct {
		id uint64
		_  [72]byte
	}
	verdict struct {
		id    uint64
		_     [12]byte
		flags uint32
	}
)

// The filter and the parent-death signal belong to a thread, so the main thread must be the one that calls exec.
func init() {
	if slices.Contains(os.Args, "filter-syncs") {
		runtime.LockOSThread()
	}
}

// slowSyncs returns a command that delays the syncs of the program that follows it. That program keeps the process id.
func slowSyncs() []string { return []string{os.Args[0], "-fsync", syncDelay.String(), "filter-syncs"} }

func filterSyncs(command []string) {
	const load, equals, exit = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, unix.BPF_JMP | unix.BPF_JEQ, unix.BPF_RET
	filter := []unix.SockFilter{
		{Code: load},
		{Code: equals, K: unix.SYS_FSYNC, Jt: 2},
		{Code: equals, K: unix.SYS_FDATASYNC, Jt: 1},
		{Code: exit, K: unix.SECCOMP_RET_ALLOW},
		{Code: exit, K: unix.SECCOMP_RET_USER_NOTIF},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	must.Do(unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))
	// Go's preemption signals must not restart the delay.
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		panic(fmt.Sprint("delaying syncs needs seccomp notifications, as of Linux 5.19: ", errno))
	}
	supervisor := exec.Command(os.Args[0], "-fsync", syncDelay.String(), "delay-syncs")
	supervisor.ExtraFiles = []*os.File{os.NewFile(listener, "seccomp")}
	supervisor.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must.Do(supervisor.Start())
	must.Do(syscall.Exec(must.Get(exec.LookPath(command[0])), command, os.Environ()))
}

func delaySyncs([]string) {
	const listener = 3
	allowSleepers()
	for {
		var call notification
		// It fails only if the caller was interrupted or has ended, and so does the verdict.
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_RECV, uintptr(unsafe.Pointer(&call))); errno != 0 {
			continue
		}
		due := time.Now().Add(*syncDelay)
		go func() {
			sleepUntil(due)
			proceed := verdict{id: call.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
			_, _, _ = unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_SEND, uintptr(unsafe.Pointer(&proceed)))
		}()
	}
}

func timeSyncs([]string) {
	file := must.Get(os.CreateTemp("", "sync"))
	defer os.Remove(file.Name())
	fmt.Printf("%.1f", medianMillis(func() { must.Get(file.WriteAt([]byte{0}, 0)); must.Do(syscall.Fdatasync(int(file.Fd()))) }))
}
