//! Recommendations for a healthy node, shown by `kvctl doctor`. Each is a finding, a colon, and the remedy.
//!
//! [`advice`] is a pure function.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use crate::{
    latency::{Latency, Parts},
    load::Consumer,
};

/// The window in which elections are counted.
const HOUR: Duration = Duration::from_secs(60 * 60);
/// More elections than this within an hour are too many.
const ELECTIONS_MAX: usize = 3;
const REMEMBERED_MAX: usize = 1_000;
/// A client is reported if it sends more than this share of at least `BUSY` requests per second.
const LARGE_PART: f64 = 0.5;
const BUSY: u64 = 1_000;
/// An address is reported if this fraction of `limits.connections` are its strangers.
const STRANGERS_DIVISOR: usize = 4;
/// A part of the latency is reported from this many milliseconds on. etcd recommends disks that sync faster.
const SLOW_MS: f64 = 10.0;
/// A user is reported with this share of the load and this much CPU time per second.
const GREEDY_SHARE: f64 = 2.0 / 3.0;
const GREEDY_MS: f64 = 100.0;
/// The only user of a node is reported only if its requests cost this much each.
const EXPENSIVE_MS: f64 = 1.0;

/// The advice for a node that is closed to clients, which it also logs when it starts.
pub const AWAITS_AUTH: &str = "clients on other machines are refused until authentication is enabled: add an administrator and run \
    `kvctl auth enable`, both with `--endpoints unix:DATA_DIR/admin.sock`; or, on a network that you trust, set KV_INSECURE=true and not \
    `auth.required`";

/// The input of [`advice`].
#[derive(Clone, Debug, Default)]
pub struct AdviceInput {
    /// The number of unplanned elections in the last hour.
    pub elections: usize,
    /// `raft.election`, as text.
    pub election: String,
    /// The same as a duration.
    pub election_timeout: Duration,
    /// The file system of the data directory, if it is unsuitable.
    pub file_system: Option<FileSystem>,
    /// The ports that other machines can reach without authentication.
    pub open_ports: Vec<String>,
    /// Whether clients are refused until authentication is enabled.
    pub awaits_auth: bool,
    /// The number of requests in the last second.
    pub requests: u64,
    /// The client that sent the most requests, and its share.
    pub busiest: Option<(String, f64)>,
    /// The number of clients.
    pub clients: usize,
    /// The current latency.
    pub latency: Latency,
    /// The parts of the latency in the last hour, each with its age, newest first.
    pub history: Vec<(Duration, Parts)>,
    /// Whether the node is the leader. Only the leader reports the network, since it reaches all peers.
    pub is_leader: bool,
    /// The users with the most load.
    pub users: Vec<Consumer>,
    /// The address with the most connections that count for no user.
    pub strangers: Option<Strangers>,
    /// `limits.connections`.
    pub connections_max: usize,
    /// The request and the client that keep the most compacted history.
    pub history_holder: Option<String>,
}

/// The connections from one address that have not identified themselves, or exceed their user's limit.
#[derive(Clone, Debug)]
pub struct Strangers {
    /// The address.
    pub address: Arc<str>,
    /// Their number.
    pub count: usize,
    /// A user who has exceeded its limit on connections from there.
    pub user: Option<String>,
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
    total: u64,
    at: VecDeque<Duration>,
}

impl Elections {
    /// Records the `total` number of elections at `now`. Returns the number in the last hour.
    pub fn count(&mut self, now: Duration, total: u64) -> usize {
        let new = total.saturating_sub(std::mem::replace(&mut self.total, total));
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
            "any client that can reach {} can read and write everything: unless you trust that network, set up TLS and users, and remove `insecure` or etcd's http:// URLs",
            open_ports.join(" and ")
        ));
    }
    all.extend(input.awaits_auth.then(|| AWAITS_AUTH.to_owned()));
    if let Some((client, part)) = &input.busiest
        && (*part > LARGE_PART && *requests >= BUSY && input.clients > 1)
    {
        all.push(format!(
            "client {client} makes {:.0} % of {requests} requests a second: `kvctl top` shows the load of all nodes",
            part * 100.0
        ));
    }
    if let Some(Strangers { address, count, user }) = &input.strangers
        && *count > (input.connections_max / STRANGERS_DIVISOR).max(1)
    {
        let user = user.as_ref().map(|user| format!(", where user {user} exceeds its limit"));
        all.push(format!(
            "{count} connections count for no user, and come from {address}{}: a program there leaks clients, which `kvctl clients` lists (limits.connections is {})",
            user.unwrap_or_default(),
            input.connections_max
        ));
    }
    if let Some(holder) = &input.history_holder {
        // A colon and a space would end the finding.
        all.push(format!(
            "{} holds compacted history, whose space cannot be freed yet: check whether that client is slow or suspended, or close it with `kvctl clients disconnect`; the node takes the history back by itself if space runs short",
            holder.replace(": ", ":")
        ));
    }
    all.extend(explain_latency(input));
    all
}

/// Names the causes of high latency.
fn explain_latency(input: &AdviceInput) -> Vec<String> {
    let AdviceInput { latency, history, users, .. } = input;
    // Returns a slow part as text, with the last time that it took less than half as long.
    let slow = |part: fn(&Parts) -> Option<f64>, per: &str| {
        let ms = part(&latency.parts).filter(|ms| *ms >= SLOW_MS)?;
        let mut earlier = history.iter().filter_map(|(age, parts)| Some((age, part(parts)?)));
        let before = earlier.find(|(_, then)| *then < ms / 2.0).map(|(age, then)| {
            format!(", up from {then:.1} ms {} min ago", age.as_secs().div_ceil(60))
        });
        Some(format!("{ms:.0} ms per {per}{}", before.unwrap_or_default()))
    };
    let mut all = Vec::new();
    all.extend(slow(|it| it.disk_ms, "sync").map(|time| format!(
        "the disk takes {time}: requests to this node wait for it, as do writes that need it for a quorum, so move other I/O off that disk, or use a faster one"
    )));
    if let Some(time) = slow(|it| it.network_ms, "round trip").filter(|_| input.is_leader) {
        let peers = latency.round_trips_ms.iter().map(|(id, ms)| format!("node {id} {ms:.1} ms"));
        let is_near_timeout =
            latency.parts.network_ms >= Some(input.election_timeout.as_secs_f64() * 1e3 / 10.0);
        let timeout = match is_near_timeout {
            true => format!(
                ", and set `raft.election` ({}) to at least ten round trips",
                input.election
            ),
            false => String::new(),
        };
        all.push(format!(
            "the network takes {time} ({}): unless the voters are that far apart, check the links between them; otherwise move the leader near a majority with `kvctl transfer-leader`{timeout}",
            Vec::from_iter(peers).join(", ")
        ));
    }
    let greedy = users.first().filter(|user| {
        user.share >= GREEDY_SHARE
            && user.cost_ms >= GREEDY_MS
            && (users.len() > 1 || user.cost_ms >= user.requests * EXPENSIVE_MS)
    });
    if let Some(Consumer { name, requests, share, .. }) = greedy {
        // A colon and a space would end the finding.
        all.push(format!(
            "{} causes {:.0} % of the load, with {requests:.0} requests a second: `kvctl top` shows the key prefixes; have it send fewer or smaller requests, or watch instead of polling",
            name.replace(": ", ":"),
            share * 100.0
        ));
    } else {
        all.extend(slow(|it| it.queue_ms, "request").map(|time| format!(
            "queueing takes {time}: the node is overloaded or throttled, so give it more CPU time; `kvctl top` shows who causes the load"
        )));
    }
    all.extend(slow(|it| it.apply_ms, "batch").map(|time| format!(
        "applying writes takes {time}: look for large transactions and range deletes in `kvctl top`, and check that the node has enough CPU time and memory"
    )));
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
            ..AdviceInput::default()
        });
        assert_eq!(all.len(), 4, "{all:#?}");
        assert!(all.iter().all(|sentence| sentence.contains(": ")), "{all:#?}");
        assert!(all[3].starts_with("client 10.0.0.9 makes 61 % of 2000 requests"), "{all:#?}");
    }

    #[test]
    fn names_the_slow_part_and_when_it_was_fast() {
        let [disk_ms, network_ms, queue_ms, apply_ms] = [2.0, 1.0, 0.1, 0.1].map(Some);
        let fast = Parts { disk_ms, network_ms, queue_ms, apply_ms };
        let findings = |parts: Parts, is_leader| {
            let latency = Latency { parts, round_trips_ms: [(2, 16.0), (3, 16.5)].into() };
            let history = vec![(Duration::from_secs(20), parts), (Duration::from_secs(80), fast)];
            let all =
                advice(&AdviceInput { latency, history, is_leader, ..AdviceInput::default() });
            Vec::from_iter(all.iter().map(|it| it.split_once(": ").unwrap().0.to_owned())).concat()
        };
        assert_eq!(findings(fast, true), "");
        let disk = findings(Parts { disk_ms: Some(17.0), ..fast }, false);
        assert_eq!(disk, "the disk takes 17 ms per sync, up from 2.0 ms 2 min ago");
        let far = Parts { network_ms: Some(16.0), ..fast };
        assert!(findings(far, true).ends_with("ago (node 2 16.0 ms, node 3 16.5 ms)"));
        assert_eq!(findings(far, false), "", "the leader reports it once for all");
        assert!(findings(Parts { queue_ms: Some(30.0), ..fast }, false).starts_with("queueing"));
        assert!(findings(Parts { apply_ms: Some(30.0), ..fast }, false).starts_with("applying"));
    }

    #[test]
    fn blames_a_user_only_at_the_expense_of_others_or_for_expensive_requests() {
        let user = |requests, cost_ms, share| Consumer {
            name: "user ci".into(),
            requests,
            cost_ms,
            share,
        };
        let findings = |users| advice(&AdviceInput { users, ..AdviceInput::default() }).concat();
        assert_eq!(
            findings(vec![user(9_000.0, 500.0, 1.0)]),
            "",
            "the only user, as in Kubernetes"
        );
        assert_eq!(findings(vec![user(5.0, 20.0, 0.9), user(9.0, 2.0, 0.1)]), "", "a light load");
        assert!(findings(vec![user(20.0, 800.0, 1.0)]).starts_with("user ci causes 100 %"));
        let shared = vec![user(9_000.0, 500.0, 0.9), user(900.0, 50.0, 0.1)];
        assert!(findings(shared).starts_with("user ci causes 90 %"));
    }

    #[test]
    fn counts_elections_of_last_hour() {
        let mut elections = Elections::default();
        let seen: Vec<usize> = [(0, 0), (1, 0), (2, 1), (3, 3), (3_600, 3), (3_603, 3), (3_604, 3)]
            .into_iter()
            .map(|(second, total)| elections.count(Duration::from_secs(second), total))
            .collect();
        assert_eq!(seen, [0, 0, 1, 3, 3, 2, 0]);
    }
}
