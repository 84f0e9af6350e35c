//! Clients that use leases with client-chosen ids, as etcd allows.
//!
//! Renewals come from a separate client, so that they continue while writes are blocked. The other client grants the
//! same few ids repeatedly, so that a grant often directly follows an expiry or a revocation.

use kv_types::{AdminRequest, LeaseId, Request, WriteOperation, WriteRequest};

use crate::sim::random::Random;

/// The lease ids and their TTLs in milliseconds. The ids exceed any log index, so they never collide with assigned ids.
/// An id always has the same TTL, so the lifetime guaranteed for one lease also holds for any later lease with that id.
pub const CHOSEN_LEASES: [(LeaseId, u64); 3] =
    [(LeaseId(1 << 32), 600), (LeaseId((1 << 32) + 1), 1_000), (LeaseId((1 << 32) + 2), 1_800)];

/// A client that grants and revokes the leases.
#[derive(Clone, Debug, Default)]
pub struct Granter {
    /// The lease of the last request, if that was a revocation.
    revoked: Option<(LeaseId, u64)>,
}

impl Granter {
    /// Returns the next request, without a tag.
    pub fn next(&mut self, random: &mut Random) -> Request {
        let revoked = self.revoked.take();
        let (lease, ttl_ms) = revoked.unwrap_or(*random.pick(&CHOSEN_LEASES));
        let operation = if revoked.is_none() && random.chance(150) {
            self.revoked = Some((lease, ttl_ms));
            WriteOperation::RevokeLease { lease }
        } else {
            WriteOperation::GrantLeaseAs { lease, ttl_ms }
        };
        Request::Write(WriteRequest { tag: None, operation })
    }
}

/// A client that renews each lease for a while, then lets it expire.
#[derive(Clone, Debug, Default)]
pub struct Renewer {
    is_neglected: [bool; CHOSEN_LEASES.len()],
}

impl Renewer {
    /// Returns the next request.
    pub fn next(&mut self, random: &mut Random) -> Request {
        let mut leases = Vec::new();
        for ((lease, _ttl_ms), is_neglected) in CHOSEN_LEASES.iter().zip(&mut self.is_neglected) {
            *is_neglected ^= random.chance(120);
            leases.extend((!*is_neglected).then_some(lease));
        }
        Request::Admin(AdminRequest::KeepAlive { leases })
    }
}
