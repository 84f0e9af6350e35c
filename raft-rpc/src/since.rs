//! The protocol version of each service call. See [`Since`].

use kv_types::{
    Response, Since, SnapshotAsk, SnapshotPart, SnapshotRefusal, WireError, since::newest,
};

use crate::{
    ForwardRequest, ForwardResponse, KvRequest, KvResponse, PeerRequest, PeerResponse,
    RepairsRequest, RepairsResponse, SnapshotsRequest, SnapshotsResponse,
};

impl Since for KvRequest {
    fn since(&self) -> u16 {
        match self {
            Self::Execute { batch } => newest(batch.iter().map(|timed| &timed.request)),
            Self::Status {} | Self::Ping {} => 6,
            Self::Describe {} => 7,
            Self::Login { .. } | Self::Metrics { .. } => 8,
        }
    }
}

impl Since for KvResponse {
    fn since(&self) -> u16 {
        match self {
            Self::Execute(responses) => newest(responses),
            Self::Status(status) => status.role.since().max(status.storage.since()),
            Self::Ping(()) => 6,
            Self::Describe(_) => 7,
            Self::Login(_) | Self::Metrics(_) => 8,
        }
    }

    fn translate_errors(&mut self, version: u16) {
        match self {
            Self::Execute(responses) => translate(responses, version),
            // `Login` and `Metrics` are at least as new as every error, so they need no translation.
            Self::Status(_)
            | Self::Ping(())
            | Self::Describe(_)
            | Self::Login(_)
            | Self::Metrics(_) => {}
        }
    }
}

impl Since for ForwardRequest {
    fn since(&self) -> u16 {
        match self {
            // Forwarded commands are gated by the cluster's feature level instead.
            Self::Forward { batch: _ } => 6,
            Self::Administer { timeout_ms: _, request } => request.since(),
        }
    }
}

impl Since for ForwardResponse {
    fn since(&self) -> u16 {
        match self {
            Self::Forward(responses) => newest(responses),
            Self::Administer(response) => response.since(),
        }
    }

    fn translate_errors(&mut self, version: u16) {
        match self {
            Self::Forward(responses) => translate(responses, version),
            Self::Administer(response) => translate(std::slice::from_mut(response), version),
        }
    }
}

impl Since for PeerRequest {
    fn since(&self) -> u16 {
        match self {
            Self::Deliver { batch } => newest(batch.iter().map(|envelope| &envelope.msg)),
        }
    }
}

impl Since for PeerResponse {
    fn since(&self) -> u16 {
        match self {
            Self::Deliver(()) => 6,
        }
    }
}

impl Since for SnapshotsRequest {
    fn since(&self) -> u16 {
        match self {
            Self::Fetch { ask: SnapshotAsk::Describe { .. } | SnapshotAsk::Read { .. } } => 6,
        }
    }
}

impl Since for SnapshotsResponse {
    fn since(&self) -> u16 {
        match self {
            Self::Fetch(Ok(SnapshotPart::Description(_) | SnapshotPart::Chunk(_))) => 6,
            Self::Fetch(Err(
                SnapshotRefusal::NotNow { .. }
                | SnapshotRefusal::Unknown { .. }
                | SnapshotRefusal::Damaged { .. },
            )) => 6,
        }
    }
}

impl Since for RepairsRequest {
    fn since(&self) -> u16 {
        10
    }
}

impl Since for RepairsResponse {
    fn since(&self) -> u16 {
        10
    }
}

/// Replaces the errors that `version` does not support with older equivalents.
fn translate(responses: &mut [Result<Response, WireError>], version: u16) {
    for error in responses.iter_mut().filter_map(|response| response.as_mut().err()) {
        if error.since() > version {
            *error = error.clone().for_version(version);
        }
    }
}

#[cfg(test)]
mod tests {
    use kv_types::{
        Growing, Nested, Request, TimedRequest, Transaction, TransactionOperation, Update,
        WriteOperation, WriteRequest,
    };

    use super::*;

    #[test]
    fn a_batch_needs_the_version_of_its_newest_request() {
        let write = |operation| Request::Write(WriteRequest { tag: None, operation });
        let batch = |requests: Vec<Request>| KvRequest::Execute {
            batch: requests
                .into_iter()
                .map(|request| TimedRequest { timeout_ms: 1, request })
                .collect(),
        };
        let inner = TransactionOperation::Transaction(Nested::new(Transaction::default()));
        let old = write(WriteOperation::Transaction(Transaction {
            then: vec![inner],
            ..Transaction::default()
        }));
        let new = write(WriteOperation::Update(Growing(Update::default())));
        assert_eq!(batch(vec![]).since(), 6);
        assert_eq!(batch(vec![old.clone()]).since(), 6);
        assert_eq!(batch(vec![old.clone(), new, old]).since(), 7);
    }
}
