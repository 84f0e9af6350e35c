//! Backups in etcd's format keep users and roles, and etcd's data directory is never mistaken for an empty one.

use std::fs;

use etcd_wire::client::Channel;
use kv_test_client::require;
use tests::{
    cluster::{Cluster, free_ports, node},
    programs,
};

use crate::{
    access::client_as,
    backup::{LIST_ACCESS, assert_contains, assert_protected, protected, shell, wipe},
    from_etcd::start,
    secrets::{HASH, authenticate, set_hash},
};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and etcdctl"]
async fn users_survive_a_round_trip_through_etcd() {
    require::program("etcd", "etcd-server");
    require::program("etcdctl", "etcd-client");
    let mut cluster = protected().await;
    let before = shell(&cluster, LIST_ACCESS, 0);
    let save =
        r#"etcdctl --endpoints $KVCTL_ENDPOINTS --user "alice:alice's" snapshot save back.db"#;
    shell(&cluster, save, 0);
    assert_contains(&shell(&cluster, "kvctl snapshot verify back.db 2>&1", 0), "valid: ");
    shell(&cluster, "head -c -1 back.db > cut.db; kvctl snapshot verify cut.db", 6);
    assert_contains(
        &shell(&cluster, "kvctl snapshot restore back.db 2>&1", 2),
        "--from-etcd-snapshot",
    );
    wipe(&mut cluster, &[]).await;
    shell(&cluster, "cat back.db | kvctl import --from-etcd-snapshot -", 0);
    assert_protected(&cluster).await;
    assert_eq!(shell(&cluster, LIST_ACCESS, 0), before);

    // With a root password that etcd can verify, it starts with authentication enabled.
    shell(&cluster, "admin user add root --generate; admin user grant root root", 0);
    let endpoint = cluster.endpoint(node(1));
    let token = authenticate(&endpoint, "alice", "alice's").await.unwrap();
    let channel = Channel::connect(&endpoint).await.unwrap().with_token(&token).unwrap();
    set_hash(&channel, "root", HASH).await.unwrap();
    let port = free_ports(2);
    let peers = format!("http://127.0.0.1:{}", port + 1);
    let restore = format!(
        "{save}; etcdctl snapshot restore back.db --name=a --data-dir=etcd \
         --initial-cluster=a={peers} --initial-advertise-peer-urls={peers}"
    );
    shell(&cluster, &restore, 0);
    let (_etcd, address, _channel) = start(cluster.root(), port).await;
    shell(&cluster, &format!("etcdctl --endpoints {address} get build/1"), 1);
    let changes = format!(
        "root() {{ etcdctl --endpoints {address} --user root:from-hash \"$@\"; }}
        echo set-in-etcd | root user passwd ci --interactive=false
        etcdctl --endpoints {address} --user ci:set-in-etcd get build/1
        root user add anonymous:x; root user grant-role anonymous root
        root snapshot save again.db"
    );
    shell(&cluster, &changes, 0);

    wipe(&mut cluster, &[]).await;
    shell(&cluster, "kvctl import --from-etcd-snapshot again.db", 0);
    // etcd's user of that name is an ordinary one, so the keys stay protected.
    assert_contains(&shell(&cluster, LIST_ACCESS, 0), "anonymous\troot\tpassword");
    assert_contains(&shell(&cluster, LIST_ACCESS, 0), "backup\treader");
    assert_protected(&cluster).await;

    wipe(&mut cluster, &[]).await;
    let migrate = format!(
        "kvctl import --from-etcd {address} --etcd-user root --etcd-password-file <(echo from-hash)"
    );
    assert_contains(&shell(&cluster, &migrate, 0), "authentication is enabled");
    assert_protected(&cluster).await;
    let ci = client_as(&cluster, "ci", "set-in-etcd").await;
    ci.put("build/2", "x").await.unwrap();
    ci.put("other", "x").await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_data_directory_is_refused_unless_in_use() {
    let mut cluster = Cluster::started(programs!(), 1).await;
    shell(&cluster, "kvctl put a 1; mkdir -p etcd/member/{snap,wal}", 0);
    let (server, port) = (cluster.programs().node.display().to_string(), free_ports(2));
    let (client, peer) = (format!("127.0.0.1:{port}"), format!("127.0.0.1:{}", port + 1));
    let run = format!(
        "run --id 1 --listen-client {client} --listen-peer {peer} --cluster 1={peer}/{client}"
    );
    for dir in ["etcd", "etcd/member"] {
        fs::write(cluster.root().join("kv.toml"), format!("[node]\ndata-dir = \"{dir}\"\n"))
            .unwrap();
        for (command, code) in [
            (format!("{run} --data-dir {dir}"), 1),
            (format!("dev --nodes 1 --base-port {port} --data-dir {dir}"), 1),
            (format!("recover --data-dir {dir} --into recovered"), 1),
            ("check-config kv.toml".to_owned(), 2),
        ] {
            let output = shell(&cluster, &format!("timeout 20 '{server}' {command}"), code);
            assert_contains(&output, "kvctl import --from-etcd-snapshot");
        }
    }
    assert_eq!(shell(&cluster, "find etcd -type f", 0), "", "nothing was written");

    cluster.stop(node(1));
    fs::create_dir(cluster.directory(node(1)).join("member")).unwrap();
    cluster.start_all();
    cluster.wait_for_agreement().await;
    assert_eq!(shell(&cluster, "kvctl get a", 0), "1\n");
}
