//! The gRPC health service, `grpc.health.v1.Health`.

use etcd_wire::messages::{
    HealthListResponse, HealthRequest, HealthResponse, Nothing, ServingStatus,
};
use futures::{Stream, stream};
use tonic::Status;

use crate::{caller::Caller, errors::GrpcResult};

/// Sends the status of a service, and then each change of it.
pub(crate) fn watch(
    caller: Caller,
    request: HealthRequest,
) -> impl Stream<Item = GrpcResult<HealthResponse>> + Send + 'static {
    let state = (caller.clone(), caller.view().roles(), request.service, None);
    let changes = stream::unfold(state, |(caller, mut roles, service, sent)| async move {
        loop {
            let status = caller.serving_status(&service);
            if sent != Some(status) {
                return Some((Ok(response(status)), (caller, roles, service, Some(status))));
            }
            roles.changed().await.ok()?;
        }
    });
    caller.until_interrupted(changes)
}

impl Caller {
    /// etcd knows only the service with the empty name, and is serving even without a leader.
    fn serving_status(&self, service: &str) -> ServingStatus {
        match self.view().settings().policies().has_etcd_probes {
            true if !service.is_empty() => ServingStatus::ServiceUnknown,
            false if self.view().role().leader.is_none() => ServingStatus::NotServing,
            true | false => ServingStatus::Serving,
        }
    }

    pub(crate) async fn health(&self, request: HealthRequest) -> GrpcResult<HealthResponse> {
        match self.serving_status(&request.service) {
            ServingStatus::ServiceUnknown => Err(Status::not_found("unknown service")),
            status => Ok(response(status)),
        }
    }

    pub(crate) async fn list_health(&self, _request: Nothing) -> GrpcResult<HealthListResponse> {
        Ok(HealthListResponse {
            statuses: [(String::new(), response(self.serving_status("")))].into(),
        })
    }
}

fn response(status: ServingStatus) -> HealthResponse {
    HealthResponse { status: status.into() }
}
