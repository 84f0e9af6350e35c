//! etcd's Cluster service: lists and changes the members.
//!
//! A new member always starts as a learner, because a voter that has not started would count against the quorum. If the
//! client asked for a voter, the membership marks it for promotion.

mod reconfig_check;

use std::time::Duration;

use etcd_wire::messages::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberRequest, MembersResponse,
};
use kv_service::{main_address, peer_addresses, url_address};
use kv_state::access::Need;
use kv_types::{
    ChangeRefusal, Fault, Growing, MemberChange, MemberStatus, MemberUpdate, NewMember, Revision,
    calls::{self, Call},
};
use raft_core::{Membership, NodeId};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use self::reconfig_check::{Voter, check_addition, check_removal, not_enough_started, unhealthy};
use crate::{
    caller::Caller,
    errors::{self, GrpcResult, error},
};

/// The interval at which a promotion is retried while a connected learner catches up.
const CATCH_UP_POLL: Duration = Duration::from_millis(100);

fn invalid_urls() -> Status {
    errors::bad_input("given member URLs are invalid")
}

fn peer_url_exists() -> Status {
    error(Code::FailedPrecondition, "Peer URLs already exists")
}

/// Checks that `urls` are valid, and that no member other than `owner` has one of their addresses.
fn check_peer_urls(
    membership: &Membership,
    urls: &[String],
    owner: Option<NodeId>,
) -> GrpcResult<String> {
    let main = main_address(urls).map_err(|_reason| invalid_urls())?;
    let others = membership.nodes().keys().filter(|id| Some(**id) != owner);
    let taken: Vec<String> = others.flat_map(|id| peer_addresses(membership, *id)).collect();
    match urls.iter().filter_map(|url| url_address(url).ok()).any(|it| taken.contains(&it)) {
        true => Err(peer_url_exists()),
        false => Ok(main),
    }
}

impl Caller {
    /// Lists the members. Unless the request is linearizable, falls back to the local view without a quorum, because
    /// that is when clients look for other endpoints.
    pub(crate) async fn members(&self, request: MemberListRequest) -> GrpcResult<MembersResponse> {
        let confirmed = self.member_request(calls::members());
        if request.linearizable {
            confirmed.await?;
        } else {
            let knows_leader = self.view().role().leader.is_some();
            if !knows_leader
                || !timeout(self.view().leaderless_max(), confirmed)
                    .await
                    .is_ok_and(|it| it.is_ok())
            {
                self.authorize(Need::Something)?;
            }
        }
        Ok(self.list(self.view().members()))
    }

    /// Sends a membership request, and retries while another change is in progress: etcd's clients do not retry.
    async fn member_request(
        &self,
        call: Call<(Revision, Vec<MemberStatus>)>,
    ) -> GrpcResult<Vec<MemberStatus>> {
        let deadline = Instant::now() + self.timeout / 2;
        loop {
            match self.call_native(call.clone()).await {
                Ok((_revision, members)) => return Ok(members),
                Err(Fault::ChangeRefused { retry_after_ms: pause_ms @ 1.., .. })
                    if Instant::now() < deadline =>
                {
                    sleep(Duration::from_millis(pause_ms.into())).await;
                }
                Err(Fault::ChangeRefused {
                    reason: ChangeRefusal::PeerUrlInUse { .. }, ..
                }) => {
                    return Err(peer_url_exists());
                }
                Err(Fault::ChangeRefused {
                    reason: ChangeRefusal::TooManyLearners { .. }, ..
                }) => {
                    return Err(error(
                        Code::FailedPrecondition,
                        "too many learner members in cluster",
                    ));
                }
                Err(error) => return Err(self.status(&error)),
            }
        }
    }

    /// Describes `members`, with the names and URLs that this node knows.
    fn list(&self, members: Vec<MemberStatus>) -> MembersResponse {
        let membership = self.view().known_membership();
        let members =
            members.into_iter().map(|it| self.describe_member(&it, &membership)).collect();
        // As in etcd, the header has no revision.
        MembersResponse { header: self.header(Revision::ZERO), members }
    }

    fn describe_member(&self, status: &MemberStatus, membership: &Membership) -> Member {
        let (id, as_requested) =
            (NodeId::new(status.id), self.view().settings().policies().lists_members_as_requested);
        let attributes = id.and_then(|id| membership.attributes().get(&id));
        let has_tls = self.ctx.conn().is_encrypted() || self.view().requires_tls();
        let scheme = if has_tls { "https" } else { "http" };
        let or_derived = |urls: Option<&Vec<String>>, address: &str| match urls
            .filter(|urls| !urls.is_empty())
        {
            Some(urls) => urls.clone(),
            None if address.is_empty() => Vec::new(),
            None => vec![format!("{scheme}://{address}")],
        };
        let peer_urls = or_derived(attributes.map(|it| &it.peer_urls), &status.peer_addr);
        let mut client_urls = or_derived(attributes.map(|it| &it.client_urls), &status.client_addr);
        // A TLS client must not be directed to a plaintext URL. With etcd's flags, such a URL is a listener without TLS.
        if has_tls && !as_requested {
            if client_urls.iter().any(|url| url.starts_with("https:")) {
                client_urls.retain(|url| !url.starts_with("http:"));
            }
            for url in client_urls.iter_mut().filter(|url| url.starts_with("http:")) {
                url.replace_range(.."http".len(), "https");
            }
        }
        let has_run =
            status.voter || id.and_then(|id| membership.nodes().get(&id)?.storage_id).is_some();
        if !has_run {
            client_urls.clear();
        }
        let name = match attributes.filter(|it| !it.name.is_empty()) {
            Some(attributes) => attributes.name.clone(),
            None if client_urls.is_empty() => String::new(),
            None => format!("node-{}", status.id),
        };
        let counts_as_voter =
            status.voter || as_requested && attributes.is_some_and(|it| it.promote_when_ready);
        Member { id: status.id, name, peer_urls, client_urls, is_learner: !counts_as_voter }
    }

    async fn change(&self, change: MemberChange) -> GrpcResult<Vec<MemberStatus>> {
        self.member_request(calls::change_members(vec![change])).await
    }

    /// Authorizes a change, and returns the current members.
    async fn members_before_change(&self) -> GrpcResult<Vec<MemberStatus>> {
        self.authorize(Need::Operate)?;
        self.member_request(calls::members()).await
    }

    /// Returns the voters if `etcd.strict-reconfig-check` is set. The check needs no quorum.
    fn checked_voters(&self) -> GrpcResult<Option<Vec<Voter>>> {
        self.authorize(Need::Operate)?;
        let view = self.view();
        let voter = |it: &Member| {
            let connected_for = NodeId::new(it.id).and_then(|id| {
                if id == view.id() { Some(Duration::MAX) } else { view.connected_for(id) }
            });
            Voter { id: it.id, is_started: !it.name.is_empty(), connected_for }
        };
        let voters = || {
            self.list(view.members())
                .members
                .iter()
                .filter(|it| !it.is_learner)
                .map(voter)
                .collect()
        };
        Ok(view.settings().members.strict_reconfig_check.then(voters))
    }

    pub(crate) async fn add_member(
        &self,
        request: MemberAddRequest,
    ) -> GrpcResult<MemberAddResponse> {
        let MemberAddRequest { peer_urls, is_learner } = request;
        main_address(&peer_urls).map_err(|_reason| invalid_urls())?;
        if let Some(voters) = self.checked_voters()? {
            check_addition(&voters, is_learner)?;
        }
        self.members_before_change().await?;
        let address = check_peer_urls(&self.view().membership(), &peer_urls, None)?;
        let new = NewMember {
            peer_urls: peer_urls.clone(),
            promote_when_ready: !is_learner,
            learners_max: self.view().settings().members.learners_max,
            ..NewMember::default()
        };
        let after = self.change(MemberChange::AddByUrls(Growing(new))).await?;
        let id = after.iter().find(|it| it.peer_addr == address).and_then(|it| NodeId::new(it.id));
        let MembersResponse { header, mut members } = self.list(after);
        // A follower may not have received the addition yet.
        let member = members.iter_mut().find(|it| NodeId::new(it.id) == id).map(|member| {
            let is_learner =
                is_learner || !self.view().settings().policies().lists_members_as_requested;
            *member = Member { id: member.id, peer_urls, is_learner, ..Member::default() };
            member.clone()
        });
        Ok(MemberAddResponse { header, member, members })
    }

    async fn find_member(&self, id: u64) -> GrpcResult<MemberStatus> {
        let found = self.members_before_change().await?.into_iter().find(|it| it.id == id);
        found.ok_or_else(|| error(Code::NotFound, "member not found"))
    }

    pub(crate) async fn update_member(
        &self,
        request: MemberRequest,
    ) -> GrpcResult<MembersResponse> {
        let (id, peer_urls) = (self.view().node_of_member(request.id), request.peer_urls);
        self.find_member(id).await?;
        check_peer_urls(&self.view().membership(), &peer_urls, NodeId::new(id))?;
        let update = MemberUpdate { id, peer_urls: peer_urls.clone(), ..MemberUpdate::default() };
        let change = MemberChange::Update(Growing(update));
        let mut response = self.list(self.change(change).await?);
        if let Some(member) = response.members.iter_mut().find(|it| it.id == id) {
            member.peer_urls = peer_urls;
        }
        Ok(response)
    }

    pub(crate) async fn remove_member(
        &self,
        request: MemberRequest,
    ) -> GrpcResult<MembersResponse> {
        let id = self.view().node_of_member(request.id);
        if let Some(voters) = self.checked_voters()? {
            check_removal(&voters, id)?;
        }
        let member = self.find_member(id).await?;
        if member.voter && self.view().members().iter().filter(|it| it.voter).count() == 1 {
            return Err(not_enough_started());
        }
        match self.change(MemberChange::Remove { id }).await {
            Ok(members) => Ok(self.list(members)),
            // The healthy voters would not be a majority.
            Err(refused) if refused.code() == Code::FailedPrecondition => Err(unhealthy()),
            Err(other) => Err(other),
        }
    }

    pub(crate) async fn promote_member(
        &self,
        request: MemberRequest,
    ) -> GrpcResult<MembersResponse> {
        let id = self.view().node_of_member(request.id);
        let member = self.find_member(id).await?;
        if !self.describe_member(&member, &self.view().membership()).is_learner {
            return Err(error(Code::FailedPrecondition, "can only promote a learner member"));
        }
        // etcd promotes a learner as soon as it has the log, whereas it must keep up for an election timeout here.
        let deadline = Instant::now() + self.view().leaderless_max().min(self.timeout / 2);
        let is_connected = || {
            NodeId::new(id)
                .is_some_and(|id| id == self.view().id() || self.view().connected_for(id).is_some())
        };
        loop {
            match self.change(MemberChange::Promote { id }).await {
                Ok(members) => return Ok(self.list(members)),
                Err(other) if other.code() != Code::FailedPrecondition => return Err(other),
                Err(_) if is_connected() && Instant::now() < deadline => sleep(CATCH_UP_POLL).await,
                Err(_) => {
                    let reason = "can only promote a learner member which is in sync with leader";
                    return Err(error(Code::FailedPrecondition, reason));
                }
            }
        }
    }
}
