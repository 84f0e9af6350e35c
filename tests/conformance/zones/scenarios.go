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

var writes, reads = load{300, (*run).write}, load{300, (*run).read}

func (r *run) idle() {
	time.Sleep(3 * time.Second)
	before := r.CPU()
	time.Sleep(*length)
	r.record("idle cpu-ms/s", (r.CPU()-before)*1e3/length.Seconds()/cluster.Size)
	r.record("idle rss-MB", r.Proc("status", "VmRSS")*1024/1e6)
}

func (runs round) steady() {
	for _, rate := range []float64{50, 300, 1500} {
		runs.measure("put", load{rate, (*run).write})
	}
	runs.measure("get", reads)
	runs.takeTurns("get-beside-puts", func(r *run, s *sample) {
		var writer sync.WaitGroup
		writer.Go(func() { writes.offer(r, &sample{}) })
		reads.offer(r, s)
		writer.Wait()
	})
}

// watch measures the time from the start of a put to its event at the same node.
func (runs round) watch() {
	var waiting sync.Map
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	type event struct {
		run *run
		key string
	}
	for _, r := range runs {
		for i, client := range r.clients {
			responses := client.Watch(ctx, fmt.Sprint("event/", i, "/"), clientv3.WithPrefix(), clientv3.WithCreatedNotify())
			<-responses
			go func() {
				for response := range responses {
					for _, change := range response.Events {
						arrived, _ := waiting.LoadAndDelete(event{r, string(change.Kv.Key)})
						close(arrived.(chan struct{}))
					}
				}
			}()
		}
	}
	runs.measure("watch", load{100, func(r *run, n int) error {
		key, arrived := fmt.Sprint("event/", n%cluster.Size, "/", n), make(chan struct{})
		waiting.Store(event{r, key}, arrived)
		if err := r.put(n, key, value(), requestTimeout); err != nil {
			return err
		}
		select {
		case <-arrived:
			return nil
		case <-time.After(requestTimeout):
			return context.DeadlineExceeded
		}
	}})
}

// neighbor measures small requests while another client lists 40 MB from the leader, without paging. The lists would
// outlast a turn, so each store runs alone.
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
	round{r}.takeTurns("put-beside-lists", writes.offer)
	round{r}.takeTurns("get-beside-lists", reads.offer)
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
