//! etcd's Cluster service: lists and changes the members.

use std::time::{Duration, Instant};

use etcd_wire::messages::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberRequest, MembersResponse,
};
use kv_state::access::Need;
use raft_core::NodeId;
use raft_rpc::{
    AdminRequest, AdminResponse, MemberChange, MemberStatus, Request, Response, WireError,
};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use crate::{
    caller::Caller,
    errors::{self, GrpcResult, error, mismatch},
};

/// The interval between attempts to promote a new member.
const PROMOTE_INTERVAL: Duration = Duration::from_millis(250);

fn invalid_urls() -> Status {
    errors::bad_input("given member URLs are invalid")
}

/// Returns the address in a member's URL list, which must have exactly one entry.
fn address(urls: &[String]) -> GrpcResult<&str> {
    let [url] = urls else { return Err(invalid_urls()) };
    let address = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
    address.filter(|it| !it.contains('/')).ok_or_else(invalid_urls)
}

/// Derives the client address of a new member from its `peer` address, using the port offset of an existing `member`.
/// In etcd, a new member publishes its client URLs later.
fn client_address(member: &Member, peer: &str) -> Option<String> {
    let port = |address: &str| address.rsplit_once(':')?.1.parse::<u16>().ok();
    let (peers, clients) = (address(&member.peer_urls).ok()?, address(&member.client_urls).ok()?);
    let (host, peer_port) = (peer.rsplit_once(':')?.0, port(peer)?);
    let client_port = peer_port.wrapping_sub(port(peers)?).wrapping_add(port(clients)?);
    Some(format!("{host}:{client_port}"))
}

impl Caller {
    /// Lists the members. Unless the request is linearizable, falls back to the local view without a quorum, because
    /// that is when clients look for other endpoints.
    pub(crate) async fn members(&self, request: MemberListRequest) -> GrpcResult<MembersResponse> {
        let confirmed = self.member_request(AdminRequest::Members);
        if request.linearizable {
            return confirmed.await;
        }
        let knows_leader = self.view().role().leader.is_some();
        if knows_leader && let Ok(Ok(list)) = timeout(self.view().leaderless_max(), confirmed).await
        {
            return Ok(list);
        }
        self.authorize(Need::Something)?;
        let known = self.view().members();
        Ok(self.list(known))
    }

    /// Sends a membership request, and retries while another change is in progress: etcd's clients do not retry.
    async fn member_request(&self, request: AdminRequest) -> GrpcResult<MembersResponse> {
        let deadline = Instant::now() + self.timeout / 2;
        loop {
            match self.call_native(Request::Admin(request.clone())).await {
                Ok(Response::Admin(AdminResponse::Members { members, .. })) => {
                    return Ok(self.list(members));
                }
                Ok(other) => return Err(mismatch(&other)),
                Err(WireError::ChangeRefused { retry_after_ms: pause_ms @ 1.., .. })
                    if Instant::now() < deadline =>
                {
                    sleep(Duration::from_millis(pause_ms.into())).await;
                }
                Err(error) => return Err(self.status(&error)),
            }
        }
    }

    fn list(&self, members: Vec<MemberStatus>) -> MembersResponse {
        // A TLS client must not be directed to a plaintext URL.
        let has_tls = self.ctx.conn().is_encrypted() || self.view().requires_tls();
        let scheme = if has_tls { "https" } else { "http" };
        let member = |it: MemberStatus| Member {
            id: it.id,
            name: format!("node-{}", it.id),
            peer_urls: vec![format!("{scheme}://{}", it.peer_addr)],
            client_urls: vec![format!("{scheme}://{}", it.client_addr)],
            is_learner: !it.voter,
        };
        let members = members.into_iter().map(member).collect();
        // As in etcd, the header has no revision.
        let header = self.header(0);
        MembersResponse { header, members }
    }

    async fn change(&self, change: MemberChange) -> GrpcResult<MembersResponse> {
        self.member_request(AdminRequest::ChangeMembers { changes: vec![change] }).await
    }

    async fn find_member(&self, id: u64) -> GrpcResult<Member> {
        let members = self.member_request(AdminRequest::Members).await?.members;
        let found = members.into_iter().find(|it| it.id == id);
        found.ok_or_else(|| error(Code::NotFound, "member not found"))
    }

    /// Adds a member, always as a learner at first: a voter that has not started would count against the quorum.
    pub(crate) async fn add_member(
        &self,
        request: MemberAddRequest,
    ) -> GrpcResult<MemberAddResponse> {
        let before = self.member_request(AdminRequest::Members).await?.members;
        let peer = address(&request.peer_urls)?;
        let has_peer_addr = |it: &&Member| address(&it.peer_urls).is_ok_and(|it| it == peer);
        if before.iter().any(|it| has_peer_addr(&it)) {
            return Err(error(Code::FailedPrecondition, "Peer URLs already exists"));
        }
        let own = before.iter().find(|it| it.id == self.view().id().get());
        let client_addr = own.and_then(|own| client_address(own, peer)).ok_or_else(invalid_urls)?;
        let add = MemberChange::Add { peer_addr: peer.to_owned(), client_addr };
        let MembersResponse { header, members } = self.change(add).await?;
        let member = members.iter().find(has_peer_addr).cloned();
        if let Some(id) = member.as_ref().and_then(|it| NodeId::new(it.id))
            && !request.is_learner
        {
            // The request is already authorized, and the client's token may expire before the promotion.
            drop(tokio::spawn(self.as_node().promote_when_ready(id)));
        }
        Ok(MemberAddResponse { header, member, members })
    }

    /// Promotes a learner once it has caught up. Gives up if the learner is removed or this node stops.
    async fn promote_when_ready(self, id: NodeId) {
        // A follower may not have applied the addition yet.
        let mut is_known = false;
        while !self.view().is_stopping() {
            is_known = is_known || self.barrier().await.is_ok();
            let membership = self.view().membership();
            match membership.nodes().get(&id) {
                None if is_known => return,
                Some(_) if membership.is_voter(id) => return,
                // The learner has started. The leader rejects the promotion while it lags.
                Some(node) if node.storage_id.is_some() => {
                    drop(self.change(MemberChange::Promote { id: id.get() }).await);
                }
                Some(_) | None => {}
            }
            sleep(PROMOTE_INTERVAL).await;
        }
    }

    pub(crate) async fn update_member(
        &self,
        request: MemberRequest,
    ) -> GrpcResult<MembersResponse> {
        let member = self.find_member(request.id).await?;
        self.change(MemberChange::Move {
            id: request.id,
            peer_addr: address(&request.peer_urls)?.to_owned(),
            client_addr: address(&member.client_urls)?.to_owned(),
        })
        .await
    }

    pub(crate) async fn remove_member(
        &self,
        request: MemberRequest,
    ) -> GrpcResult<MembersResponse> {
        self.find_member(request.id).await?;
        self.change(MemberChange::Remove { id: request.id }).await
    }

    pub(crate) async fn promote_member(
        &self,
        request: MemberRequest,
    ) -> GrpcResult<MembersResponse> {
        if !self.find_member(request.id).await?.is_learner {
            let reason = "can only promote a learner member";
            return Err(error(Code::FailedPrecondition, reason));
        }
        let promoted = self.change(MemberChange::Promote { id: request.id }).await;
        promoted.map_err(|refused| match refused.code() {
            Code::FailedPrecondition => {
                let reason = "can only promote a learner member which is in sync with leader";
                error(Code::FailedPrecondition, reason)
            }
            _ => refused,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_address_keeps_port_offset() {
        let urls = |address: &str| vec![format!("http://{address}")];
        let member = Member {
            peer_urls: urls("127.0.0.1:4331"),
            client_urls: urls("127.0.0.1:3331"),
            ..Member::default()
        };
        let found = |peer| client_address(&member, peer);
        assert_eq!(found("127.0.0.1:4335").as_deref(), Some("127.0.0.1:3335"));
        assert_eq!(found("[::1]:4331").as_deref(), Some("[::1]:3331"));
        assert_eq!(found("host"), None);
    }
}
