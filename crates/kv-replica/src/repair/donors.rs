//! [`Donors`]: sends each request of one round to the members in turn, until one can serve it.

use bytes::Bytes;
use kv_types::{KeyVersion, RepairRequest, RepairResponse, Revision};
use lsm_store::{
    PartitionId,
    repair::{self, Donor, Page, Region, VersionId},
};
use raft_core::{Entry, LogIndex, LogPos, NodeId, codec};

use crate::repair::{LOG_TARGET, RepairPeers};

/// The other members, during one round.
pub(super) struct Donors<'a> {
    peers: &'a mut dyn RepairPeers,
    /// The members that have responded to every request so far. The one that last had data is first.
    candidates: Vec<NodeId>,
    fetched_bytes: usize,
}

impl<'a> Donors<'a> {
    pub(super) fn new(peers: &'a mut dyn RepairPeers, members: &[NodeId]) -> Self {
        Self { peers, candidates: members.to_vec(), fetched_bytes: 0 }
    }

    /// Returns the size of the rows that were received.
    pub(super) const fn fetched_bytes(&self) -> usize {
        self.fetched_bytes
    }

    /// Returns entries that follow `after` in some member's log.
    pub(super) fn entries_after(&mut self, after: LogPos) -> Vec<Entry> {
        let entries = self.first_of(&RepairRequest::Entries { after }, |response| {
            let RepairResponse::Entries(encoded) = response else { return None };
            codec::decode_entries(encoded).ok().filter(|entries| !entries.is_empty())
        });
        entries.unwrap_or_default()
    }

    /// Returns a member that can probably send a snapshot which covers `index`.
    pub(super) fn intact_peer(&mut self, index: LogIndex) -> Option<NodeId> {
        let found = self.first_of(&RepairRequest::Status, |response| {
            matches!(response, RepairResponse::Status { applied, is_intact: true } if applied >= index)
                .then_some(())
        });
        found.and(self.candidates.first()).copied()
    }

    /// Returns the first response that `accept` takes.
    fn first_of<T>(
        &mut self,
        request: &RepairRequest,
        accept: impl Fn(RepairResponse) -> Option<T>,
    ) -> Option<T> {
        for peer in self.candidates.clone() {
            if let Some(accepted) = self.request(peer, request.clone()).and_then(&accept) {
                self.candidates.sort_by_key(|it| *it != peer);
                return Some(accepted);
            }
        }
        None
    }

    fn request(&mut self, peer: NodeId, request: RepairRequest) -> Option<RepairResponse> {
        match self.peers.request(peer, request) {
            Some(RepairResponse::Unavailable { reason }) => {
                tracing::debug!(target: LOG_TARGET, %peer, reason, "a member cannot help");
                None
            }
            Some(response) => Some(response),
            None => {
                self.candidates.retain(|it| *it != peer);
                None
            }
        }
    }
}

fn to_wire((key, revision): &VersionId) -> KeyVersion {
    (Bytes::copy_from_slice(key), Revision(*revision))
}

/// Only the partition with history is ever requested.
impl Donor for Donors<'_> {
    fn region(&mut self, region: &Region, after: Option<&VersionId>) -> Option<Page> {
        let Region { since, upto, floor, .. } = *region;
        let [smallest, largest] = [&region.smallest, &region.largest].map(|key| key.clone().into());
        let after = after.map(to_wire);
        let request = RepairRequest::Versions {
            smallest,
            largest,
            since: Revision(since),
            upto: Revision(upto),
            floor: Revision(floor),
            after,
        };
        let page = self.first_of(&request, |response| {
            let RepairResponse::Versions { versions, is_last } = response else { return None };
            let entries = versions.into_iter().map(|((key, sequence), value): (KeyVersion, _)| {
                repair::Entry { key: key.into(), sequence: sequence.0, value }
            });
            Some(Page { entries: entries.collect(), is_last })
        })?;
        self.fetched_bytes +=
            page.entries.iter().flat_map(|it| &it.value).map(Bytes::len).sum::<usize>();
        Some(page)
    }

    fn values(&mut self, _partition: PartitionId, wanted: &[VersionId]) -> Vec<Option<Bytes>> {
        let mut values: Vec<Option<Bytes>> = vec![None; wanted.len()];
        for peer in self.candidates.clone() {
            let open: Vec<usize> = (0..values.len()).filter(|at| values[*at].is_none()).collect();
            if open.is_empty() {
                break;
            }
            let request =
                RepairRequest::Rows(open.iter().map(|at| to_wire(&wanted[*at])).collect());
            let Some(RepairResponse::Rows(rows)) = self.request(peer, request) else { continue };
            // The page is full. The next call requests the rest.
            if let Some(unserved) = open.get(rows.len()).filter(|_| !rows.is_empty()) {
                values.truncate(*unserved);
            }
            open.into_iter().zip(rows).for_each(|(at, row)| values[at] = row);
        }
        self.fetched_bytes += values.iter().flatten().map(Bytes::len).sum::<usize>();
        values
    }
}
