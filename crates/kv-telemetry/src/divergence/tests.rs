//! Rounds among several nodes that share a log.

use raft_core::NodeInfo;

use super::*;

/// An idle cluster led by node 1, with a store of three slices.
struct Cluster {
    nodes: Vec<StateChecks>,
    members: Membership,
    /// The nodes whose rows in slice 1 differ from those of the rest.
    diverged: Vec<u64>,
    index: u64,
    second: u64,
    /// The time and the slice of each round.
    scans: Vec<(u64, u8)>,
}

fn id(node: u64) -> NodeId {
    NodeId::new(node).unwrap()
}

impl Cluster {
    fn new(count: u64, diverged: &[u64]) -> Self {
        let info =
            NodeInfo { peer_addr: "a:1".into(), client_addr: "a:2".into(), storage_id: None };
        let members = (1..=count).map(|node| (id(node), info.clone())).collect();
        Self {
            nodes: (1..=count).map(|node| StateChecks::new(id(node), LogIndex(0))).collect(),
            members: Membership::of_voters(members).unwrap(),
            diverged: diverged.to_vec(),
            index: 0,
            second: 0,
            scans: Vec::new(),
        }
    }

    fn run_until(&mut self, second: u64) {
        while self.second < second {
            self.second += 1;
            let now = Duration::from_secs(self.second);
            for at in (0..self.nodes.len()).rev() {
                for check in self.nodes[at].reports_due(now) {
                    self.index += 1;
                    let report = Checked::Report { index: self.index, hash: 0, check };
                    self.nodes.iter_mut().for_each(|node| node.record(report.clone()));
                }
                if let Some(scan) = self.nodes[at].marker_due(now, at == 0, &self.members) {
                    self.scan(&scan);
                }
            }
        }
    }

    fn scan(&mut self, scan: &RowScan) {
        self.index += 1;
        let slice = scan.start.first().copied().unwrap_or(0);
        self.scans.push((self.second, slice));
        for node in &mut self.nodes {
            let differs = slice == 1 && self.diverged.contains(&node.node.get());
            let next = if slice == 2 { Bytes::new() } else { vec![slice + 1].into() };
            node.begin_scan(self.index, scan);
            node.record_digest(self.index, Digest { hash: self.index + u64::from(differs), next });
        }
    }

    fn verdicts(&self) -> Vec<Verdict> {
        self.nodes.iter().map(|node| node.verdict(&self.members)).collect()
    }
}

#[test]
fn an_idle_cluster_scans_every_slice_and_rests_between_passes() {
    let mut cluster = Cluster::new(3, &[]);
    cluster.run_until(150);
    assert_eq!(cluster.scans, [(60, 0), (65, 1), (70, 2), (130, 0), (135, 1), (140, 2)]);
    assert_eq!(cluster.index, 12, "a marker and one report per round");
    assert_eq!(cluster.verdicts(), [Verdict::Fine; 3]);
}

#[test]
fn a_restarted_follower_starts_a_round_without_rewinding_the_pass() {
    let mut cluster = Cluster::new(3, &[]);
    cluster.run_until(65);
    cluster.nodes[2] = StateChecks::new(id(3), LogIndex(cluster.index));
    cluster.run_until(100);
    assert_eq!(cluster.scans, [(60, 0), (65, 1), (66, 0), (70, 2)]);
    assert_eq!(cluster.verdicts(), [Verdict::Fine; 3]);
}

#[test]
fn only_the_minority_is_wrong_even_if_later_slices_agree() {
    for diverged in [&[1][..], &[4], &[1, 5]] {
        let mut cluster = Cluster::new(5, diverged);
        cluster.run_until(100);
        let expected = [1, 2, 3, 4, 5]
            .map(|node| if diverged.contains(&node) { Verdict::Wrong } else { Verdict::Fine });
        assert_eq!(cluster.verdicts(), expected);
    }
}

#[test]
fn without_a_majority_the_alarm_lasts_until_the_data_agrees() {
    let mut cluster = Cluster::new(4, &[3, 4]);
    for second in 68..300 {
        cluster.run_until(second);
        assert_eq!(cluster.verdicts(), [Verdict::Unclear; 4], "after {second} s");
    }
    cluster.diverged.clear();
    cluster.run_until(315);
    assert_eq!(cluster.verdicts(), [Verdict::Fine; 4]);
}

#[test]
fn a_report_of_release_0_3_is_disputed_until_the_objection_is_logged() {
    let mut checks = StateChecks::new(id(2), LogIndex(0));
    let check = |node, index, hash| StateCheck { node, index, hash };
    checks.record(Checked::Report { index: 7, hash: 70, check: check(1, 3, 30) });
    assert_eq!(checks.reports_due(Duration::ZERO), [], "it has no hash for index 3");
    checks.record(Checked::Report { index: 9, hash: 90, check: check(1, 7, 71) });
    assert_eq!(checks.reports_due(Duration::ZERO), [check(2, 7, 70)]);
    assert_eq!(checks.reports_due(STEP_INTERVAL / 2), []);
    assert_eq!(checks.reports_due(STEP_INTERVAL), [check(2, 7, 70)]);
    checks.record(Checked::Report { index: 10, hash: 100, check: check(2, 7, 70) });
    assert_eq!(checks.reports_due(PASS_INTERVAL), []);
}
