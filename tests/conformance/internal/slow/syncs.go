package slow

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"sync/atomic"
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

// A program that imports this package serves as its own wrapper and supervisor. The filter and the parent-death signal
// belong to a thread, so exec must be called by the main thread, on which Go runs init.
func init() {
	if len(os.Args) < 3 {
		return
	}
	switch os.Args[1] {
	case "filter-syncs":
		filterSyncs(os.Args[2], os.Args[3:])
	case "delay-syncs":
		delaySyncs(must.Get(time.ParseDuration(os.Args[2])))
	}
}

// Syncs returns a command that delays the syncs of the program that follows it. That program keeps the process id.
func Syncs(delay time.Duration) []string { return []string{os.Args[0], "filter-syncs", delay.String()} }

// SetSyncs changes the delay of a program that was started by Syncs.
func SetSyncs(pid int, delay time.Duration) {
	supervisor := must.Get(net.Dial("unixgram", supervisorAddress(pid)))
	defer supervisor.Close()
	must.Get(fmt.Fprint(supervisor, delay))
}

func supervisorAddress(pid int) string { return fmt.Sprint("@delay-syncs-", pid) }

func filterSyncs(delay string, command []string) {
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
	supervisor := exec.Command(os.Args[0], "delay-syncs", delay)
	supervisor.ExtraFiles = []*os.File{os.NewFile(listener, "seccomp")}
	supervisor.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must.Do(supervisor.Start())
	must.Do(syscall.Exec(must.Get(exec.LookPath(command[0])), command, os.Environ()))
}

func delaySyncs(initial time.Duration) {
	const listener = 3
	AllowSleepers()
	var delay atomic.Int64
	delay.Store(int64(initial))
	changes := must.Get(net.ListenPacket("unixgram", supervisorAddress(os.Getppid())))
	go func() {
		for text := make([]byte, 64); ; {
			length, _, err := changes.ReadFrom(text)
			must.Do(err)
			delay.Store(int64(must.Get(time.ParseDuration(string(text[:length])))))
		}
	}()
	for {
		var call notification
		// It fails only if the caller was interrupted or has ended, and so does the verdict.
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_RECV, uintptr(unsafe.Pointer(&call))); errno != 0 {
			continue
		}
		due := time.Now().Add(time.Duration(delay.Load()))
		go func() {
			SleepUntil(due)
			proceed := verdict{id: call.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
			_, _, _ = unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_SEND, uintptr(unsafe.Pointer(&proceed)))
		}()
	}
}
