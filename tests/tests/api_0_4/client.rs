//! The public items that release 0.4.0 added to `kv_client`.

mod root {
    use kv_client::Stamp;

    use bytes::Bytes;
    use kv_client::{Access, Attempt, Client, ClientBuilder, IntoBytes, Lock, NodeReport, Watch};
    use raft_rpc::Change;
    use std::ffi::OsString;
    use std::time::SystemTime;

    calls! {
        Access::rotate_token_key(it: &Access) -> impl Future<Output = kv_client::Result<()>>;
        Client::scoped(it: &Client, prefix: impl IntoBytes) -> Client;
        Client::scope(it: &Client) -> &Bytes;
        Client::from_env() -> impl Future<Output = kv_client::Result<Client>>;
        Client::stamps(it: &Client, changes: &[Change]) -> impl Future<Output = kv_client::Result<Vec<Stamp>>>;
        Client::stamps_of(it: &Client, revisions: impl IntoIterator<Item = u64>) -> impl Future<Output =
            kv_client::Result<Vec<Stamp>>>;
        Client::revision_at(it: &Client, time: SystemTime) -> impl Future<Output = kv_client::Result<u64>>;
        Client::record_backup(it: &Client, covers: SystemTime) -> impl Future<Output = kv_client::Result<()>>;
        Client::etcd_lock(it: &Client, name: impl IntoBytes) -> Lock;
        [T] Client::transact_scoped(it: &Client, body: impl AsyncFnOnce(&mut Attempt) -> kv_client::Result<T> + Clone)
            -> impl Future<Output = kv_client::Result<T>>;
        [T, E: From<kv_client::Error>] Client::try_transact(it: &Client, body: impl AsyncFnOnce(&mut Attempt) ->
            kv_client::Result<T, E> + Clone) -> impl Future<Output = kv_client::Result<T, E>>;
        ClientBuilder::allow_plaintext_secrets(it: ClientBuilder, allow: bool) -> ClientBuilder;
        ClientBuilder::from_env() -> kv_client::Result<ClientBuilder>;
        [K: Into<OsString>, V: Into<OsString>] ClientBuilder::from_vars(vars: impl IntoIterator<Item = (K, V)>) ->
            kv_client::Result<ClientBuilder>;
        Watch::since(it: Watch, time: SystemTime) -> Watch;
    }

    fields! {
        NodeReport { name: Option<String> }
        Stamp { time: Option<SystemTime>, user: Option<String> }
    }

    traits! {
        Clone, PartialEq, Eq, std::fmt::Debug, Default, Send => Stamp;
    }
}

mod operation {
    use kv_client::operation::{ConditionalDelete, Count, Delete, DeleteRange, Get, Range};
    use kv_client::{Deleted, LockGuard};
    use std::time::SystemTime;

    calls! {
        ConditionalDelete::fenced_by(it: ConditionalDelete, guard: &LockGuard) -> ConditionalDelete;
        Count::at_time(it: Count, time: SystemTime) -> Count;
        Delete::fenced_by(it: Delete, guard: &LockGuard) -> Delete;
        DeleteRange::fenced_by(it: DeleteRange, guard: &LockGuard) -> DeleteRange;
        DeleteRange::in_batches(it: DeleteRange) -> impl Future<Output = kv_client::Result<Deleted>>;
        Get::at_time(it: Get, time: SystemTime) -> Get;
        Range::at_time(it: Range, time: SystemTime) -> Range;
    }
}

mod tls {
    use kv_client::tls::{
        Certificate, Protocols, Revocations, TlsAcceptor, Validity, Verifier, Version, host_of,
        self_sign,
    };
}

mod transaction {
    use kv_client::LockGuard;
    use kv_client::transaction::Txn;

    calls! {
        Txn::fenced_by(it: Txn, guard: &LockGuard) -> Txn;
    }
}

mod typed {
    use kv_client::typed::{Cache, Snapshot};

    use kv_client::typed::Typed;

    fn methods_of_generic_types() {
        let _method = Cache::<u64>::snapshot;
        let _method = Cache::<u64>::changed;
        let _method = Cache::<u64>::wait_for_revision;
        let _method = Cache::<u64>::sync;
        let _method = Cache::<u64>::staleness;
        let _method = Cache::<u64>::error;
        let _method = Snapshot::<u64>::revision;
        let _method = Snapshot::<u64>::iter;
        let _method = Snapshot::<u64>::errors;
        let _method = Snapshot::<u64>::len;
        let _method = Snapshot::<u64>::is_empty;
        let _method = Typed::<u64>::cache;
    }
}
