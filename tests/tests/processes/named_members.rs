//! Nodes that are identified by names and URLs: one command line for every node, and etcd's procedures.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    path::Path,
};

use kv_test_client::require;
use raft_core::NodeId;
use raft_rpc::tls::Authority;
use serde_json::Value;
use tests::{
    cluster::{Cluster, Mode, N1, N2, N3, N4, N5, node},
    process::{run, wait_for},
    programs,
    releases::V0_7_0,
};

use crate::tls::words;

/// Lets etcd's procedures change the members without waiting until all of them have been up for a while.
pub(crate) const LENIENT: &str = "--strict-reconfig-check=false";

/// Prepares five named nodes, of which `listed` are initial members.
pub(crate) async fn named(listed: usize) -> Cluster {
    Cluster::in_mode(programs!(), Mode::Named, 5, listed).await
}

/// Returns three voters that hold the key `k`.
pub(crate) async fn three_named() -> Cluster {
    let mut cluster = named(3).await;
    [N1, N2, N3].into_iter().for_each(|id| cluster.start(id));
    cluster.wait_for_voters(N1, &[N1, N2, N3]);
    assert!(cluster.kvctl_at(N1, "put k v").status.success());
    cluster
}

pub(crate) fn assert_has_data(cluster: &Cluster, id: NodeId) {
    // A slow start is reported on standard error.
    let output = cluster.kvctl_at(id, "--timeout 30s get k");
    assert_eq!(output.stdout.trim_ascii(), b"v", "node {id}: {}", words(&output));
}

#[tokio::test]
async fn request_waits_while_the_cluster_forms() {
    for mode in [Mode::Named, Mode::Etcd] {
        let mut cluster = Cluster::in_mode(programs!(), mode, 2, 2).await;
        cluster.start(N1);
        let mut held =
            wait_for("the client port", || TcpStream::connect(cluster.endpoint(N1)).ok());
        let headers = "host: localhost\r\nconnection: close\r\ncontent-length: 14";
        write!(held, "POST /v3/kv/put HTTP/1.1\r\n{headers}\r\n\r\n{{\"key\":\"YQ==\"}}").unwrap();
        assert!(cluster.http(N1, "/readyz", "").starts_with("HTTP/1.1 503"));
        cluster.start(N2);
        let mut response = String::new();
        held.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    }
}

#[tokio::test]
async fn lost_disk_is_replaced_under_a_new_id() {
    let mut cluster = three_named().await;
    cluster.wipe(N1);
    cluster.start_with(N1, "--cluster-token other");
    cluster.wait_for_log(N1, "`node.cluster-token` differs");
    cluster.kill(N1);
    cluster.start(N1);
    cluster.wait_for_log(N1, "joining an existing cluster");
    assert_eq!(cluster.wait_for_voters(N2, &[N1, N2, N3]), [4, 2, 3]);
    cluster.kill(N2);
    assert_has_data(&cluster, N1);
}

#[tokio::test]
#[ignore = "slow"]
async fn empty_majority_waits_for_the_node_with_the_data() {
    let mut cluster = three_named().await;
    cluster.kill(N3);
    [N1, N2].into_iter().for_each(|id| cluster.wipe(id));
    [N1, N2].into_iter().for_each(|id| cluster.start(id));
    cluster.wait_for_log(N1, &format!("is empty; kv-3 at {} is unreachable", cluster.peer_url(N3)));
    assert!(cluster.http(N1, "/livez", "").starts_with("HTTP/1.1 200"));
    let ready = cluster.http(N1, "/readyz", "");
    assert!(ready.starts_with("HTTP/1.1 503") && ready.contains("kv-3"), "{ready}");
    cluster.start(N3);
    cluster.wait_for_log(N1, "kv-server recover");
    assert_eq!(cluster.stop(N1), Some(0));
    assert!(
        !cluster.directory(N1).join("IDENTITY").exists()
            && !cluster.directory(N2).join("IDENTITY").exists()
    );

    // Once the last disk is lost too, a new cluster forms.
    cluster.wipe(N3);
    [N1, N3].into_iter().for_each(|id| cluster.start(id));
    assert_eq!(cluster.wait_for_voters(N1, &[N1, N2, N3]), [1, 2, 3]);
}

#[tokio::test]
async fn scales_up_and_down_and_reuses_old_volumes() {
    let mut cluster = three_named().await;
    cluster.set_listed(5);
    [N4, N5].into_iter().for_each(|id| cluster.start(id));
    cluster.wait_for_voters(N1, &[N1, N2, N3, N4, N5]);

    // One node is removed while it runs, and the other after it has stopped.
    assert!(cluster.kvctl_at(N1, "members remove kv-5").status.success());
    cluster.wait_for_log(N5, "stop it, or restart it to join again");
    assert!(cluster.http(N5, "/readyz", "").starts_with("HTTP/1.1 503"));
    [N4, N5].into_iter().for_each(|id| cluster.kill(id));
    assert!(cluster.kvctl_at(N1, "members remove kv-4").status.success());
    assert!(
        words(&cluster.kvctl_at(N1, "members remove kv-4")).contains("no member has the name kv-4")
    );
    cluster.wait_for_voters(N1, &[N1, N2, N3]);

    [N4, N5].into_iter().for_each(|id| cluster.start(id));
    assert_eq!(cluster.wait_for_voters(N1, &[N1, N2, N3, N4, N5])[3..].iter().sum::<u64>(), 6 + 7);
    assert_has_data(&cluster, N5);
    assert!(
        [N4, N5].into_iter().all(|id| !cluster.directory(id).join("damaged").exists()),
        "the cluster had it all"
    );
}

#[tokio::test]
async fn all_nodes_can_change_their_urls_at_once() {
    let mut cluster = three_named().await;
    [N1, N2, N3].into_iter().for_each(|id| cluster.kill(id));
    for (id, place) in [(N1, 9), (N2, 10), (N3, 11)] {
        cluster.move_to(id, place);
    }
    [N1, N2, N3].into_iter().for_each(|id| cluster.start(id));
    assert_eq!(cluster.wait_for_voters(N1, &[N1, N2, N3]), [1, 2, 3]);
    assert_eq!(
        cluster.etcd_member(N1, "list", "{}")["members"][2]["peerURLs"][0],
        cluster.peer_url(N3)
    );
    assert_has_data(&cluster, N3);
}

#[tokio::test]
async fn clone_with_another_token_does_not_take_the_place_of_a_member() {
    let mut cluster = three_named().await;
    let url = cluster.peer_url(N3);
    cluster.kill(N3);
    cluster.move_to(N3, 9);
    cluster.start_with(N3, "--cluster-token staging");
    cluster.wait_for_log(N3, "may be a clone of a member");
    assert_eq!(cluster.etcd_member(N1, "list", "{}")["members"][2]["peerURLs"][0], url);

    // With the token of its peers, it has only moved.
    cluster.kill(N3);
    cluster.start(N3);
    assert_has_data(&cluster, N3);
}

#[tokio::test]
async fn clone_with_a_valid_certificate_stays_out() {
    let mut cluster = named(3).await;
    let authority = Authority::create(cluster.root()).unwrap();
    let [cert, key] = authority.sign_hosts("a", &["127.0.0.1".to_owned()]).unwrap();
    let ca = cluster.root().join(Authority::CERTIFICATE);
    let [ca, cert, key] = [&ca, &cert, &key].map(|it| it.to_str().unwrap());
    cluster.set_extra_arguments(&[
        "--tls-required",
        "--tls-ca",
        ca,
        "--tls-cert",
        cert,
        "--tls-key",
        key,
    ]);
    cluster.set_client_flags(&format!("--tls-ca {ca}"));
    [N1, N2, N3].into_iter().for_each(|id| cluster.start(id));
    cluster.wait_for_voters(N1, &[N1, N2, N3]);
    cluster.wait_for_success(N1, "put k v");
    let address = cluster.peer_address(N3);
    cluster.kill(N3);
    cluster.move_to(N3, 9);
    cluster.start_with(N3, "--cluster-token staging");
    cluster.wait_for_log(N3, "may be a clone of a member");
    assert!(words(&cluster.kvctl_at(N1, "members list")).contains(&address));
    cluster.kill(N3);
    cluster.start(N3);
    assert_has_data(&cluster, N3);
}

#[tokio::test]
async fn clone_of_an_older_directory_stays_out_without_a_token() {
    let mut cluster = named(3).await;
    [N1, N2, N3].into_iter().for_each(|id| cluster.start_with(id, "--cluster-token production"));
    cluster.wait_for_voters(N1, &[N1, N2, N3]);
    cluster.kill(N3);
    fs::remove_file(cluster.directory(N3).join("TOKEN")).unwrap();
    cluster.move_to(N3, 9);
    cluster.start(N3);
    cluster.wait_for_log(N3, "may be a clone of a member");
}

#[tokio::test]
#[ignore = "needs release 0.7.0"]
async fn member_moves_while_it_is_upgraded_from_0_7_0() {
    let (mut cluster, current) = (named(3).await, programs!());
    cluster.set_programs(&V0_7_0.programs(&current));
    cluster.set_extra_arguments(&["--cluster-token", "production"]);
    [N1, N2, N3].into_iter().for_each(|id| cluster.start(id));
    cluster.wait_for_voters(N1, &[N1, N2, N3]);
    cluster.wait_for_success(N1, "put k v");
    cluster.stop(N3);
    cluster.set_programs(&current);
    cluster.move_to(N3, 9);
    cluster.start(N3);
    assert_has_data(&cluster, N3);
}

/// Until it has data, a node of that release claims a protocol version that this one does not speak.
#[tokio::test]
#[ignore = "needs release 0.7.0"]
async fn nodes_of_0_7_0_found_and_rejoin_a_mixed_cluster() {
    let (mut cluster, current) = (named(3).await, programs!());
    cluster.start(N1);
    cluster.set_programs(&V0_7_0.programs(&current));
    [N2, N3].into_iter().for_each(|id| cluster.start(id));
    cluster.wait_for_voters(N1, &[N1, N2, N3]);
    cluster.wait_for_success(N1, "put k v");

    cluster.set_programs(&current);
    cluster.stop(N2);
    cluster.start(N2);
    cluster.wipe(N3);
    cluster.set_programs(&V0_7_0.programs(&current));
    cluster.start(N3);
    assert_has_data(&cluster, N3);
}

#[tokio::test]
async fn tokens_can_change_one_by_one_and_with_all_urls() {
    let mut cluster = three_named().await;
    cluster.kill(N3);
    cluster.start_with(N3, "--cluster-token second");
    assert_has_data(&cluster, N3);

    [N1, N2, N3].into_iter().for_each(|id| cluster.kill(id));
    for (id, place) in [(N1, 9), (N2, 10), (N3, 11)] {
        cluster.move_to(id, place);
    }
    [N1, N2, N3].into_iter().for_each(|id| cluster.start_with(id, "--cluster-token third"));
    assert_eq!(cluster.wait_for_voters(N1, &[N1, N2, N3]), [1, 2, 3]);
    assert_has_data(&cluster, N3);

    // Once the move is confirmed, tokens no longer matter.
    let token = |id| fs::read_to_string(cluster.directory(id).join("TOKEN")).unwrap();
    let has_recorded = |id: &NodeId| token(*id).contains(&cluster.peer_address(*id));
    wait_for("the new records", || [N1, N2, N3].iter().all(has_recorded).then_some(()));
    cluster.kill(N3);
    cluster.start(N3);
    cluster.kill(N2);
    assert_has_data(&cluster, N1);
}

/// kubeadm undoes an upgrade in this way.
#[tokio::test]
async fn older_files_that_are_copied_over_a_directory_count_as_an_image() {
    let mut cluster = three_named().await;
    cluster.take_image(N1);
    for _ in 0..2 {
        [N1, N2, N3].into_iter().for_each(|id| cluster.kill(id));
        [N1, N2, N3].into_iter().for_each(|id| cluster.start(id));
        cluster.wait_for_success(N1, "put later v");
    }
    cluster.wait_for_start(N2, N1, 3);
    cluster.stop(N1);
    let (older, current) = (cluster.image(N1).join("."), cluster.directory(N1).to_owned());
    let copied = run(Path::new("cp"), &["-a", older.to_str().unwrap(), current.to_str().unwrap()]);
    assert!(copied.status.success(), "{}", words(&copied));
    cluster.start(N1);
    cluster.wait_for_log(N1, "the data directory is an outdated copy");
    cluster.wait_for_value(N1, "later", "v");
}

#[tokio::test]
async fn joining_needs_a_fitting_certificate_and_is_audited() {
    let mut cluster = named(1).await;
    let certificates = cluster.root().join("tls");
    fs::create_dir(&certificates).unwrap();
    let (authority, ca) =
        (Authority::create(&certificates).unwrap(), certificates.join(Authority::CERTIFICATE));
    let flags = |name, host: &str| {
        let [cert, key] = authority.sign_hosts(name, &[host.to_owned()]).unwrap();
        format!(
            "--tls-required --tls-ca {} --tls-cert {} --tls-key {}",
            ca.display(),
            cert.display(),
            key.display()
        )
    };
    let (fitting, other, audit) =
        (flags("a", "127.0.0.1"), flags("b", "other.invalid"), cluster.root().join("audit"));
    cluster.set_client_flags(&format!("--tls-ca {}", ca.display()));
    cluster.start_with(N1, &format!("{fitting} --audit-file {}", audit.display()));
    let advertise = format!("--advertise-peer {}", cluster.peer_url(N2));
    cluster.start_with(N2, &format!("{other} {advertise}"));
    cluster.wait_for_log(N2, "certificate is not valid for the peer URL");
    cluster.kill(N2);
    // A node cannot know which id it will get, so a certificate for one is refused.
    let holder = raft_rpc::tls::Holder::Node(node(7));
    authority.sign(&holder, &["localhost".to_owned()]).unwrap();
    let by_name = advertise.replace("127.0.0.1", "localhost");
    cluster.start_with(N2, &format!("{} {by_name}", fitting.replace("node-a.", "node-7.")));
    wait_for("another refusal", || {
        let is_refusal = |line: &str| line.contains("localhost") && line.contains("not valid");
        fs::read_to_string(&audit).unwrap().lines().any(is_refusal).then_some(())
    });
    cluster.kill(N2);
    cluster.start_with(N2, &format!("{fitting} {advertise}"));
    cluster.wait_for_voters(N1, &[N1, N2]);
    let is_audited = |audit: &Path, outcome| {
        let lines = fs::read_to_string(audit).unwrap();
        lines.lines().any(|line| line.contains("admit_member") && line.contains(outcome))
    };
    wait_for("the audit records", || {
        (is_audited(&audit, "not valid") && is_audited(&audit, "\"ok\"")).then_some(())
    });
}

#[tokio::test]
async fn follows_the_procedures_of_etcd() {
    let mut cluster = Cluster::in_mode(programs!(), Mode::Etcd, 5, 3).await;
    // A majority of the initial members suffices.
    [N1, N2].into_iter().for_each(|id| cluster.start_with(id, LENIENT));
    cluster.wait_for_log(N1, "ready to serve client requests");
    cluster.wait_for_log(N1, "established TCP streaming connection with remote peer");
    assert!(
        cluster
            .http(N1, "/v3/kv/put", r#"{"key":"aw==","value":"dg=="}"#)
            .starts_with("HTTP/1.1 200")
    );
    cluster.start_with(N3, LENIENT);
    cluster.wait_for_voters(N1, &[N1, N2, N3]);
    let newest = format!("level {0}\tpossible {0}", kv_state::level::Level::NEWEST);
    wait_for("the newest level", || {
        words(&cluster.kvctl_at(N1, "upgrade")).contains(&newest).then_some(())
    });

    // A lost disk is refused in every state, until its member has been removed and added again.
    cluster.wipe(N3);
    for state in ["new", "existing"] {
        cluster.start_with(N3, &format!("{LENIENT} --initial-cluster-state {state}"));
        cluster.wait_for_log(N3, "member 3 has already been bootstrapped");
        assert_eq!(cluster.wait_for_exit(N3), Some(1));
    }
    cluster.set_mode(Mode::Named);
    cluster.start_with(N3, "--cluster-token etcd-cluster");
    cluster.set_mode(Mode::Etcd);
    cluster.wait_for_log(N3, "nodes may only add themselves");
    cluster.kill(N3);
    let add = format!(r#"{{"peerURLs":["{}"]}}"#, cluster.peer_url(N3));
    assert_eq!(
        cluster.etcd_member(N1, "add", &add)["message"],
        "etcdserver: Peer URLs already exists"
    );
    assert_eq!(
        cluster.etcd_member(N1, "remove", r#"{"ID":3}"#)["members"].as_array().unwrap().len(),
        2
    );
    let unstarted = serde_json::json!({ "ID": "4", "peerURLs": [cluster.peer_url(N3)] });
    assert_eq!(cluster.etcd_member(N1, "add", &add)["member"], unstarted);
    assert_eq!(cluster.etcd_member(N2, "list", "{}")["members"][2], unstarted);
    assert!(words(&cluster.kvctl_at(N1, "doctor")).contains("has not started yet"));

    // The promotion outlives the node that was asked, and a restart ignores the initial cluster.
    cluster.kill(N1);
    let existing = format!("{LENIENT} --initial-cluster-state existing");
    cluster.start_with(N1, &format!("{existing} --initial-cluster other=http://127.0.0.1:1"));
    cluster.start_with(N3, &existing);
    wait_for("health", || cluster.http(N3, "/health", "").contains("200 OK").then_some(()));
    let list: Value =
        serde_json::from_str(&words(&cluster.kvctl_at(N3, "-o json members list"))).unwrap();
    assert_eq!(list["members"][2]["voter"], true, "a healthy member votes, as in etcd");
    assert_eq!(cluster.wait_for_voters(N2, &[N1, N2, N3]), [1, 2, 4]);
    assert_has_data(&cluster, N3);

    let learner = |id| format!(r#"{{"peerURLs":["{}"],"isLearner":true}}"#, cluster.peer_url(id));
    assert_eq!(cluster.etcd_member(N2, "add", &learner(N4))["member"]["isLearner"], true);
    assert_eq!(
        cluster.etcd_member(N2, "add", &learner(N5))["message"],
        "etcdserver: too many learner members in cluster"
    );
    let not_ready = "etcdserver: can only promote a learner member which is in sync with leader";
    assert_eq!(cluster.etcd_member(N2, "promote", r#"{"ID":5}"#)["message"], not_ready);

    cluster.etcd_member(N2, "remove", r#"{"ID":4}"#);
    cluster.wait_for_log(N3, "the member has been permanently removed from the cluster");
    assert_eq!(cluster.wait_for_exit(N3), Some(0));
}

#[tokio::test]
async fn single_node_may_use_port_zero() {
    let mut cluster = named(1).await;
    let (client, any) = (cluster.endpoint(N1), "http://127.0.0.1:0");
    cluster.start_line(N1, &format!(
        "etcd --name kv-1 --listen-client-urls http://{client} --advertise-client-urls {any} --listen-peer-urls {any} --initial-advertise-peer-urls {any}"
    ));
    cluster.wait_for_log(N1, "ready to serve client requests");
    assert_eq!(
        cluster.etcd_member(N1, "list", "{}")["members"][0]["clientURLs"][0],
        format!("http://{client}")
    );
}

#[tokio::test]
async fn node_with_an_id_publishes_its_client_address_when_added_by_url() {
    let mut cluster = named(1).await;
    cluster.start(N1);
    cluster.wait_for_voters(N1, &[N1]);
    cluster.etcd_member(N1, "add", &format!(r#"{{"peerURLs":["{}"]}}"#, cluster.peer_url(N2)));
    let status = cluster.json(N1, "status").unwrap();
    let (client, peer, cluster_id) =
        (cluster.endpoint(N2), cluster.peer_url(N2), status["cluster_id"].as_str().unwrap());
    cluster.start_line(N2, &format!("run --name kv-2 --exit-on-stdin-close --id 2 --join --cluster-id {cluster_id} --listen-client {client} --listen-peer {peer}"));
    assert_eq!(cluster.wait_for_voters(N1, &[N1, N2]), [1, 2]);
}

#[tokio::test]
async fn empty_nodes_join_a_recovered_one() {
    let mut cluster = three_named().await;
    assert_has_data(&cluster, N3);
    cluster.kill(N3);
    [N1, N2].into_iter().for_each(|id| cluster.wipe(id));
    cluster.recover(N3, cluster.directory(N3));
    [N1, N2, N3].into_iter().for_each(|id| cluster.start(id));
    cluster.wait_for_voters(N3, &[N1, N2, N3]);
    assert_has_data(&cluster, N1);
}

#[tokio::test]
async fn cluster_with_ids_switches_to_names() {
    let mut cluster = named(1).await;
    let (client, peer) = (cluster.endpoint(N1), cluster.peer_address(N1));
    cluster.start_line(N1, &format!("run --name kv-1 --exit-on-stdin-close --id 7 --cluster 7={peer}/{client} --listen-client {client} --listen-peer {peer}"));
    cluster.wait_for_voters(N1, &[N1]);
    cluster.kill(N1);
    cluster.set_listed(2);
    [N1, N2].into_iter().for_each(|id| cluster.start(id));
    assert_eq!(cluster.wait_for_voters(N1, &[N1, N2]), [7, 8]);
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn tls_client_is_not_sent_to_a_plaintext_url() {
    require::program("etcdctl", "etcd-client");
    let mut cluster = named(1).await;
    let authority = Authority::create(cluster.root()).unwrap();
    let ca = cluster.root().join(Authority::CERTIFICATE);
    let [cert, key] = authority.sign_hosts("a", &["127.0.0.1".to_owned()]).unwrap();
    cluster.start_with(
        N1,
        &format!(
            "--tls-ca {} --tls-cert {} --tls-key {}",
            ca.display(),
            cert.display(),
            key.display()
        ),
    );
    cluster.wait_for_voters(N1, &[N1]);
    let (plain, secure) =
        (format!("http://{}", cluster.endpoint(N1)), format!("https://{}", cluster.endpoint(N1)));
    assert_eq!(cluster.etcd_member(N1, "list", "{}")["members"][0]["clientURLs"][0], plain);
    let arguments = [
        "--endpoints",
        &secure,
        "--cacert",
        ca.to_str().unwrap(),
        "--command-timeout=30s",
        "member",
        "list",
    ];
    let list = words(&run(Path::new("etcdctl"), &arguments));
    assert!(list.contains(&secure), "{list}");
}
