package main

import (
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"conformance/internal/must"
)

// The timeouts are a little below Patroni's defaults, and the short loop makes it likely to run into the cut-over.
const patroniConfig = `scope: db
name: pg%[1]d
restapi: {listen: "127.0.0.1:2400%[1]d", connect_address: "127.0.0.1:2400%[1]d"}
etcd3: {hosts: "%[2]s", use_proxies: true}
bootstrap:
  dcs: {ttl: 20, loop_wait: 1, retry_timeout: 9}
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

// startPatroni starts a primary and a replica. The result checks that the primary has never changed or restarted.
func startPatroni(dir string) func() {
	installed := must.Get(filepath.Glob("/usr/lib/postgresql/*/bin/initdb"))
	if _, err := exec.LookPath("patroni"); err != nil || len(installed) == 0 {
		log.Fatal("install the packages patroni, python3-etcd and postgresql")
	}
	bin := filepath.Dir(installed[0])
	for i, role := range []string{"primary", "replica"} {
		// PostgreSQL refuses to run as root.
		start(fmt.Sprintf("%s/pg%d.yml", dir, i), fmt.Sprintf(patroniConfig, i, proxy, dir, bin),
			"unshare", "--map-user=65534", "--map-group=65534", "patroni")
		waitFor("the "+role, func() bool { return isOK(fmt.Sprintf("http://127.0.0.1:2400%d/%s", i, role)) })
	}
	client := connect()
	state := func() string {
		// Only a primary can assign a transaction id.
		started := must.Get(exec.Command(bin+"/psql", "-XAt", "host=127.0.0.1 port=24100 user=postgres",
			"-c", "select pg_postmaster_start_time() where txid_current() > 0").Output())
		return fmt.Sprint(strings.TrimSpace(string(started)), " ", must.Get(client.Get(background, "/service/db/leader")).Kvs)
	}
	before := state()
	return func() {
		// The leader key must outlive its TTL.
		time.Sleep(20 * time.Second)
		demoted := strings.Contains(strings.ToLower(string(must.Get(os.ReadFile(dir+"/pg0.yml.log")))), "demot")
		if after := state(); after != before || demoted || !isOK("http://127.0.0.1:24001/replica") {
			log.Fatalf("Patroni has changed roles: %s, then %s", before, after)
		}
		log.Print("Patroni has kept its primary: ", before)
	}
}
