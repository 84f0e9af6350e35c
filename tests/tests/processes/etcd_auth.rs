//! The users of strict mode in `kvctl` and in etcd.

use etcd_wire::client::Channel;
use kv_test_client::{
    require,
    strict::{APP, DENIED, PASSWORD, enable_users, put},
};
use tests::{
    cluster::{Cluster, free_ports, node},
    programs,
};

use crate::{
    backup::{assert_contains, shell},
    from_etcd::start,
    secrets::authenticate,
};

const STRICT: [&str; 3] = ["--etcd-strict", "--auth-bcrypt-cost", "4"];

async fn protected() -> Cluster {
    let mut cluster = Cluster::new(programs!(), 1).await;
    cluster.set_extra_arguments(&STRICT);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    enable_users(&Channel::connect(&cluster.endpoint(node(1))).await.unwrap()).await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn kvctl_lists_and_removes_a_user_that_it_could_not_create() {
    let cluster = protected().await;
    assert_contains(&shell(&cluster, "admin user list", 0), "\"tenant/app 1\"\treader");
    shell(&cluster, &format!("admin user remove '{APP}'"), 0);
    assert!(!shell(&cluster, "admin user list", 0).contains(APP));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and etcdctl"]
async fn etcd_restores_the_passwords_of_strict_mode() {
    require::program("etcd", "etcd-server");
    require::program("etcdctl", "etcd-client");
    let cluster = protected().await;
    let port = free_ports(2);
    let peers = format!("http://127.0.0.1:{}", port + 1);
    let restore = format!(
        "etcdctl --endpoints $KVCTL_ENDPOINTS --user root:{PASSWORD} snapshot save back.db
         etcdctl snapshot restore back.db --name=a --data-dir=etcd \
         --initial-cluster=a={peers} --initial-advertise-peer-urls={peers}"
    );
    shell(&cluster, &restore, 0);
    let (_etcd, address, anonymous) = start(cluster.root(), port).await;
    assert_eq!(put(&anonymous, "a", 0).await, "etcdserver: user name is empty");
    let app = anonymous.with_token(&authenticate(&address, APP, PASSWORD).await.unwrap()).unwrap();
    assert_eq!((put(&app, "a", 0).await, put(&app, "b", 0).await), (String::new(), DENIED.into()));
}
