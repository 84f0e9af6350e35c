//! Limits on prefixes in the simulation: their changes and counts, and the check of their usage on each node.
//!
//! The limits only measure. Refusals are checked in `kv-state`'s tests, against a store without limits.

use bytes::Bytes;
use kv_state::{Author, SUPERUSER, command};
use kv_types::{KeyRange, KeyValue, Limit, LimitChange, Resource, Subject};

use super::world::World;

/// They nest, and cover the keys of the workload, some of them, and those of the locks.
const PREFIXES: [&str; 4] = ["", "k", "k1", "l"];

impl World {
    /// Returns a count that `node` has made if one is missing, or else a change of limits. The count may be lost or overtaken.
    pub(super) fn command_of_limits(&mut self, node: usize) -> Option<Bytes> {
        let reader = &self.nodes[node].machine.as_ref()?.state_reader;
        if self.random.chance(600) {
            return None;
        }
        if let Ok(Some(count)) = reader.count_prefixes(&|| false) {
            return Some(count);
        }
        let subject = Subject::Prefix(Bytes::from(*self.random.pick(&PREFIXES)));
        let limit = |resource| Limit { subject: subject.clone(), resource, max: Limit::UNLIMITED };
        let change = if self.random.chance(200) { LimitChange::Remove } else { LimitChange::Set };
        let change = change([Resource::Size, Resource::Keys].map(limit).into());
        Some(command::sign(&command::change_limits(&change), Author { user: SUPERUSER, epoch: 0 }))
    }

    /// I38: the usage that a node has recorded for a prefix is what the model holds at that revision.
    pub(super) fn check_limits(&mut self, node: usize) {
        let Some(machine) = self.nodes[node].machine.as_ref().filter(|_| self.checkers.enabled())
        else {
            return;
        };
        // The disk may be damaged.
        let Ok(limits) = machine.state_reader.limits() else { return };
        let revision = machine.state_reader.applied().revision;
        for (Limit { subject, resource, .. }, used) in limits {
            let (Subject::Prefix(prefix), Some(used)) = (&subject, used) else { continue };
            let held = self.checkers.model.range_at(&KeyRange::prefix(prefix.clone()), revision);
            let size = |it: &KeyValue| {
                if resource == Resource::Keys { 1 } else { it.key.len() + it.value.len() }
            };
            let expected = held.iter().map(size).sum::<usize>() as u64;
            self.counts.usages_checked += u64::from(expected > 0);
            if used != expected {
                let name = resource.name();
                self.fail(format!("I38: node {node} records the {name} of {subject} as {used} at revision {revision}, not {expected}"));
            }
        }
    }
}
