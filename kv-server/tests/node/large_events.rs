//! Watch responses stay within gRPC's default limit, and large revisions within the memory budget.

use etcd_wire::messages::{WatchCreateRequest, Watching};
use futures::{StreamExt as _, future::join_all};
use kv_client::{ErrorKind, Revision, WatchEvent, prefix};
use kv_testbed::Setup;
use prost::Message as _;

use crate::etcd::{create, next, watch};

const GRPC_BYTES_MAX: usize = 4 << 20;

fn all_from(revision: Revision) -> WatchCreateRequest {
    let start_revision = revision.0.cast_signed();
    WatchCreateRequest { range_end: "k0".into(), prev_kv: true, start_revision, ..create("k/") }
}

#[test]
fn response_of_several_revisions_fits_the_default_limit_of_grpc() {
    for (page_bytes, is_cached) in [(1 << 20, true), (16 << 20, true), (16 << 20, false)] {
        Setup::nodes(1).configure(move |it| it.limits.page_bytes = page_bytes).run(
            async |cluster| {
                let (kv, (requests, mut responses)) =
                    (cluster.client(), watch(&cluster.etcd(1).await).await);
                if is_cached {
                    requests.send(Watching::Create(create("other"))).await.unwrap();
                    assert!(next(&mut responses).await.created);
                    kv.put("other", "").await.unwrap();
                    next(&mut responses).await;
                }
                // Each revision fits, but the two together do not.
                let first = kv.put("k/a", vec![1; 900_000]).await.unwrap().revision;
                kv.put_many((0..4).map(|it| (format!("k/{it}"), vec![2; 900_000]))).await.unwrap();
                requests.send(Watching::Create(all_from(first))).await.unwrap();
                assert!(next(&mut responses).await.created);
                for events in [1, 4] {
                    let response = next(&mut responses).await;
                    assert!(response.encoded_len() <= GRPC_BYTES_MAX, "pages of {page_bytes}");
                    assert_eq!(response.events.len(), events);
                }
            },
        );
    }
}

#[test]
fn watches_take_turns_at_a_revision_that_fills_the_memory_budget() {
    const KEYS: usize = 20_000;
    Setup::nodes(1).operate(|it| it.client_memory_bytes = 16 << 20).run(async |cluster| {
        let kv = cluster.client();
        for batch in 0..KEYS / 5_000 {
            kv.put_many((0..5_000).map(|it| (format!("k/{batch}/{it}"), "v"))).await.unwrap();
        }
        let deleted_at = kv.delete(prefix("k/")).await.unwrap().revision;
        let etcd = join_all([false, true, false].map(async |fragment| {
            let (requests, mut responses) = watch(&cluster.etcd(1).await).await;
            let request = WatchCreateRequest { fragment, ..all_from(deleted_at) };
            requests.send(Watching::Create(request)).await.unwrap();
            assert!(next(&mut responses).await.created);
            let events = next(&mut responses).await.events;
            assert!(events.is_sorted_by_key(|it| &it.kv.as_ref().unwrap().key));
            events.iter().filter(|it| it.prev_kv.as_ref().is_some_and(|it| it.value == "v")).count()
        }));
        let native = async {
            let mut events =
                kv.watch(prefix("k/")).from_revision(deleted_at).previous().await.unwrap();
            loop {
                if let WatchEvent::Changes { changes, .. } = events.next().await.unwrap().unwrap() {
                    return changes.len();
                }
            }
        };
        assert_eq!(tokio::join!(etcd, native), (vec![KEYS; 3], KEYS));
    });
}

#[test]
fn limit_on_the_memory_of_a_revision_follows_the_budget() {
    for (budget, fits) in [(64 << 20, false), (128 << 20, true)] {
        Setup::nodes(1).operate(|it| it.client_memory_bytes = budget).run(async |cluster| {
            let kv = cluster.client();
            // With their previous values, the events have each key twice, and take 46 MB.
            for batch in 0..11 {
                let keys = (0..500).map(|it| (format!("k/{batch}/{it:04000}"), ""));
                kv.put_many(keys).await.unwrap();
            }
            let deleted_at = kv.delete(prefix("k/")).await.unwrap().revision;
            let (requests, mut responses) = watch(&cluster.etcd(1).await).await;
            let request = WatchCreateRequest { fragment: true, ..all_from(deleted_at) };
            requests.send(Watching::Create(request)).await.unwrap();
            assert!(next(&mut responses).await.created);
            let response = next(&mut responses).await;
            assert_eq!((response.fragment, response.canceled), (fits, !fits));
            if !fits {
                assert!(response.cancel_reason.contains("limits.client-memory"), "{response:?}");
                let mut events =
                    kv.watch(prefix("k/")).from_revision(deleted_at).previous().await.unwrap();
                assert_eq!(events.next().await.unwrap().unwrap_err().kind(), ErrorKind::TooLarge);
            }
        });
    }
}
