package main

import (
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"conformance/internal/cluster"
	"conformance/internal/must"
)

// The short loop makes it likely to run into the migration.
const patroniConfig = `scope: db
name: pg%[1]d
restapi: {listen: "127.0.0.1:2400%[1]d", connect_address: "127.0.0.1:2400%[1]d"}
etcd3: {hosts: "%[2]s", use_proxies: true}
bootstrap:
  dcs: {ttl: %[5]d, loop_wait: 1, retry_timeout: %[6]d}
  initdb: [no-sync, {locale: C}]
postgresql:
  listen: 127.0.0.1:2410%[1]d
  connect_address: 127.0.0.1:2410%[1]d
  data_dir: %[3]s/pg%[1]d
  pgpass: %[3]s/pgpass%[1]d
  bin_dir: %[4]s
  authentication: {superuser: {username: postgres}, replication: {username: replicator}}
  parameters: {unix_socket_directories: "%[3]s", fsync: "off", dynamic_shared_memory_type: mmap}
  pg_hba: [host all all 127.0.0.1/32 trust, host replication all 127.0.0.1/32 trust]
`

// swap replaces etcd's binary after several elections, while Patroni keeps running. From release 4.0.6 on, Patroni refuses a
// node whose term is below one that it has seen under the same cluster id.
func swap(dir, store string, etcd *cluster.Cluster) {
	client := etcd.Client(0)
	for i := 1; must.Get(client.Get(background, "term")).Header.RaftTerm < 10; i++ {
		next := etcd.Client(i % cluster.Size)
		id := must.Get(next.Get(background, "term")).Header.MemberId
		next.Close()
		for j := range cluster.Size {
			// Only the leader accepts this.
			member := etcd.Client(j)
			_, _ = member.MoveLeader(background, id)
			member.Close()
		}
	}
	// The timeout covers a restart of all members.
	checkPatroni := startPatroni(dir, endpoints(etcd), 60)
	before := must.Get(client.Put(background, "term", "")).Header
	etcd.Stop()
	log.Print("swapped in ", etcd.StartAll(store))
	checkPatroni()
	after := must.Get(client.Get(background, "term")).Header
	if after.ClusterId != before.ClusterId || after.RaftTerm < before.RaftTerm {
		log.Fatalf("the header was %v, and is %v", before, after)
	}
}

// startPatroni starts a primary and a replica, whose leader key has a TTL of so many seconds. The result checks that the primary
// has never changed or restarted.
func startPatroni(dir, hosts string, ttl int) func() {
	installed := must.Get(filepath.Glob("/usr/lib/postgresql/*/bin/initdb"))
	if _, err := exec.LookPath("patroni"); err != nil || len(installed) == 0 {
		log.Fatal("install Patroni and the package postgresql")
	}
	bin := filepath.Dir(installed[0])
	for i, role := range []string{"primary", "replica"} {
		// PostgreSQL refuses to run as root.
		start(fmt.Sprintf("%s/pg%d.yml", dir, i), fmt.Sprintf(patroniConfig, i, hosts, dir, bin, ttl, ttl/2-1),
			"unshare", "--map-user=65534", "--map-group=65534", "patroni")
		waitFor("the "+role, func() bool { return isOK(fmt.Sprintf("http://127.0.0.1:2400%d/%s", i, role)) })
	}
	client := connect(strings.Split(hosts, ",")...)
	state := func() string {
		// Only a primary can assign a transaction id.
		started := must.Get(exec.Command(bin+"/psql", "-XAt", "host=127.0.0.1 port=24100 user=postgres",
			"-c", "select pg_postmaster_start_time() where txid_current() > 0").Output())
		return fmt.Sprint(strings.TrimSpace(string(started)), " ", must.Get(client.Get(background, "/service/db/leader")).Kvs)
	}
	before := state()
	return func() {
		// The leader key must outlive its TTL.
		time.Sleep(time.Duration(ttl) * time.Second)
		demoted := strings.Contains(strings.ToLower(string(must.Get(os.ReadFile(dir+"/pg0.yml.log")))), "demot")
		if demoted {
			log.Fatalf("Patroni has demoted its primary: see %s/pg0.yml.log", dir)
		}
		if after := state(); after != before || !isOK("http://127.0.0.1:24001/replica") {
			log.Fatalf("Patroni has changed roles: %s, then %s", before, after)
		}
		log.Print("Patroni has kept its primary: ", before)
	}
}
