//! Causes each emergency of `docs/emergencies.md` on its practice cluster, follows the procedure, and checks the result.

use kv_server::require;

use super::{console, follow, practice_cluster, section};

/// Runs `cause`, the procedure under `heading`, and `check`. The first and the last are the lines of a `console` block.
fn resolve(cause: &str, heading: &str, check: &str) {
    require::program("jq", "jq");
    let procedure = section("docs/emergencies.md", heading);
    assert!(!procedure.is_empty(), "`{heading}` has no commands");
    let mut all = practice_cluster();
    // A new cluster reaches its feature level only when all nodes have connected.
    all.extend(console("$ until kvctl status -o json | jq -e '.level >= 5'; do :; done"));
    all.extend(console("$ kvctl put config/limit 100"));
    all.extend(console(cause));
    all.extend(procedure);
    all.extend(console(check));
    all.extend(console("$ kvctl get config/limit\n100"));
    follow(&all);
}

#[test]
#[ignore = "needs jq and namespaces"]
fn lost_disk() {
    resolve(
        "$ stop 3; rm -r node-3; kvctl status --wait 60s",
        "A node is down, or its disk is lost",
        "$ kvctl status --restart 1 --wait 60s",
    );
}

#[test]
#[ignore = "needs jq and namespaces"]
fn lost_majority() {
    resolve(
        "$ kvctl --endpoints 127.0.0.1:3331 get config/limit
$ stop 2; stop 3; rm -r node-2 node-3
$ until kvctl status -o json > status || true; jq -e '.leader == null' status; do :; done",
        "A majority is lost for good",
        "$ kvctl put after recovery",
    );
}

#[test]
#[ignore = "needs jq and namespaces"]
fn restored_majority() {
    resolve(
        "$ for n in 2 3; do kvctl --endpoints 127.0.0.1:333$n get config/limit; done
$ stop 2; stop 3; cp -a node-2 image-2; cp -a node-3 image-3; start 2; start 3
$ until kvctl put orders/17 paid && kvctl --endpoints 127.0.0.1:3331 get orders/17; do :; done
$ until [ $(grep -c '^node_[23] = 2:' node-1/MARKS) = 2 ]; do :; done
$ stop 1; for n in 2 3; do stop $n; rm -r node-$n; mv image-$n node-$n; done; start 2; start 3
$ until kvctl put orders/18 open && kvctl --endpoints 127.0.0.1:3332 get orders/18; do :; done
$ start 1; wait ${pid[1]} # exit code 3",
        "A node stays stopped",
        "$ kvctl get orders/17
paid",
    );
}

#[test]
#[ignore = "needs jq and namespaces"]
fn kept_data() {
    resolve(
        "$ kvctl put orders/17 paid; kvctl --endpoints 127.0.0.1:3333 get orders/17
$ stop 3; until kvctl put orders/17 shipped; do :; done
$ touch node-3/CONDEMNED; start 3 # as the divergence check does
$ until kvctl --endpoints 127.0.0.1:3333 get orders/17 && grep kept-1 <(kvctl doctor); do :; done",
        "A node has kept data aside",
        "$ until kvctl doctor; do :; done",
    );
}

#[test]
#[ignore = "needs jq and namespaces"]
fn all_addresses_changed() {
    resolve(
        r#"$ cluster=$(kvctl status -o json | jq .cluster_id)
$ for n in 1 2 3; do stop $n; done
$ sed -i '/^listen/s/127.0.0.1/127.0.0.2/' node-?.toml
$ for n in 1 2 3; do start $n; done
$ until grep 'node 1: the node is running at' <(kvctl --endpoints 127.0.0.2:3331 doctor 2>&1); do :; done 2> /dev/null
$ for n in 2 3; do until test -S node-$n/admin.sock; do :; done; done
$ sed -i "s/127.0.0.1/127.0.0.2/g; /^cluster = /a cluster-id = $cluster" node-[23].toml # the page shows only node 1"#,
        "All addresses have changed",
        "$ for n in 1 2 3; do stop $n; sed -i '/^cluster = /d; s/^cluster-id = /join = true\\n&/' node-$n.toml; done
$ for n in 1 2 3; do start $n; done; kvctl status --wait 60s",
    );
}

#[test]
#[ignore = "needs jq and namespaces"]
fn full_store() {
    resolve(
        "$ for n in 1 2 3; do stop $n; KV_QUOTA_SIZE=4MiB start $n; done
$ kvctl status --wait 60s
$ while head -c 500000 /dev/urandom | kvctl put logs/debug - &> /dev/null; do :; done",
        "The disk or the quota is full",
        "$ until kvctl put one more 2> /dev/null; do :; done",
    );
}

/// Returns commands that run `write`, destroy a part of what it has stored on every node, and wait until that is reported.
fn damage(write: &str) -> String {
    format!(
        "$ {write}
$ kvctl compact $(kvctl put other 1) && kvctl defrag # otherwise the nodes would repair it from their logs
$ for n in 1 2 3; do stop $n; done
$ for n in 1 2 3; do dd if=/dev/zero of=$(find node-$n/store -size +90k) bs=1k seek=50 count=1 conv=notrunc; done
$ for n in 1 2 3; do start $n; done
$ until kvctl get config/limit 2> /dev/null; do :; done
$ until ! kvctl export &> /dev/null && ! kvctl doctor > report && [ $(grep -c 'intact copy' report) = 3 ]; do :; done"
    )
}

#[test]
#[ignore = "needs jq and namespaces"]
fn damaged_value() {
    resolve(
        &damage("head -c 100000 /dev/urandom | kvctl put config/large -"),
        "Single keys are unreadable",
        "$ kvctl get config/large
a new value",
    );
}

#[test]
#[ignore = "needs jq and namespaces"]
fn damaged_range() {
    resolve(
        &damage(
            r#"head -c 135000 /dev/urandom | base64 -w 60 |
jq -Rc '{key: "orders/\(1000 + input_line_number)", value: .}' > orders.jsonl; kvctl import orders.jsonl"#,
        ),
        "A range of keys is unreadable",
        // The page continues with another procedure. This id is the one that it shows.
        "$ kv-server run --id 1 --data-dir recovered --listen-client 127.0.0.1:3331 --listen-peer 127.0.0.1:4331 \
--join --cluster-id 2f59e2733f235b8f51414493044c38c9 2> recovered.log &
$ kvctl status --wait 60s
$ kvctl export > salvaged.jsonl
$ test $(grep -cFxf orders.jsonl salvaged.jsonl) -gt 2500",
    );
}

#[test]
#[ignore = "needs jq and namespaces"]
fn bad_write() {
    resolve(
        "$ kvctl put config/limit 0; kvctl del config/limit; kvctl put config/later kept",
        "Undo a bad write or delete",
        "$ kvctl get config/later
kept",
    );
}

#[test]
#[ignore = "needs jq and namespaces"]
fn restore() {
    resolve(
        "$ kvctl backup run backups --once",
        "Restore from a backup",
        "$ kvctl backup verify backups --no-gaps",
    );
}

#[test]
#[ignore = "needs jq and namespaces"]
fn lost_password() {
    resolve(
        "$ (umask 077; kvctl user add alice --generate > lost.key)
$ kvctl user grant alice root
$ kvctl --user alice --password-file lost.key auth enable
$ kvctl get config/limit # exit code 4",
        "The administrator's password is lost",
        "$ kvctl user list",
    );
}

#[test]
#[ignore = "needs faketime, jq and namespaces"]
fn expired_certificates() {
    require::program("faketime", "faketime");
    resolve(
        "$ members=$(for n in 1 2 3; do echo $n=127.0.0.1:433$n/127.0.0.1:333$n; done | paste -sd,)
$ faketime -f -400d kvctl tls init --cluster $members
$ for n in 1 2 3; do stop $n; done
$ export KV_TLS_CA=certs/ca.pem KV_TLS_REQUIRED=true KVCTL_TLS_CA=certs/ca.pem
$ for n in 1 2 3; do KV_TLS_CERT=certs/node-$n.pem KV_TLS_KEY=certs/node-$n.key start $n; done
$ for n in 1 2 3; do until test -S node-$n/admin.sock; do :; done; done
$ ! kvctl get config/limit 2> /dev/null",
        "Certificates have expired",
        "$ kvctl put after renewal",
    );
}
