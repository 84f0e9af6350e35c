//! The numbered decisions of a run, which can be withheld to minimize a failing seed.
//!
//! A seed decides four independent things: how the run differs from a calm one ([`Feature`]), its faults, its operator
//! tasks, and its client operations. Each decision has a number and its own random generator, so withholding one leaves
//! the others unchanged. Everything else, such as latencies and message loss, is drawn during the run.
//!
//! | number | decision |
//! |---|---|
//! | 0 … 99 | a [`Feature`] |
//! | 100 … 49,999 | a fault, in the order of time |
//! | 50,000 … 99,999 | an errand of the cluster's operator, in the order of time |
//! | 100,000 (c + 1) + n | operation n of client c |
//!
//! A seed and its withheld numbers determine a run. [`Withheld`] prints and parses them.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

/// The number of the first fault.
const FAULTS_FROM: u32 = 100;

/// The number of the first errand.
const TASKS_FROM: u32 = 50_000;

/// The numbers reserved for each client's operations, and for everything else.
const OPERATIONS_FROM: u32 = 100_000;

/// A way in which a run differs from a calm one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Feature {
    /// Messages are lost without a fault.
    Lost,
    /// Messages are duplicated without a fault.
    Doubled,
    /// Messages are very late without a fault.
    Late,
    /// Delays are long and not uniformly distributed.
    Delay,
    /// Links differ in quality.
    OddLinks,
    /// Disks and appliers are slow.
    SlowWork,
    /// Reports reach consensus late.
    SlowReports,
    /// Consensus handles its inbox in parts.
    PartialInbox,
    /// Outputs are taken between two inputs.
    FlushBetween,
    /// The log writer takes its queue in parts.
    PartialLogBatch,
    /// Limits of consensus are small.
    SmallLimits,
    /// Segments and memtables are small.
    SmallFiles,
    /// A client has several operations in flight.
    Lanes,
    /// Logs are compacted, so a lagging node needs a snapshot.
    ShortLogs,
    /// Leaders serve reads by lease.
    Leases,
    /// Some clients take a lock.
    Locks,
    /// Some clients watch.
    Watchers,
    /// Leaders compact history early.
    ShortHistory,
    /// Nodes run different releases.
    Releases,
    /// Clients send etcd's transactions and imports, and nodes their own commands.
    OrderedWrites,
    /// Clients use leases with chosen ids.
    ChosenLeases,
    /// Apply stalls, all disks are slow, or the quota is exceeded.
    StorageFaults,
}

impl Feature {
    /// All features, in the order of their numbers.
    pub const ALL: [Self; 22] = [
        Self::Lost,
        Self::Doubled,
        Self::Late,
        Self::Delay,
        Self::OddLinks,
        Self::SlowWork,
        Self::SlowReports,
        Self::PartialInbox,
        Self::FlushBetween,
        Self::PartialLogBatch,
        Self::SmallLimits,
        Self::SmallFiles,
        Self::Lanes,
        Self::ShortLogs,
        Self::Leases,
        Self::Locks,
        Self::Watchers,
        Self::ShortHistory,
        Self::Releases,
        Self::OrderedWrites,
        Self::ChosenLeases,
        Self::StorageFaults,
    ];
}

/// The numbers of the withheld decisions.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Withheld(BTreeSet<u32>);

impl Withheld {
    /// Creates a set from decision numbers.
    #[must_use]
    pub fn new(numbers: impl IntoIterator<Item = u32>) -> Self {
        Self(numbers.into_iter().collect())
    }

    /// Returns the number of withheld decisions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether nothing is withheld.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a copy that also withholds `numbers`.
    #[must_use]
    pub fn with(&self, numbers: &[u32]) -> Self {
        Self(self.0.iter().chain(numbers).copied().collect())
    }

    /// Returns whether a feature is withheld.
    #[must_use]
    pub fn feature(&self, feature: Feature) -> bool {
        self.0.contains(&feature_number(feature))
    }

    /// Returns whether a fault is withheld.
    #[must_use]
    pub fn fault(&self, number: u32) -> bool {
        self.0.contains(&fault_number(number))
    }

    /// Returns whether an operator task is withheld.
    #[must_use]
    pub fn task(&self, number: u32) -> bool {
        self.0.contains(&task_number(number))
    }

    /// Returns whether an operation is withheld.
    #[must_use]
    pub fn operation(&self, client: u32, number: u32) -> bool {
        self.0.contains(&operation_number(client, number))
    }
}

/// Returns the decision number of a feature.
#[must_use]
pub const fn feature_number(feature: Feature) -> u32 {
    feature as u32
}

/// Returns the decision number of a fault.
#[must_use]
pub const fn fault_number(number: u32) -> u32 {
    FAULTS_FROM + number
}

/// Returns the decision number of an operator task.
#[must_use]
pub const fn task_number(number: u32) -> u32 {
    TASKS_FROM + number
}

/// Returns the decision number of a client's operation.
#[must_use]
pub const fn operation_number(client: u32, number: u32) -> u32 {
    OPERATIONS_FROM * (client + 1) + number
}

/// Formats the numbers as ranges: `3,7,100-140`.
impl fmt::Display for Withheld {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut numbers = self.0.iter().copied().peekable();
        let mut comma = "";
        while let Some(first) = numbers.next() {
            let mut last = first;
            while let Some(next) = numbers.next_if_eq(&(last + 1)) {
                last = next;
            }
            write!(f, "{comma}{first}")?;
            if last > first {
                write!(f, "-{last}")?;
            }
            comma = ",";
        }
        Ok(())
    }
}

impl FromStr for Withheld {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |text: &str| {
            text.parse::<u32>()
                .map_err(|error| format!("{text:?} is no decision's number: {error}"))
        };
        let mut numbers = BTreeSet::new();
        for part in text.split(',').filter(|part| !part.is_empty()) {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let (first, last) = (number(first)?, number(last)?);
            if last < first || last - first > OPERATIONS_FROM {
                return Err(format!("{part:?} is no range of decisions"));
            }
            numbers.extend(first..=last);
        }
        Ok(Self(numbers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn withheld_round_trips() {
        for text in ["", "0", "3,7,100-140", "0-2,200000,200002-200009"] {
            let withheld: Withheld = text.parse().unwrap();
            assert_eq!(withheld.to_string(), text);
        }
        for text in ["x", "3-1", "1-4000000000", "1,,2x"] {
            assert!(text.parse::<Withheld>().is_err(), "{text} is read");
        }
    }

    #[test]
    fn no_two_decisions_share_a_number() {
        let mut numbers: Vec<u32> = Feature::ALL.into_iter().map(feature_number).collect();
        assert!(
            numbers.iter().copied().eq((0..).take(numbers.len())),
            "in the order of their numbers"
        );
        numbers.extend([fault_number(0), fault_number(49_899)]);
        numbers.extend([task_number(0), task_number(49_999), operation_number(0, 0)]);
        numbers.extend([operation_number(0, 99_999), operation_number(1, 0)]);
        assert!(numbers.is_sorted_by(|a, b| a < b), "{numbers:?}");
    }
}
