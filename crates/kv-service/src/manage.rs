//! The requests of operators for limits, clients, events and takeovers, and of backups for leases. No rate applies to the former,
//! so that a limit can always be lifted.

use std::time::Duration;

use kv_node::{
    base::{events::EventKind, read_request::Listing},
    monitor::{limits, survey},
};
use kv_state::{
    access::{Keys, Need},
    command,
};
use kv_telemetry::audit::{Record, ResponseRecord};
use kv_types::{
    Fault, KeyRange, Limit, LimitChange, LimitUse, Listed, ManageRequest, ManageResponse,
    NodeQuery, NodeReply, Outcome, Subject,
    calls::UnexpectedResponse,
    takeover::{TakeoverRequest, TakeoverResponse},
    ttl::CreatedLeases,
};

use super::{
    Operation, RequestContext, Service,
    admit::{Action, Pending},
};

/// The limits of one change that the timeline and the audit log name.
const NAMED_MAX: usize = 8;
/// The time for which a listing waits for a quorum. Without one, it shows the local state.
const USAGE_WAIT: Duration = Duration::from_secs(1);

impl Service {
    /// Executes an operator's request.
    ///
    /// # Errors
    /// It is denied, or has failed.
    pub async fn manage(
        &self,
        ctx: &RequestContext,
        request: ManageRequest,
        timeout: Duration,
    ) -> Outcome<ManageResponse> {
        ctx.record_requests(1);
        Ok(match request {
            ManageRequest::Limits => {
                let checked = self.auth_of(ctx).check_export();
                checked
                    .inspect_err(|error| self.deny(ctx, Operation::Admin, "list_limits", error))?;
                // A backup must not miss a limit. Half of the client's time is left for another node.
                let limits = self.current_limits(timeout / 2).await?;
                ManageResponse::Limits(limits.into_iter().map(|it| it.0).collect())
            }
            ManageRequest::LimitUsage => ManageResponse::LimitUsage(self.limit_usage(ctx).await?),
            ManageRequest::ChangeLimits(change) => {
                self.change_limits(ctx, &change, timeout).await?;
                ManageResponse::Changed
            }
            ManageRequest::Survey(what) => {
                self.authorize(ctx, Operation::Admin, "survey", Need::Operate)?;
                ManageResponse::Survey(survey::survey(&self.monitor, what).await)
            }
            ManageRequest::Disconnect { node, connection } => {
                ManageResponse::Disconnected(self.disconnect(ctx, node, connection).await?)
            }
            ManageRequest::CreatedLeases { after, upto } => {
                self.authorize(ctx, Operation::Lease, "list_leases", Need::Read(Keys::ALL))?;
                self.pace_read(ctx, Operation::Lease, timeout).await?;
                let read = self.list_internal(Listing::CreatedLeases { after, upto }, timeout / 2);
                let Listed::CreatedLeases { upto, ttls_ms } = read.await? else {
                    return Err(UnexpectedResponse.into());
                };
                ManageResponse::CreatedLeases(CreatedLeases { upto, ttls_ms })
            }
            ManageRequest::Takeover(request) => {
                ManageResponse::Takeover(self.take_over(ctx, request).await?)
            }
            ManageRequest::AccessDigest => {
                let checked = self.auth_of(ctx).check_export();
                checked.inspect_err(|error| {
                    self.deny(ctx, Operation::Admin, "access_digest", error)
                })?;
                ManageResponse::AccessDigest(self.access_digest(timeout / 2).await?)
            }
            ManageRequest::MayUse(range) => {
                let needs = [Need::Read, Need::Write].map(|need| need(Keys::Range(&range)));
                ManageResponse::MayUse(needs.into_iter().all(|need| self.permits(ctx, need)))
            }
        })
    }

    async fn access_digest(&self, timeout: Duration) -> Outcome<u64> {
        self.barrier(timeout).await?;
        let state = self.state.clone();
        // The auth revision reveals a change that was taken back, which the backup may have exported in between.
        let digest = move || Ok(state.access_digest()? ^ state.access().applied().revision());
        let stopping = Fault::ShuttingDown { node: self.local.node() };
        kv_runtime::spawn_blocking(digest).await.unwrap_or(Err(stopping))
    }

    async fn take_over(
        &self,
        ctx: &RequestContext,
        request: TakeoverRequest,
    ) -> Outcome<TakeoverResponse> {
        // Together, these amount to the role `root`.
        for need in [Need::Admin, Need::Operate, Need::Read(Keys::ALL), Need::Write(Keys::ALL)] {
            self.authorize(ctx, Operation::Admin, "takeover", need).map_err(|mut fault| {
                if let Fault::Denied { advice, .. } = &mut fault {
                    "use a user with the role `root`, or a node's admin socket".clone_into(advice);
                }
                fault
            })?;
        }
        let record = match &request {
            TakeoverRequest::Start { source, voters }
            | TakeoverRequest::StartEndingLeases { source, voters } => Some(
                Record::action("takeover")
                    .with("source", *source)
                    .with("voters", voters.clone())
                    .with("keeps_leases", matches!(request, TakeoverRequest::Start { .. })),
            ),
            TakeoverRequest::Rejoin(node) => Some(Record::action("rejoin").with("member", *node)),
            TakeoverRequest::Plan { .. }
            | TakeoverRequest::ListSuperseded
            | TakeoverRequest::Read(..)
            | TakeoverRequest::ReadAccess(_) => None,
        };
        let result = Box::pin(self.takeovers.execute(request)).await;
        if let Some(record) = record {
            self.record(
                ctx,
                Operation::Admin,
                ResponseRecord::Always(record),
                result.as_ref().err(),
                Duration::ZERO,
            );
        }
        result
    }

    async fn current_limits(&self, timeout: Duration) -> Outcome<Vec<(Limit, Option<u64>)>> {
        let Listed::Limits(limits) = self.list_internal(Listing::Limits, timeout).await? else {
            return Err(UnexpectedResponse.into());
        };
        Ok(limits)
    }

    /// An operator sees all limits. Another user sees their own, and those on the prefixes that they may use.
    async fn limit_usage(&self, ctx: &RequestContext) -> Outcome<Vec<LimitUse>> {
        self.authorize(ctx, Operation::Admin, "list_limits", Need::Something)?;
        let limits = if self.view.role().leader.is_some()
            && let Ok(limits) = self.current_limits(USAGE_WAIT).await
        {
            limits
        } else {
            limits::list(&self.monitor).await?
        };
        let auth = self.auth_of(ctx);
        let sees_all = auth.permits(Need::Operate) || auth.permits(Need::Admin);
        let viewer = (!sees_all).then(|| ctx.principal.name());
        let mut usage = limits::usage(&self.monitor, limits, viewer).await;
        usage.retain(|it| match &it.limit.subject {
            _ if sees_all => true,
            Subject::Prefix(prefix) => {
                let range = KeyRange::prefix(prefix.clone());
                auth.permits(Need::Read(Keys::Range(&range)))
                    || auth.permits(Need::Write(Keys::Range(&range)))
            }
            Subject::User(name) => name == ctx.principal.name(),
            Subject::EveryUser => {
                self.auth.live.limits().own(ctx.principal.name(), it.limit.resource).is_none()
            }
        });
        Ok(usage)
    }

    async fn change_limits(
        &self,
        ctx: &RequestContext,
        change: &LimitChange,
        timeout: Duration,
    ) -> Outcome<()> {
        let (action, limits) = match change {
            LimitChange::Set(limits) | LimitChange::AddMissing(limits) => ("set", limits),
            LimitChange::Remove(limits) => ("remove", limits),
            LimitChange::Counted(_) => {
                return Err(Fault::BadInput { reason: "only the leader counts keys".to_owned() });
            }
        };
        let (auth, summary) = (self.auth_of(ctx), summarize(limits, action == "set"));
        let audit = Record::action(&format!("{action}_limits")).with("limits", summary.as_str());
        let (audit, command) = (ResponseRecord::Always(audit), command::change_limits(change));
        let checked = async {
            auth.check(Need::Admin)?;
            command::validate(command.clone())
                .map_err(|error| Fault::BadInput { reason: error.to_string() })?;
            self.check_standby(ctx).await
        };
        if let Err(error) = checked.await {
            self.record(ctx, Operation::Admin, audit, Some(&error), Duration::ZERO);
            return Err(error);
        }
        // Like a change of access, it is in force at a healthy node when that responds.
        let write = Action::Write {
            command,
            return_previous: false,
            returns_data: false,
            changes_access: true,
            operations: 0,
        };
        self.call_alone(Pending::new(ctx, auth, Operation::Admin, write, audit, timeout))
            .await
            .answer?;
        let verb = if action == "set" { "set" } else { "removed" };
        self.local
            .events
            .add(EventKind::Limit, &format!("user {} has {verb} {summary}", ctx.principal));
        Ok(())
    }

    async fn disconnect(&self, ctx: &RequestContext, node: u64, connection: u64) -> Outcome<bool> {
        let result = async {
            self.auth_of(ctx).check(Need::Operate)?;
            match survey::ask(&self.monitor, node, NodeQuery::Disconnect(connection)).await {
                Ok(reply) => Ok(reply == NodeReply::Disconnected(true)),
                Err(reason) => {
                    let reason = format!("node {node} does not respond: {reason}").into();
                    Err(Fault::ChangeRefused { node: self.local.node(), reason, retry_after_ms: 0 })
                }
            }
        };
        let result = result.await;
        let record =
            Record::action("disconnect").with("connection", format!("{node}-{connection}"));
        self.record(
            ctx,
            Operation::Admin,
            ResponseRecord::Always(record),
            result.as_ref().err(),
            Duration::ZERO,
        );
        result
    }
}

fn summarize(limits: &[Limit], with_values: bool) -> String {
    let describe = |Limit { subject, resource, max }: &Limit| match with_values {
        true => format!("`{}` to {} on {subject}", resource.name(), resource.show(*max)),
        false => format!("`{}` on {subject}", resource.name()),
    };
    let mut parts = Vec::from_iter(limits.iter().take(NAMED_MAX).map(describe));
    parts.extend(
        (limits.len() > NAMED_MAX).then(|| format!("and {} more", limits.len() - NAMED_MAX)),
    );
    parts.join(", ")
}
