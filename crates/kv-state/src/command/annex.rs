//! [`Annex`]: the parts of a command for which the frozen [`Operation`] has no field. Requires feature level 7.

use bytes::{BufMut as _, Bytes};
use kv_types::{AccessChange, encoded_len, ttl::Ttls};
use serde::{Deserialize, Serialize};

use super::{
    CommandError, KIND_ANNEX, Operation,
    envelope::{split_annex, wrapper},
    fields::put_len,
    put_wire,
};

/// An addition to a command. The order of the variants is the format in the log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Annex {
    /// The keys of an update or a transaction that get new leases.
    Ttls(Ttls),
    /// The nonce of the login that a logout ends.
    Login(u64),
}

impl Annex {
    /// Checks that every node can apply it together with `operation`.
    pub(super) fn check(&self, operation: &Operation) -> Result<(), CommandError> {
        let field = match (self, operation) {
            (Self::Ttls(ttls), _) if ttls.check().is_err() => {
                "TTL: 500 ms to a year, 256 different ones"
            }
            (Self::Ttls(_), Operation::Update(_) | Operation::Transaction(_))
            | (Self::Login(_), Operation::Access(AccessChange::EndToken { .. })) => return Ok(()),
            _ => "annex: it does not suit the operation",
        };
        Err(CommandError::Malformed { field })
    }
}

/// Attaches an annex to a plain command.
///
/// # Panics
/// If the annex exceeds 4 GiB.
#[must_use]
pub fn with_annex(command: &[u8], annex: &Annex) -> Bytes {
    let length = encoded_len(annex);
    let mut out = wrapper(KIND_ANNEX, 6 + length, command);
    put_len(&mut out, length);
    put_wire(&mut out, length, annex);
    out.put_slice(command);
    out.freeze()
}

/// Decodes the annex of an encoded command, if it has one.
pub(crate) fn annex_of(command: &[u8]) -> Result<Option<Annex>, CommandError> {
    let decode = |annex| {
        postcard::from_bytes_exact(annex)
            .map_err(|_malformed| CommandError::Malformed { field: "annex" })
    };
    split_annex(command).0.map(decode).transpose()
}

/// Returns whether an encoded command has [`Annex::Ttls`].
#[inline]
pub fn creates_leases(command: &[u8]) -> bool {
    matches!(split_annex(command).0, Some([0, ..]))
}
