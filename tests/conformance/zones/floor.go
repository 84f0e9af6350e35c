package main

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"syscall"
	"time"

	"conformance/internal/must"
	"conformance/internal/results"
	"conformance/internal/slow"
)

// medianMillis times a step on an idle machine.
func medianMillis(step func()) float64 {
	var times []float64
	for range 101 {
		time.Sleep(10 * time.Millisecond)
		begin := time.Now()
		step()
		times = append(times, millis(time.Since(begin)))
	}
	return results.Median(times)
}

func millis(d time.Duration) float64 { return d.Seconds() * 1e3 }

func timeSyncs([]string) {
	file := must.Get(os.CreateTemp("", "sync"))
	defer os.Remove(file.Name())
	fmt.Printf("%.1f", medianMillis(func() { must.Get(file.WriteAt([]byte{0}, 0)); must.Do(syscall.Fdatasync(int(file.Fd()))) }))
}

// printFloor shows what the delays really cost. No write can beat their sum, and no read without a lease the round trip.
func printFloor() {
	echo := must.Get(net.Listen("tcp", "127.0.0.1:0"))
	go func() { conn := must.Get(echo.Accept()); _, _ = io.Copy(conn, conn) }()
	conn, ping := must.Get(net.Dial("tcp", network.Proxy(echo.Addr().String()).Addr().String())), []byte{0}
	trip := medianMillis(func() { must.Get(conn.Write(ping)); must.Get(conn.Read(ping)) })
	args := append(slow.Syncs(*syncDelay), os.Args[0], "time-syncs")
	fmt.Printf("floor: round trip %.1f ms, sync %s ms\n", trip, must.Get(exec.Command(args[0], args[1:]...).Output()))
}
