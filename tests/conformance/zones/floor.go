package main

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"time"

	"conformance/internal/must"
	"conformance/internal/results"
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

// printFloor shows what the delays really cost. No write can beat their sum, and no read without a lease the round trip.
func printFloor() {
	echo := must.Get(net.Listen("tcp", "127.0.0.1:0"))
	go func() { conn := must.Get(echo.Accept()); _, _ = io.Copy(conn, conn) }()
	conn, ping := must.Get(net.Dial("tcp", slowProxy(echo.Addr().String()).Addr().String())), []byte{0}
	trip := medianMillis(func() { must.Get(conn.Write(ping)); must.Get(conn.Read(ping)) })
	args := append(slowSyncs(), os.Args[0], "time-syncs")
	fmt.Printf("floor: round trip %.1f ms, sync %s ms\n", trip, must.Get(exec.Command(args[0], args[1:]...).Output()))
}
