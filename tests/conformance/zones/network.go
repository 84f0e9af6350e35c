package main

import (
	"net"
	"runtime"
	"slices"
	"syscall"
	"time"

	"conformance/internal/must"
)

// allowSleepers gives Go's scheduler a processor for every goroutine in sleepUntil. A goroutine keeps its processor for up
// to 10 ms of a system call, so with one per core, two sleepers would delay all clients and proxies.
func allowSleepers() { runtime.GOMAXPROCS(runtime.NumCPU() + 16) }

// sleepUntil spends the last milliseconds in the kernel, because Go's timers are too coarse.
func sleepUntil(due time.Time) {
	time.Sleep(time.Until(due) - 3*time.Millisecond)
	for left := time.Until(due); left > 0; left = time.Until(due) {
		spec := syscall.NsecToTimespec(int64(left))
		_ = syscall.Nanosleep(&spec, nil) // A signal only ends it early.
	}
}

// relay copies one direction of a connection, and delays it by half a round trip.
func relay(from, to net.Conn) {
	type chunk struct {
		due  time.Time
		data []byte
	}
	inFlight := make(chan chunk, 1024)
	defer close(inFlight)
	go func() {
		defer to.Close()
		for c := range inFlight {
			sleepUntil(c.due)
			_, _ = to.Write(c.data) // The other direction notices a broken connection.
		}
	}()
	buffer := make([]byte, 256<<10)
	for {
		n, err := from.Read(buffer)
		if err != nil {
			return
		}
		inFlight <- chunk{time.Now().Add(*roundTrip / 2), slices.Clone(buffer[:n])}
	}
}

// slowProxy returns a listener whose connections lead to target, with the delay between two zones.
func slowProxy(target string) net.Listener {
	listener := must.Get(net.Listen("tcp", "127.0.0.1:0"))
	go func() {
		for in, err := listener.Accept(); err == nil; in, err = listener.Accept() {
			out, err := net.Dial("tcp", target)
			if err != nil {
				in.Close()
				continue
			}
			go relay(in, out)
			go relay(out, in)
		}
	}()
	return listener
}
