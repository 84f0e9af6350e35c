//! The benchmark's requests, over each store's own protocol.

use bytes::Bytes;
use etcd_wire::{
    client::Channel,
    messages::{
        Operation, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, TxnRequest,
        TxnResponse,
    },
};
use kv_client::{Client, DEFAULT_TIMEOUT, between};
use lsm_store::bench::Outcome;
use prost::Message;
use tokio::time::timeout;

/// A connection to one of the clusters. Clones share the connection.
#[derive(Clone)]
pub(crate) enum Connection {
    Ours(Client),
    Etcd(Channel),
}

fn put(key: Bytes, value: Bytes) -> PutRequest {
    PutRequest { key, value, ..PutRequest::default() }
}

/// Calls an etcd method with the native client's default timeout.
pub(crate) async fn call<A: Message + Default>(
    etcd: &Channel,
    method: &str,
    message: &impl Message,
) -> Outcome<A> {
    Ok(timeout(DEFAULT_TIMEOUT, etcd.ask(method, message)).await??)
}

async fn range(etcd: &Channel, key: Bytes, end: Bytes) -> Outcome<Vec<(Bytes, Bytes)>> {
    let request = RangeRequest { key, range_end: end, ..RangeRequest::default() };
    let found: RangeResponse = call(etcd, "etcdserverpb.KV/Range", &request).await?;
    Ok(found.kvs.into_iter().map(|found| (found.key, found.value)).collect())
}

impl Connection {
    pub(crate) async fn put(&mut self, key: Bytes, value: Bytes) -> Outcome<()> {
        match self {
            Self::Ours(client) => Ok(client.put(key, value).await.map(drop)?),
            Self::Etcd(etcd) => {
                call::<PutResponse>(etcd, "etcdserverpb.KV/Put", &put(key, value)).await.map(drop)
            }
        }
    }

    /// Writes all items atomically. etcd accepts at most 128.
    pub(crate) async fn put_many(&mut self, items: Vec<(Bytes, Bytes)>) -> Outcome<()> {
        match self {
            Self::Ours(client) => Ok(client.put_many(items).await.map(drop)?),
            Self::Etcd(etcd) => {
                let puts = items.into_iter().map(|(key, value)| Operation::Put(put(key, value)));
                let success = puts.map(|put| RequestOp { request: Some(put) }).collect();
                let request = TxnRequest { success, ..TxnRequest::default() };
                call::<TxnResponse>(etcd, "etcdserverpb.KV/Txn", &request).await.map(drop)
            }
        }
    }

    /// Reads a key linearizably.
    pub(crate) async fn get(&mut self, key: Bytes) -> Outcome<Option<Bytes>> {
        match self {
            Self::Ours(client) => Ok(client.get(key).await?.map(|found| found.value)),
            Self::Etcd(etcd) => {
                let found = range(etcd, key, Bytes::new()).await?.pop();
                Ok(found.map(|(_key, value)| value))
            }
        }
    }

    /// Reads the keys in `start..end` linearizably.
    pub(crate) async fn range(&mut self, start: Bytes, end: Bytes) -> Outcome<Vec<(Bytes, Bytes)>> {
        match self {
            Self::Ours(client) => {
                let page = client.range(between(start, end)).await?;
                if page.next.is_some() {
                    return Err("a range did not fit in one page".into());
                }
                Ok(page.items.into_iter().map(|item| (item.key, item.value)).collect())
            }
            Self::Etcd(etcd) => range(etcd, start, end).await,
        }
    }
}
