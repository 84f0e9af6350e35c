// Cutover moves the clients of an HAProxy from etcd to kv-server with `kvctl import --cut-over`.
//
//	cutover [FLAGS] KV-SERVER ETCD
//
// kvctl must be next to kv-server. The ports are fixed, so run it in its own network namespace.
package main

import (
	"bufio"
	"flag"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"conformance/internal/cluster"
	"conformance/internal/must"
)

const proxy = "127.0.0.1:23790"

var (
	rate      = flag.Int("rate", 500, "writes per second")
	megabytes = flag.Int("megabytes", 20, "the size of etcd's data")
	maxPause  = flag.Duration("pause", 2*time.Second, "the longest acceptable pause of a writer")
	patroni   = flag.Bool("patroni", false, "also run Patroni with two PostgreSQL servers")
	inPlace   = flag.Bool("swap", false, "instead, swap etcd's binary under a running Patroni")
)

func main() {
	flag.Parse()
	if flag.NArg() != 2 || *rate < 1 {
		log.Fatal("usage: cutover [FLAGS] KV-SERVER ETCD, with a rate of at least 1")
	}
	log.SetFlags(log.Ltime | log.Lmicroseconds)
	time.AfterFunc(30*time.Minute, func() { log.Fatal("timed out") })
	dir := must.Get(os.MkdirTemp("", "cutover"))
	log.Print("logs are in ", dir)
	etcd := cluster.New(flag.Arg(1), 23800, cluster.Options{AsEtcd: true})
	if *inPlace {
		swap(dir, flag.Arg(0), etcd)
		etcd.Close()
		os.RemoveAll(dir)
		return
	}
	store := cluster.New(flag.Arg(0), 23900, cluster.Options{AsEtcd: true})
	fill(etcd.Client(0))

	kvctl := exec.Command(filepath.Join(filepath.Dir(flag.Arg(0)), "kvctl"), "--endpoints", endpoints(store),
		"import", "--from-etcd", endpoints(etcd), "--follow", "--cut-over", "wait")
	lines := bufio.NewScanner(must.Get(kvctl.StdoutPipe()))
	kvctl.Stderr = kvctl.Stdout
	must.Do(kvctl.Start())
	expect := func(text string) {
		for lines.Scan() {
			if log.Print("kvctl: ", lines.Text()); strings.Contains(lines.Text(), text) {
				return
			}
		}
		log.Fatal("kvctl has failed: ", kvctl.Wait())
	}
	expect("on standby")
	startProxy(dir, etcd, store)
	checkPatroni := func() {}
	if *patroni {
		checkPatroni = startPatroni(dir, proxy, 20)
	}
	load := startLoad()
	expect("ready to cut over")
	time.Sleep(leaseTTL)

	commanded := time.Now()
	must.Do(kvctl.Process.Signal(syscall.SIGUSR1))
	expect("cut over at revision")
	must.Do(kvctl.Wait())
	// Long enough for a lease to expire if its renewals do not arrive.
	time.Sleep(leaseTTL * 3 / 2)
	etcd.Close()
	load.check(store.Client(0), commanded)
	checkPatroni()
	store.Close()
	os.RemoveAll(dir)
}

func endpoints(c *cluster.Cluster) string {
	var all []string
	for i := range cluster.Size {
		all = append(all, c.Endpoint(i))
	}
	return strings.Join(all, ",")
}

// startProxy runs HAProxy with the settings of docs/etcd/live-migration.md.
func startProxy(dir string, etcd, store *cluster.Cluster) {
	config := `global
  maxconn 200
listen etcd
  bind ` + proxy + `
  mode tcp
  timeout connect 1s
  timeout client 1h
  timeout server 1h
  timeout check 2s
  tcp-request inspect-delay 500ms
  tcp-request content accept if { nbsrv(etcd) gt 0 } || WAIT_END
  option httpchk GET /health
  default-server check inter 100ms rise 1 fall 3 on-marked-down shutdown-sessions
`
	for i := range cluster.Size {
		config += fmt.Sprintf("  server old%d %s\n  server new%d %s\n", i, etcd.Endpoint(i), i, store.Endpoint(i))
	}
	start(dir+"/haproxy.cfg", config, "haproxy", "-db", "-f")
	waitFor("the first health checks", func() bool {
		return strings.Count(string(must.Get(os.ReadFile(dir+"/haproxy.cfg.log"))), "is DOWN") >= cluster.Size
	})
}

// start writes a configuration file, and runs a command with its path as the last argument.
func start(path, config string, command ...string) {
	must.Do(os.WriteFile(path, []byte(config), 0o600))
	cmd := exec.Command(command[0], append(command[1:], path)...)
	cmd.Stdout = must.Get(os.Create(path + ".log"))
	cmd.Stderr = cmd.Stdout
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must.Do(cmd.Start())
}

func waitFor(what string, condition func() bool) {
	for end := time.Now().Add(3 * time.Minute); !condition(); time.Sleep(200 * time.Millisecond) {
		if time.Now().After(end) {
			log.Fatal("timed out waiting for ", what)
		}
	}
}

func isOK(url string) bool {
	response, err := http.Get(url)
	if err != nil {
		return false
	}
	response.Body.Close()
	return response.StatusCode == http.StatusOK
}
