package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"conformance/internal/cluster"
	"conformance/internal/must"
	"conformance/internal/results"
)

func value() string { return strings.Repeat("0123456789", *valueSize/10+1)[:*valueSize] }

func leaseKey(n int) string { return fmt.Sprint("lease/", n%1000) }

func (r *run) write(n int) error { return r.put(n, leaseKey(n), value(), requestTimeout) }

func (r *run) read(n int) error { return r.get(n, leaseKey(n)) }

func (r *run) idle() {
	time.Sleep(3 * time.Second)
	before := r.CPU()
	time.Sleep(*length)
	r.record("idle cpu-ms/s", (r.CPU()-before)*1e3/length.Seconds()/cluster.Size)
	r.record("idle rss-MB", r.Proc("status", "VmRSS")*1024/1e6)
}

func (r *run) steady() {
	for _, rate := range []float64{50, 300, 1500} {
		r.measure("put", rate, r.write)
	}
	r.measure("get", 300, r.read)
	var writer sync.WaitGroup
	writer.Go(func() { offer(300, r.write) })
	r.measureLatency("get-beside-puts", 300, r.read)
	writer.Wait()
}

// watch measures the time from the start of a put to its event at the same node.
func (r *run) watch() {
	var waiting sync.Map
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	for i, client := range r.clients {
		responses := client.Watch(ctx, fmt.Sprint("event/", i, "/"), clientv3.WithPrefix(), clientv3.WithCreatedNotify())
		<-responses
		go func() {
			for response := range responses {
				for _, event := range response.Events {
					arrived, _ := waiting.LoadAndDelete(string(event.Kv.Key))
					close(arrived.(chan struct{}))
				}
			}
		}()
	}
	r.measure("watch", 100, func(n int) error {
		key, arrived := fmt.Sprint("event/", n%cluster.Size, "/", n), make(chan struct{})
		waiting.Store(key, arrived)
		if err := r.put(n, key, value(), requestTimeout); err != nil {
			return err
		}
		select {
		case <-arrived:
			return nil
		case <-time.After(requestTimeout):
			return context.DeadlineExceeded
		}
	})
}

// neighbor measures small requests while another client lists 40 MB from the leader, without paging.
func (r *run) neighbor() {
	var writers sync.WaitGroup
	for writer := range 50 {
		writers.Go(func() {
			for n := range 200 {
				must.Do(r.put(n, fmt.Sprint("pods/", writer, "/", n), fmt.Sprintf("%x", rand.Perm(1200))[:4000], time.Minute))
			}
		})
	}
	writers.Wait()
	// The low priority stands for a client on another machine.
	lister := exec.Command("nice", "-n", "19", os.Args[0], "list-forever", r.Endpoint(r.leader()))
	lister.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must.Do(lister.Start())
	r.measureLatency("put-beside-lists", 300, r.write)
	r.measureLatency("get-beside-lists", 300, r.read)
	must.Do(lister.Process.Kill())
	_ = lister.Wait()
	time.Sleep(2 * time.Second)
}

func listForever(endpoints []string) {
	client := must.Get(clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()}))
	var listers sync.WaitGroup
	for range 12 {
		listers.Go(func() {
			for {
				_, _ = client.Get(context.Background(), "pods/", clientv3.WithPrefix())
			}
		})
	}
	listers.Wait()
}

// freeze measures how long writes pause after the leader is stopped with its connections open.
func (r *run) freeze() {
	var pauses []float64
	for range 5 {
		leader := r.leader()
		must.Do(r.Nodes[leader].Process.Signal(syscall.SIGSTOP))
		begin := time.Now()
		for r.put(leader+1, "after", "freeze", 50*time.Millisecond+4**roundTrip) != nil && time.Since(begin) < 2*requestTimeout {
		}
		pauses = append(pauses, millis(time.Since(begin)))
		must.Do(r.Nodes[leader].Process.Signal(syscall.SIGCONT))
		time.Sleep(2 * time.Second)
	}
	r.record("frozen-leader p50-ms", results.Median(pauses))
}
