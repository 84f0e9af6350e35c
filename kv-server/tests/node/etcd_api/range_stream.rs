//! etcd's `RangeStream`: its chunks merge into the response of `Range`.

use etcd_wire::{
    client::{Answers, CallError, Channel},
    messages::{
        CompactionRequest, HeaderResponse, RangeRequest, RangeResponse, RangeStreamResponse,
    },
};
use kv_testbed::Setup;
use prost::Message as _;

async fn open(channel: &Channel, request: &RangeRequest) -> Answers<RangeStreamResponse> {
    channel.begin("etcdserverpb.KV/RangeStream", request).await.unwrap()
}

/// Reads the rest of a stream, and merges it into `merged`.
async fn merge(
    mut chunks: Answers<RangeStreamResponse>,
    mut merged: RangeResponse,
) -> Result<RangeResponse, CallError> {
    while let Some(chunk) = chunks.next().await? {
        let is_open = merged.header.is_none() && merged.count == 0 && !merged.more;
        assert!(is_open, "only the last chunk has a header, a count and `more`");
        assert!(chunk.encoded_len() < 2 << 20, "a chunk is at most a page");
        merged.merge(&*chunk.range_response.unwrap().encode_to_vec()).unwrap();
    }
    Ok(merged)
}

fn all() -> RangeRequest {
    RangeRequest { key: "k".into(), range_end: "l".into(), ..RangeRequest::default() }
}

#[test]
fn chunks_merge_into_the_range_response() {
    Setup::nodes(1).run(async |cluster| {
        let (channel, kv) = (cluster.etcd(1).await, cluster.client());
        for number in (0..70).rev() {
            kv.put(format!("k{number:02}"), "value").await.unwrap();
        }
        let mut requests = vec![
            RangeRequest { range_end: "".into(), key: "k07".into(), ..all() },
            RangeRequest { range_end: "a".into(), ..all() },
            RangeRequest { range_end: "\0".into(), key: "x".into(), ..all() },
            RangeRequest { count_only: true, limit: 3, ..all() },
            RangeRequest { keys_only: true, serializable: true, ..all() },
            RangeRequest { sort_target: 3, ..all() },
            RangeRequest { sort_order: 1, revision: 31, ..all() },
        ];
        let limits = [-1, 0, 1, 10, 11, 30, 69, 70, 71, i64::MAX];
        requests.extend(limits.map(|limit| RangeRequest { limit, ..all() }));
        for request in requests {
            let whole: RangeResponse =
                channel.ask("etcdserverpb.KV/Range", &request).await.unwrap();
            let merged = merge(open(&channel, &request).await, RangeResponse::default()).await;
            assert_eq!(merged.unwrap(), whole, "{request:?}");
        }
        for (request, code, text) in [
            (
                RangeRequest { sort_order: 2, min_mod_revision: 1, ..all() },
                12,
                "custom sort orders",
            ),
            (RangeRequest { max_create_revision: 1, ..all() }, 12, "revision filters"),
            (RangeRequest { revision: 999, ..all() }, 11, "is a future revision"),
            (RangeRequest::default(), 3, "key is not provided"),
        ] {
            let error = open(&channel, &request).await.next().await.unwrap_err();
            assert!(error.code == Some(code) && error.message.ends_with(text), "{error:?}");
        }
    });
}

#[test]
fn stream_keeps_its_revision_until_that_is_compacted() {
    Setup::nodes(1).run(async |cluster| {
        let kv = cluster.client();
        // Far more than flow control lets the node send ahead.
        for number in 0..300 {
            kv.put(format!("k{number:03}"), vec![7; 100_000]).await.unwrap();
        }
        let mut streams = Vec::new();
        for _ in 0..2 {
            let mut chunks = open(&cluster.etcd(1).await, &all()).await;
            let first = chunks.next().await.unwrap().unwrap().range_response.unwrap();
            streams.push((chunks, first));
        }
        kv.put("k299", "changed").await.unwrap();
        let (chunks, first) = streams.pop().unwrap();
        let merged = merge(chunks, first).await.unwrap();
        assert_eq!((merged.header.unwrap().revision, merged.count), (301, 300));
        assert!(merged.kvs.iter().all(|it| it.value.len() == 100_000), "a later write is not seen");

        let compaction = CompactionRequest { revision: 302, physical: false };
        let channel = cluster.etcd(1).await;
        let _: HeaderResponse = channel.ask("etcdserverpb.KV/Compact", &compaction).await.unwrap();
        let (chunks, first) = streams.pop().unwrap();
        let error = merge(chunks, first).await.map(drop).unwrap_err();
        assert_eq!(error.message, "etcdserver: mvcc: required revision has been compacted");
    });
}
