// Command robust drives a cluster with the traffic generators of etcd's robustness library while nodes are
// killed and frozen, then validates the history with the library's model.
//
//	robust PROGRAM kubernetes|leases none|kill|freeze [tamper]
//
// The library reads the persisted requests from etcd's WAL. Here they are rebuilt from the watch events of all nodes.
// "tamper" drops one event of one watcher and must fail. Exit code 3 means that the checker timed out.
// If the variable HTML names a file, the history is visualized there.
package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
	"golang.org/x/time/rate"

	"conformance/internal/cluster"
	"conformance/internal/must"
)

// streamRanges reads all keys with RangeStream until done is closed, and returns the number of successful calls.
// The library's Kubernetes traffic has no such calls, and its model ignores failed reads, so a server without the
// method would pass unnoticed.
func streamRanges(reader *client.RecordingClient, done <-chan struct{}) (succeeded int) {
	for pace := time.Tick(50 * time.Millisecond); ; {
		select {
		case <-done:
			return succeeded
		case <-pace:
		}
		ctx, cancel := context.WithTimeout(context.Background(), traffic.RequestTimeout)
		if _, err := reader.RangeStream(ctx, "/", "z", 0, rand.Int64N(4), rand.N(4) == 0); err == nil {
			succeeded++
		}
		cancel()
	}
}

// record runs the traffic and the faults. It returns the history of each client, and the result of streamRanges.
func record(program string, load traffic.Traffic, fault string) (histories []report.ClientReport, streams int) {
	c := cluster.New(program, 25200, cluster.Options{})
	defer c.Close()
	ctx, quiet := context.Background(), zap.NewNop()
	endpoints := []string{c.Endpoint(0), c.Endpoint(1), c.Endpoint(2)}
	ids, epoch := identity.NewIDProvider(), time.Now()
	users, observers := client.NewSet(ids, epoch), client.NewSet(ids, epoch)
	must.Do(traffic.CheckEmptyDatabaseAtStart(ctx, quiet, endpoints, users))
	last, observed, done := make(chan int64, 1), make(chan error), make(chan struct{})
	go func() {
		observed <- client.CollectClusterWatchEvents(ctx, client.CollectClusterWatchEventsParam{Lg: quiet, Endpoints: endpoints, MaxRevisionChan: last, ClientSet: observers})
	}()
	var running sync.WaitGroup
	pace, keys, objects := rate.NewLimiter(400, 50), traffic.NewKeyStore(10, "key"), traffic.NewKubernetesStorage()
	must.Do(traffic.SimulateKeyValueTraffic(ctx, &running, &traffic.KeyValue{MemberClientCount: 3, ClusterClientCount: 2}, endpoints, users, load,
		traffic.RunTrafficLoopParam{QPSLimiter: pace, IDs: ids, LeaseIDStorage: identity.NewLeaseIDStorage(), NonUniqueRequestConcurrencyLimiter: traffic.NewConcurrencyLimiter(2), KeyStore: keys, Storage: objects, Finish: done}))
	must.Do(traffic.SimulateWatchTraffic(ctx, &running, &traffic.WatchDefault, endpoints, users, load,
		traffic.RunWatchLoopParam{Config: traffic.WatchDefault, QPSLimiter: pace, KeyStore: keys, Storage: objects, Finish: done, Logger: quiet}))
	must.Do(traffic.SimulateCompactionTraffic(ctx, &running, &traffic.CompactionDefault, endpoints, users, load, traffic.RunCompactLoopParam{Period: traffic.CompactionDefault.Period, Finish: done}))
	running.Go(func() { streams = streamRanges(must.Get(users.NewClient(endpoints)), done) })
	for _, node := range rand.Perm(cluster.Size)[:2] {
		time.Sleep(2 * time.Second)
		switch fault {
		case "kill":
			c.Kill(node)
			c.Start(node)
		case "freeze":
			_ = c.Nodes[node].Process.Signal(syscall.SIGSTOP)
			time.Sleep(800 * time.Millisecond)
			_ = c.Nodes[node].Process.Signal(syscall.SIGCONT)
		}
	}
	time.Sleep(3 * time.Second)
	close(done)
	running.Wait()
	must.Get(must.Get(users.NewClient(endpoints)).Put(ctx, "end", "1"))
	histories = users.Reports()
	last <- report.OperationsMaxRevision(histories)
	must.Do(<-observed)
	return slices.Concat(histories, observers.Reports()), streams
}

// rebuild returns one transaction per revision, and how many revisions no watcher saw.
func rebuild(histories []report.ClientReport) (log []model.EtcdRequest, unseen int) {
	changes := map[int64][]model.EtcdOperation{}
	for _, h := range histories {
		for _, watch := range h.Watch {
			own := map[int64][]model.EtcdOperation{}
			for _, reply := range watch.Responses {
				for _, e := range reply.Events {
					own[e.Revision] = append(own[e.Revision], model.EtcdOperation{Type: e.Type, Put: model.PutOptions{Key: e.Key, Value: e.Value}, Delete: model.DeleteOptions{Key: e.Key}})
				}
			}
			for revision, ops := range own {
				if len(ops) > len(changes[revision]) {
					changes[revision] = ops
				}
			}
		}
	}
	for revision := int64(2); len(log)-unseen < len(changes); revision++ {
		if changes[revision] == nil {
			unseen++
		}
		log = append(log, model.EtcdRequest{Type: model.Txn, Txn: &model.TxnRequest{OperationsOnSuccess: changes[revision]}})
	}
	return log, unseen
}

// explain prints the operations around the end of the longest legal order; those outside it are marked.
func explain(histories []report.ClientReport, result validate.LinearizationResult) {
	longest := slices.MaxFunc(result.Info.PartialLinearizationsOperations()[0], func(a, b []porcupine.Operation) int { return len(a) - len(b) })
	placed, end := map[int64]bool{}, int64(0)
	for _, op := range longest {
		placed[op.Call], end = true, max(end, op.Call)
	}
	var all []porcupine.Operation
	for _, h := range histories {
		all = append(all, h.KeyValue...)
	}
	slices.SortFunc(all, func(a, b porcupine.Operation) int { return int(a.Call - b.Call) })
	at := slices.IndexFunc(all, func(op porcupine.Operation) bool { return op.Call == end })
	for i, op := range all[:min(len(all), at+5)] {
		request := op.Input.(model.EtcdRequest)
		if i > at-25 || op.Output.(model.MaybeEtcdResponse).Error != "" && !request.IsRead() {
			fmt.Printf("placed=%-5v client %2d %8.2f..%8.2f ms %.200s\n", placed[op.Call], op.ClientId, float64(op.Call)/1e6, float64(op.Return)/1e6, result.Model.DescribeOperation(op.Input, op.Output))
		}
	}
}

func main() {
	loads := map[string]traffic.Traffic{"kubernetes": traffic.Kubernetes, "leases": traffic.EtcdPutDeleteLease}
	if len(os.Args) < 4 || loads[os.Args[2]] == nil || !slices.Contains([]string{"none", "kill", "freeze"}, os.Args[3]) {
		fmt.Fprintln(os.Stderr, "usage: robust PROGRAM kubernetes|leases none|kill|freeze [tamper]")
		os.Exit(2)
	}
	load := loads[os.Args[2]]
	histories, streams := record(os.Args[1], load, os.Args[3])
	if streams == 0 {
		fmt.Println("no RangeStream call succeeded")
		os.Exit(1)
	}
	logger := must.Get(zap.NewDevelopment(zap.IncreaseLevel(zap.ErrorLevel), zap.AddStacktrace(zap.FatalLevel)))
	config := validate.Config{ExpectRevisionUnique: load.ExpectUniqueRevision()}
	order := validate.ValidateAndReturnVisualize(logger, config, histories, nil, 40*time.Second)
	if page := os.Getenv("HTML"); page != "" {
		must.Do(order.Linearization.Visualize(logger, page))
	}
	if order.Linearization.Status == validate.Failure {
		explain(histories, order.Linearization)
	}
	log, unseen := rebuild(histories)
	operations := 0
	for i := range histories {
		operations += len(histories[i].KeyValue)
		if i > 0 {
			histories[i].KeyValue = nil
		}
	}
	if len(os.Args) > 4 {
		replies := histories[len(histories)-1].Watch[0].Responses
		replies[slices.IndexFunc(replies, func(r model.WatchResponse) bool { return len(r.Events) > 0 })].Events = nil
	}
	watch := validate.ValidateAndReturnVisualize(logger, config, histories, log, time.Minute).Watch
	fmt.Printf("%d operations (at least %d by RangeStream), %d revisions (%d unseen): linearizable %v %v, watches %v\n",
		operations, streams, len(log), unseen, order.Assumptions.Message, order.Linearization.Result, watch)
	if order.Linearization.Status == validate.Timeout && watch.Status == validate.Success {
		os.Exit(3)
	}
	if order.Linearization.Status != validate.Success || watch.Status != validate.Success {
		os.Exit(1)
	}
}
