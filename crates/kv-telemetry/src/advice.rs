//! Recommendations for a healthy node, shown by `kvctl doctor`. Each is a finding, a colon, and the remedy.
//!
//! [`advice`] is a pure function.

use std::{collections::VecDeque, time::Duration};

/// The window in which elections are counted.
const HOUR: Duration = Duration::from_secs(60 * 60);
/// More elections than this within an hour are too many.
const ELECTIONS_MAX: usize = 3;
const REMEMBERED_MAX: usize = 1_000;
/// A client is reported if it sends more than this share of at least `BUSY` requests per second.
const LARGE_PART: f64 = 0.5;
const BUSY: u64 = 1_000;

/// The input of [`advice`].
#[derive(Clone, Debug, Default)]
pub struct AdviceInput {
    /// The number of elections in the last hour.
    pub elections: usize,
    /// `raft.election`, as text.
    pub election: String,
    /// The file system of the data directory, if it is unsuitable.
    pub file_system: Option<FileSystem>,
    /// The ports that other machines can reach without authentication.
    pub open_ports: Vec<String>,
    /// The number of requests in the last second.
    pub requests: u64,
    /// The client that sent the most requests, and its share.
    pub busiest: Option<(String, f64)>,
    /// The number of clients.
    pub clients: usize,
}

/// File systems that lose data, or are slow to sync.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileSystem {
    /// tmpfs or ramfs, which a reboot empties.
    Memory,
    /// A container's own layer, which is deleted with the container.
    Overlay,
    /// A network file system.
    Network,
}

impl FileSystem {
    /// Classifies the `f_type` of statfs(2).
    pub const fn of_kind(kind: u64) -> Option<Self> {
        match kind {
            0x0102_1994 | 0x8584_58f6 => Some(Self::Memory),
            0x794c_7630 => Some(Self::Overlay),
            0x6969 | 0xff53_4d42 | 0xfe53_4d42 | 0x517b | 0x0102_1997 | 0x00c3_6400 => {
                Some(Self::Network)
            }
            _ => None,
        }
    }

    const fn text(self) -> &'static str {
        match self {
            Self::Memory => {
                "the data is in memory (tmpfs) and is lost with the machine: set `node.data-dir` to a directory on a disk"
            }
            Self::Overlay => {
                "the data is lost with the container: mount a volume at `node.data-dir`"
            }
            Self::Network => {
                "the data is on a network file system, and each write waits for it: use a local disk for `node.data-dir`"
            }
        }
    }
}

/// The times of recent elections.
#[derive(Debug, Default)]
pub struct Elections {
    last_term: Option<u64>,
    at: VecDeque<Duration>,
}

impl Elections {
    /// Records the term at `now`. Returns the number of terms begun in the last hour, not counting those before the
    /// first call.
    pub fn count(&mut self, now: Duration, term: u64) -> usize {
        let new = term.saturating_sub(self.last_term.replace(term).unwrap_or(term));
        self.at.extend((0..new.min(REMEMBERED_MAX as u64)).map(|_| now));
        while self.at.len() > REMEMBERED_MAX || self.at.front().is_some_and(|at| now - *at > HOUR) {
            self.at.pop_front();
        }
        self.at.len()
    }
}

/// Returns all recommendations that apply.
pub fn advice(input: &AdviceInput) -> Vec<String> {
    let AdviceInput { elections, election, open_ports, requests, .. } = input;
    let mut all = Vec::new();
    if *elections > ELECTIONS_MAX {
        all.push(format!(
            "there were {elections} elections within an hour: if neither nodes nor network have failed, `raft.election` ({election}) is too short for this network or these disks"
        ));
    }
    all.extend(input.file_system.map(|it| it.text().to_owned()));
    if !open_ports.is_empty() {
        all.push(format!(
            "any client that can reach {} can read and write everything: set up TLS and users, or keep the port on a network you trust",
            open_ports.join(" and ")
        ));
    }
    if let Some((client, part)) = &input.busiest
        && (*part > LARGE_PART && *requests >= BUSY && input.clients > 1)
    {
        all.push(format!(
            "client {client} makes {:.0} % of {requests} requests a second: `kvctl top` shows the load of all nodes",
            part * 100.0
        ));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_node_gets_no_advice() {
        let busiest = Some(("a".to_owned(), 1.0));
        let alone = AdviceInput {
            elections: 2,
            requests: 9_000,
            clients: 1,
            busiest,
            ..AdviceInput::default()
        };
        assert_eq!(advice(&alone), Vec::<String>::new());
    }

    #[test]
    fn advice_includes_remedy() {
        let all = advice(&AdviceInput {
            elections: 9,
            election: "300ms".to_owned(),
            file_system: FileSystem::of_kind(0x0102_1994),
            open_ports: vec!["0.0.0.0:3331".to_owned()],
            requests: 2_000,
            busiest: Some(("10.0.0.9".to_owned(), 0.61)),
            clients: 2,
        });
        assert_eq!(all.len(), 4, "{all:#?}");
        assert!(all.iter().all(|sentence| sentence.contains(": ")), "{all:#?}");
        assert!(all[3].starts_with("client 10.0.0.9 makes 61 % of 2000 requests"), "{all:#?}");
    }

    #[test]
    fn counts_elections_of_last_hour() {
        let mut elections = Elections::default();
        let seen: Vec<usize> = [(0, 5), (1, 5), (2, 6), (3, 8), (3_600, 8), (3_603, 8), (3_604, 8)]
            .into_iter()
            .map(|(second, term)| elections.count(Duration::from_secs(second), term))
            .collect();
        assert_eq!(seen, [0, 0, 1, 3, 3, 2, 0]);
    }
}
