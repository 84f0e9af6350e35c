//! [`TrustedCas`]: applies a change of the CAs to the connections that are open.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;

use super::{
    Certificate, Verifier,
    connections::Connections,
    roots::{Roots, Side},
};

pub(super) const DISTRUSTED: &str = "its certificate is signed by a CA that is no longer trusted";

/// The current CAs of a port, shared by the [`Verifier`]s that it has had.
#[derive(Debug, Default)]
pub struct TrustedCas {
    /// `None` until the CAs are first replaced.
    roots: Mutex<Option<Arc<Roots>>>,
    pub(super) connections: Connections,
}

impl TrustedCas {
    /// Trusts only the CAs of `verifier` from now on, and ends the connections that none of them vouches for. Returns their number.
    pub fn replace(&self, verifier: &Verifier) -> usize {
        let roots = &verifier.roots;
        *self.roots.lock() = Some(Arc::clone(roots));
        self.connections.end(DISTRUSTED, |certificate, side| !vouches(roots, certificate, side))
    }

    /// Returns whether a certificate that `verifier` has accepted is still trusted.
    pub(super) fn still_accepts(
        &self,
        verifier: &Verifier,
        certificate: &Certificate,
        side: Side,
    ) -> bool {
        let current = self.roots.lock().clone();
        current
            .is_none_or(|it| Arc::ptr_eq(&it, &verifier.roots) || vouches(&it, certificate, side))
    }
}

/// An open connection outlives the expiry of its certificate.
fn vouches(roots: &Roots, certificate: &Certificate, side: Side) -> bool {
    roots.verify(certificate, side, Duration::MAX).is_ok()
}
