//! [`UserUsage`]: what one user consumes at this node.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use kv_types::Resource;

use super::rates::Rates;
use crate::base::clock::Clock;

/// The usage of one user.
#[derive(Debug)]
pub struct UserUsage {
    pub(super) connections: Arc<AtomicU64>,
    pub(super) watches: Arc<AtomicU64>,
    /// Its reads.
    pub reads: Arc<Rates>,
    /// Its writes, and their bytes.
    pub writes: Arc<Rates>,
}

/// A part of a count, which is given back when this is dropped.
#[derive(Debug)]
#[must_use]
pub struct Counted(Arc<AtomicU64>, u64);

impl Counted {
    /// Adds `amount`, unless the count would then exceed `max`. In that case, returns the count.
    pub(super) fn add(count: &Arc<AtomicU64>, amount: u64, max: Option<u64>) -> Result<Self, u64> {
        let add =
            |now: u64| now.checked_add(amount).filter(|sum| max.is_none_or(|max| *sum <= max));
        count.try_update(Relaxed, Relaxed, add).map(|_| Self(Arc::clone(count), amount))
    }

    /// Takes over another part of the same count.
    pub fn merge(&mut self, mut other: Self) {
        if Arc::ptr_eq(&self.0, &other.0) {
            self.1 += std::mem::take(&mut other.1);
        }
    }

    /// Gives back one unit.
    pub fn release_one(&mut self) {
        if let Some(rest) = self.1.checked_sub(1) {
            self.0.fetch_sub(1, Relaxed);
            self.1 = rest;
        }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Relaxed);
    }
}

impl UserUsage {
    pub(super) fn new(clock: Clock) -> Self {
        Self {
            connections: Arc::default(),
            watches: Arc::default(),
            reads: Rates::new(clock, Resource::Reads),
            writes: Rates::new(clock, Resource::Writes),
        }
    }

    /// Returns the usage of a resource that each node limits by itself.
    pub(crate) fn used(&self, resource: Resource) -> u64 {
        match resource {
            Resource::Reads => self.reads.meters[0].rate(),
            Resource::Writes => self.writes.meters[0].rate(),
            Resource::WriteBytes => self.writes.meters[1].rate(),
            Resource::Watches => self.watches.load(Relaxed),
            Resource::Connections => self.connections.load(Relaxed),
            Resource::Size | Resource::Keys | Resource::Leases => 0,
        }
    }

    pub(super) fn tick(&self, seconds: f64) {
        self.reads.meters.iter().chain(&self.writes.meters).for_each(|meter| meter.tick(seconds));
    }
}
