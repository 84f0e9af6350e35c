//! Membership and leadership: queries and changes for operators.
//!
//! Part of [`Cluster`]. A call returns when the change is complete. Changes are idempotent, so the client retries them
//! until its deadline, and callers may too.

use std::time::Duration;

use kv_types::{MemberChange, MemberStatus, Revision, calls};
use tokio::time::{Instant, sleep};

use crate::admin::cluster::Cluster;
use crate::error::{Effect, Error, ErrorKind, Result};

/// The members of a cluster.
///
/// [Example](Cluster::members)
#[non_exhaustive]
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Members {
    /// The revision of the store at the time of the list.
    pub revision: Revision,
    /// All members, by id.
    pub members: Vec<MemberStatus>,
}

/// A node that was added, and has yet to be started.
///
/// [Example](Cluster::add_learner)
#[non_exhaustive]
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewMember {
    /// The node's id, which is never reused.
    pub id: u64,
    /// The id of the cluster, 32 hexadecimal digits.
    pub cluster_id: String,
}

/// How often to look for the new leader after a transfer.
const POLL: Duration = Duration::from_millis(10);

impl Cluster {
    /// Lists the members, including every change completed before this call.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let known = kv.cluster().members().await?;
    /// assert_eq!(known.members.len(), 1);
    /// assert!(known.members[0].voter);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Any read error.
    pub async fn members(&self) -> Result<Members> {
        let (revision, members) = self.client().call(calls::members()).await?;
        Ok(Members { revision, members })
    }

    /// Adds a node with these addresses, `host:port`. Start it afterwards, with the id returned here. It begins as a learner:
    /// it receives the log, but has no vote until it is [promoted](Self::promote).
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let added = kv.cluster().add_learner("10.0.0.2:4331", "10.0.0.2:3331").await?;
    /// println!("kv-server run --id {} --join --cluster-id {} …", added.id, added.cluster_id);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Refused`] if an address belongs to a member, or another change is in progress; or any
    /// write error.
    pub async fn add_learner(
        &self,
        peer_addr: impl Into<String>,
        client_addr: impl Into<String>,
    ) -> Result<NewMember> {
        let (peer_addr, client_addr) = (peer_addr.into(), client_addr.into());
        let change = MemberChange::Add { peer_addr: peer_addr.clone(), client_addr };
        let members = self.change(vec![change]).await?.members;
        let added = members.iter().find(|member| member.peer_addr == peer_addr);
        let cluster_id = self.client().directory().cluster_id();
        match (added, cluster_id) {
            (Some(added), Some(id)) => Ok(NewMember { id: added.id, cluster_id: id.to_string() }),
            (None, _) | (_, None) => Err(Error::new(
                ErrorKind::Protocol,
                Effect::Unknown,
                "the new node is missing from the list of members",
                "the client and the node are incompatible; check their versions",
            )),
        }
    }

    /// Makes a learner a voter.
    ///
    /// ```
    /// # kv_server::testing::run_on(3, async |cluster| {
    /// # let kv = cluster.client();
    /// # kv.cluster().demote(3).await?;
    /// use std::time::Duration;
    /// use kv_client::ErrorKind;
    ///
    /// // Node 3 is a learner, which may still be catching up.
    /// while let Err(error) = kv.cluster().promote(3).await {
    ///     assert_eq!(error.kind(), ErrorKind::Refused, "{error}");
    ///     tokio::time::sleep(Duration::from_millis(100)).await;
    /// }
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Refused`] if the learner is unreachable, or has not caught up yet; or any write error.
    pub async fn promote(&self, id: u64) -> Result<Members> {
        self.change(vec![MemberChange::Promote { id }]).await
    }

    /// Makes a voter a learner, which still receives the log.
    ///
    /// ```
    /// # kv_server::testing::run_on(3, async |cluster| {
    /// # let kv = cluster.client();
    /// // Before maintenance: writes no longer depend on this node.
    /// let all = kv.cluster().demote(3).await?.members;
    /// assert!(!all[2].voter);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Refused`] if no majority of the remaining voters is reachable; or any write error.
    pub async fn demote(&self, id: u64) -> Result<Members> {
        self.change(vec![MemberChange::Demote { id }]).await
    }

    /// Removes a member permanently. The node stops; if it is the leader, it transfers leadership first.
    ///
    /// ```
    /// # kv_server::testing::run_on(3, async |cluster| {
    /// # let kv = cluster.client();
    /// let left = kv.cluster().remove(3).await?.members;
    /// assert_eq!(left.len(), 2);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Refused`] if no majority of the remaining voters is reachable; or any write error.
    pub async fn remove(&self, id: u64) -> Result<Members> {
        self.change(vec![MemberChange::Remove { id }]).await
    }

    /// Removes a member permanently and makes a learner a voter, in one step, so that the number of voters stays the same.
    ///
    /// ```
    /// # kv_server::testing::run_on(3, async |cluster| {
    /// # let kv = cluster.client();
    /// # kv.cluster().demote(3).await?;
    /// use std::time::Duration;
    /// use kv_client::ErrorKind;
    ///
    /// // Node 3 is a learner, which may still be catching up.
    /// while let Err(error) = kv.cluster().replace(2, 3).await {
    ///     assert_eq!(error.kind(), ErrorKind::Refused, "{error}");
    ///     tokio::time::sleep(Duration::from_millis(100)).await;
    /// }
    /// assert_eq!(kv.cluster().members().await?.members.len(), 2);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The same as [`promote`](Self::promote) and [`remove`](Self::remove).
    pub async fn replace(&self, remove: u64, promote: u64) -> Result<Members> {
        self.change(vec![MemberChange::Replace { remove, promote }]).await
    }

    /// Changes the addresses of a member.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let added = kv.cluster().add_learner("10.0.0.2:4331", "10.0.0.2:3331").await?;
    /// let all = kv.cluster().relocate(added.id, "10.0.0.9:4331", "10.0.0.9:3331").await?.members;
    /// assert_eq!(all[1].client_addr, "10.0.0.9:3331");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Refused`] if an address belongs to another member; or any write error.
    pub async fn relocate(
        &self,
        id: u64,
        peer_addr: impl Into<String>,
        client_addr: impl Into<String>,
    ) -> Result<Members> {
        let (peer_addr, client_addr) = (peer_addr.into(), client_addr.into());
        self.change(vec![MemberChange::Move { id, peer_addr, client_addr }]).await
    }

    /// Transfers leadership to the voter `to`, or to the most up-to-date one. Returns the new leader.
    ///
    /// ```
    /// # kv_server::testing::run_on(3, async |cluster| {
    /// # let kv = cluster.client();
    /// let leader = kv.cluster().transfer_leadership(Some(2)).await?;
    /// assert_eq!(leader, 2);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Refused`] if that node is not a voter, is unreachable, or did not take over; or any
    /// write error.
    pub async fn transfer_leadership(&self, to: Option<u64>) -> Result<u64> {
        let until = Instant::now() + self.client().default_timeout();
        // Name the current leader, so that a retry does not transfer leadership a second time.
        let from = if to.is_some() { None } else { self.leader_since(0).await };
        let (mut known, term) = self.client().call(calls::transfer_leader(from, to)).await?;
        loop {
            match known {
                Some(leader) if to.is_none_or(|to| to == leader) => return Ok(leader),
                Some(leader) => {
                    return Err(Error::new(
                        ErrorKind::Refused,
                        Effect::None,
                        format!("node {leader} was elected instead"),
                        "try again",
                    ));
                }
                None if Instant::now() >= until => {
                    return Err(Error::new(
                        ErrorKind::NoLeader,
                        Effect::None,
                        "the leader has stepped down, and there is no new one yet",
                        "`kvctl status` shows the leader",
                    ));
                }
                None => sleep(POLL).await,
            }
            known = self.leader_since(term).await;
        }
    }

    /// Returns the leader of the highest term known to any endpoint, if that is at least `term`. It need not be an
    /// endpoint.
    async fn leader_since(&self, term: u64) -> Option<u64> {
        let report = self.report().await;
        let statuses = report.nodes.iter().filter_map(|node| node.status.as_ref().ok());
        let newest = statuses.max_by_key(|status| (status.term, status.leader))?;
        newest.leader.filter(|_leader| newest.term >= term)
    }

    pub(crate) async fn change(&self, changes: Vec<MemberChange>) -> Result<Members> {
        let (revision, members) = self.client().call(calls::change_members(changes)).await?;
        Ok(Members { revision, members })
    }
}
