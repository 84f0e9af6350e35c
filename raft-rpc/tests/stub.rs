//! A node that handles one kind of call of each service.

use bytes::Bytes;
use kv_types::{ttl::Ttls, *};
use raft_rpc::{Leader, Native, Reads, Speed, Write};
use tarpc::context::Context;

/// Passes batches to its closure, and responds to pings.
#[derive(Clone)]
pub(crate) struct Executes<F>(pub(crate) F);

impl<F, R> Native for Executes<F>
where
    F: FnOnce(Vec<TimedRequest>) -> R,
    R: Future<Output = Vec<Outcome<Response>>>,
{
    async fn execute(self, _: Context, batch: Vec<TimedRequest>) -> Vec<Outcome<Response>> {
        self.0(batch).await
    }

    async fn ping(self, _: Context) {}

    async fn status(self, _: Context) -> NodeStatus {
        unreachable!("not called here")
    }

    async fn describe(self, _: Context) -> Growing<NodeDescription> {
        unreachable!("not called here")
    }

    async fn login(self, _: Context, _: Growing<Login>) -> Outcome<Growing<LoggedIn>> {
        unreachable!("not called here")
    }

    async fn metrics(self, _: Context, _: bool) -> Outcome<String> {
        unreachable!("not called here")
    }

    async fn manage(self, _: Context, _: ManageRequest, _: u32) -> Outcome<ManageResponse> {
        unreachable!("not called here")
    }

    async fn execute_with_ttls(
        self,
        _: Context,
        _: Vec<(TimedRequest, Ttls)>,
    ) -> Vec<Outcome<Response>> {
        unreachable!("not called here")
    }

    async fn resume_watch(self, _: Context, _: WatchRequest, _: u32) -> Vec<Outcome<Response>> {
        unreachable!("not called here")
    }
}

/// Returns what it is sent.
#[derive(Clone)]
pub(crate) struct Echoes;

impl Leader for Echoes {
    async fn echo(self, _: Context, padding: Bytes) -> Bytes {
        padding
    }

    async fn access(self, _: Context) -> Bytes {
        Bytes::new()
    }

    async fn write(self, _: Context, _: Vec<Write>, _: u32) -> Vec<Outcome> {
        unreachable!("not called here")
    }

    async fn administer(self, _: Context, _: AdminRequest, _: u32) -> Outcome {
        unreachable!("not called here")
    }

    async fn query(self, _: Context, _: NodeQuery) -> Outcome<NodeReply> {
        unreachable!("not called here")
    }

    async fn measure(self, _: Context) -> Option<Speed> {
        unreachable!("not called here")
    }

    async fn read(self, _: Context, _: Vec<Bytes>, _: u32) -> Outcome<Reads> {
        unreachable!("not called here")
    }
}
