//! Reverts that cannot simply write the old values: leases, transactions and the deletions of Kubernetes.

use std::time::Duration;

use kv_client::transaction::{delete, put};
use tests::{cluster::Cluster, programs};

use crate::backup::{assert_contains, shell};

#[tokio::test(flavor = "multi_thread")]
async fn a_key_of_another_live_lease_is_kept() {
    let cluster = Cluster::started(programs!(), 1).await;
    let kv = cluster.client().await;
    let lease = async || kv.lease(Duration::from_secs(600)).await.unwrap();
    let (old, new) = (lease().await, lease().await);
    kv.put("svc/leader", "a").lease(&old).await.unwrap();
    let good = kv.put("svc/config", "good").await.unwrap().revision;
    kv.put("svc/config", "bad").await.unwrap();
    old.revoke().await.unwrap();
    for key in ["svc/leader", "svc/member"] {
        kv.put(key, "b").lease(&new).await.unwrap();
    }
    let said = shell(&cluster, &format!("admin revert --prefix svc/ --to {good}"), 0);
    assert_contains(&said, "keeping 2 keys that another lease owns");
    assert_eq!(
        shell(&cluster, "kvctl range", 0),
        "svc/config\tgood\nsvc/leader\tb\nsvc/member\tb\n"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_split_transaction_is_refused() {
    let cluster = Cluster::started(programs!(), 1).await;
    let kv = cluster.client().await;
    kv.put("a", "100").await.unwrap();
    kv.txn().then([delete("a"), put("b", "100")]).commit().await.unwrap();
    kv.put("b", "90").await.unwrap();
    for (options, is_split) in [
        ("--since 3 --until 3", true),
        ("a --to 2", true),
        ("--since 3", false),
        ("b --to 3", false),
    ] {
        let revert = format!("kvctl revert --dry-run {options}");
        let said = shell(&cluster, &revert, if is_split { 2 } else { 0 });
        assert_eq!(
            said.contains("only in part: revision 3 also changed b"),
            is_split,
            "{options}: {said}"
        );
        shell(&cluster, &format!("{revert} --partial"), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_split_is_noticed_by_a_user_who_may_read_only_one_folder() {
    let cluster = Cluster::started(programs!(), 1).await;
    let script = r"echo x > secret; admin user add root < secret; admin user grant root root; admin user add bank < secret
        admin role add bank; admin role allow bank read bank/; admin user grant bank bank; admin auth enable
        good=$(admin put bank/a 100); printf 'then del bank/a\nthen put bank/b 100' | admin txn
        kvctl --user bank --password-file secret revert bank/a --to $good --dry-run";
    assert_contains(&shell(&cluster, script, 2), "also changed bank/b");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_returns_to_a_lease_that_is_alive() {
    let cluster = Cluster::started(programs!(), 1).await;
    let script = "kvctl lease grant 1h --id 7; good=$(kvctl put a old --lease 7); kvctl put a new
        kvctl put a --from-revision $good; kvctl export";
    assert_contains(&shell(&cluster, script, 0), r#"{"key":"a","value":"old","lease":7}"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_by_kubernetes_is_undone_from_its_start() {
    let cluster = Cluster::started(programs!(), 1).await;
    let definition = "apiextensions.k8s.io/customresourcedefinitions/carts.example.com";
    for (option, owner, content) in [
        ("--namespace shop", "namespaces/shop", "pods/shop/web"),
        ("--crd carts.example.com", definition, "example.com/carts/blog/one"),
    ] {
        let (owner, content) = (format!("/registry/{owner}"), format!("/registry/{content}"));
        let revert = format!("admin revert {option}");
        shell(&cluster, &format!("kvctl put {owner} '{{}}'; kvctl put {content} kept"), 0);
        assert_contains(&shell(&cluster, &revert, 4), "has not been deleted");
        let terminating =
            format!(r#"kvctl put {owner} '{{"metadata":{{"deletionTimestamp":"now"}}}}'"#);
        shell(
            &cluster,
            &format!(
                "{terminating}; kvctl del {content}; kvctl put /registry/pods/other/shop $RANDOM"
            ),
            0,
        );
        let late = shell(&cluster, &terminating, 0);
        assert_contains(&shell(&cluster, &revert, 4), "still being deleted");
        let too_late = format!("kvctl del {owner}; kvctl revert --dry-run --since {}", late.trim());
        assert_contains(
            &shell(&cluster, &too_late, 0),
            &format!("Kubernetes was already deleting {owner}"),
        );

        assert_contains(&shell(&cluster, &revert, 0), "reverted 2 keys");
        assert_eq!(
            shell(&cluster, &format!("kvctl get {owner}; kvctl get {content}"), 0),
            "{}\nkept\n"
        );
    }
}
