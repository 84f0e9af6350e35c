//! The simulated network between nodes.
//!
//! Every ordered pair of nodes has its own link with its own quality, so cuts can be one-way and one path can be slower
//! than the others. A message may be lost, duplicated, late, or held by a clogged link. On an unordered link every
//! message draws its own delay, so messages overtake each other. A cut drops the messages sent while it lasts; those in
//! flight still arrive, possibly much later. A link may also have a limited bandwidth (`slow_links.rs`).

use super::random::Random;

/// The distribution of delays between the minimum and the maximum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Spread {
    /// Uniform.
    Even,
    /// Mostly near the shortest.
    Steady,
    /// Most are short, a few are near the longest.
    LongTail,
}

/// The behaviour of a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LinkQuality {
    /// The minimum delay, in microseconds.
    pub delay_min: u64,
    /// The maximum delay of an ordinary message, in microseconds.
    pub delay_max: u64,
    /// The distribution of delays.
    pub spread: Spread,
    /// Whether messages arrive in order, as over one connection, except for late and duplicated ones.
    pub ordered: bool,
    /// Messages lost, per thousand.
    pub lost: u64,
    /// Messages delivered twice, per thousand.
    pub doubled: u64,
    /// Messages that are very late, per thousand.
    pub late: u64,
    /// The maximum delay of a late message, in microseconds.
    pub late_max: u64,
}

impl LinkQuality {
    /// A healthy local network.
    pub const CALM: Self = Self {
        delay_min: 50,
        delay_max: 400,
        spread: Spread::Even,
        ordered: false,
        lost: 0,
        doubled: 0,
        late: 0,
        late_max: 1,
    };

    fn delay(&self, random: &mut Random) -> u64 {
        if random.chance(self.late) {
            return random.between(self.delay_min, self.late_max.max(self.delay_min));
        }
        let span = self.delay_max.saturating_sub(self.delay_min);
        let part = random.below(1_001);
        let part = match self.spread {
            Spread::Even => part,
            Spread::Steady => part / 10,
            // The cube of a fraction.
            Spread::LongTail => part * part * part / 1_000_000,
        };
        self.delay_min + span * part / 1_000
    }
}

/// One direction between two nodes.
#[derive(Clone, Copy, Debug)]
struct Link {
    /// Restored when the network heals.
    usual: LinkQuality,
    quality: LinkQuality,
    cut: bool,
    /// Nothing arrives before this time.
    clogged_until: u64,
    /// The arrival time of the last message sent in order.
    last_arrival: u64,
    /// In bytes per second, if it is limited.
    bandwidth: Option<u64>,
    /// The time at which all bulk data so far will have been transmitted.
    busy_until: u64,
}

/// The queueing delay that the server's pacing allows for messages that overtake bulk data, in microseconds.
const PACED_DELAY: u64 = 60_000;

/// The links between all nodes.
#[derive(Clone, Debug)]
pub struct Network {
    nodes: usize,
    /// By sender, then receiver.
    links: Vec<Link>,
    /// The link between clients and nodes.
    clients: LinkQuality,
    /// Messages handed to the network.
    pub sent: u64,
    /// Messages it lost.
    pub lost: u64,
    /// Messages it delivered twice.
    pub doubled: u64,
    /// Messages that arrive before one that was sent earlier over the same link.
    pub overtakings: u64,
}

impl Network {
    /// Creates a network of identical, uncut links.
    #[must_use]
    pub fn new(nodes: usize, quality: LinkQuality) -> Self {
        let link = Link {
            usual: quality,
            quality,
            cut: false,
            clogged_until: 0,
            last_arrival: 0,
            bandwidth: None,
            busy_until: 0,
        };
        let links = vec![link; nodes * nodes];
        Self { nodes, links, clients: quality, sent: 0, lost: 0, doubled: 0, overtakings: 0 }
    }

    /// Sets the quality of a link permanently.
    pub fn set_usual(&mut self, from: usize, to: usize, quality: LinkQuality) {
        let link = &mut self.links[from * self.nodes + to];
        link.usual = quality;
        link.quality = quality;
    }

    /// Sets the quality of a link until the network heals.
    pub fn set_quality(&mut self, from: usize, to: usize, quality: LinkQuality) {
        self.links[from * self.nodes + to].quality = quality;
    }

    /// Sets the quality of all links permanently, including the one to clients.
    pub fn set_all(&mut self, quality: LinkQuality) {
        self.clients = quality;
        for link in &mut self.links {
            link.usual = quality;
            link.quality = quality;
        }
    }

    /// Cuts or restores the link from one node to another, in that direction only.
    pub fn set_cut(&mut self, from: usize, to: usize, cut: bool) {
        self.links[from * self.nodes + to].cut = cut;
    }

    /// Makes a link buffer its messages until the given time.
    pub fn clog(&mut self, from: usize, to: usize, until: u64) {
        let link = &mut self.links[from * self.nodes + to];
        link.clogged_until = link.clogged_until.max(until);
    }

    /// Limits all links from and to `node` to `bandwidth` bytes per second each, or lifts the limit.
    pub fn set_bandwidth(&mut self, node: usize, bandwidth: Option<u64>) {
        for other in 0..self.nodes {
            self.limit(node, other, bandwidth);
            self.limit(other, node, bandwidth);
        }
    }

    /// Limits the link from one node to another to `bandwidth` bytes per second, or lifts the limit.
    pub fn limit(&mut self, from: usize, to: usize, bandwidth: Option<u64>) {
        let link = &mut self.links[from * self.nodes + to];
        (link.bandwidth, link.busy_until) = (bandwidth, 0);
    }

    /// Frees the links of `node` of the bulk data that waits for them.
    pub fn drop_queued(&mut self, node: usize) {
        self.links[node * self.nodes..][..self.nodes].iter_mut().for_each(|it| it.busy_until = 0);
    }

    /// Returns the bandwidth of a link in bytes per second, if it is limited.
    #[must_use]
    pub fn bandwidth(&self, from: usize, to: usize) -> Option<u64> {
        self.links[from * self.nodes + to].bandwidth
    }

    /// Returns the delay that a link's bandwidth adds to a message of `bytes`. Bulk data waits for all that precedes it;
    /// other messages overtake most of it.
    pub fn transmit(
        &mut self,
        now: u64,
        from: usize,
        to: usize,
        bytes: usize,
        is_bulk: bool,
    ) -> u64 {
        let link = &mut self.links[from * self.nodes + to];
        let Some(bandwidth) = link.bandwidth else { return 0 };
        let queued = link.busy_until.saturating_sub(now);
        if !is_bulk {
            return queued.min(PACED_DELAY);
        }
        let delay = queued + bytes as u64 * 1_000_000 / bandwidth;
        link.busy_until = now + delay;
        delay
    }

    /// Cuts every link between `group` and the others, both ways.
    pub fn partition(&mut self, group: &[usize]) {
        for from in 0..self.nodes {
            for to in 0..self.nodes {
                if group.contains(&from) != group.contains(&to) {
                    self.set_cut(from, to, true);
                }
            }
        }
    }

    /// Restores, unclogs and resets every link to its usual quality.
    pub fn heal(&mut self) {
        for link in &mut self.links {
            link.cut = false;
            link.clogged_until = 0;
            link.quality = link.usual;
        }
    }

    /// Returns whether the link from one node to another is cut.
    #[must_use]
    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        self.links[from * self.nodes + to].cut
    }

    /// Returns the delay of each copy of a message, or none if it is lost.
    pub fn carry(&mut self, now: u64, from: usize, to: usize, random: &mut Random) -> Vec<u64> {
        self.sent += 1;
        let link = &mut self.links[from * self.nodes + to];
        let quality = link.quality;
        if link.cut || random.chance(quality.lost) {
            self.lost += 1;
            return Vec::new();
        }
        let mut delay = quality.delay(random);
        let is_late = delay > quality.delay_max;
        if link.clogged_until > now {
            delay += link.clogged_until - now;
        }
        if quality.ordered && !is_late {
            delay = delay.max(link.last_arrival.saturating_sub(now));
        }
        let arrival = now + delay;
        if arrival < link.last_arrival {
            self.overtakings += 1;
        }
        if !is_late {
            link.last_arrival = link.last_arrival.max(arrival);
        }
        let mut delays = vec![delay];
        if random.chance(quality.doubled) {
            self.doubled += 1;
            delays.push(delay + quality.delay(random));
        }
        delays
    }

    /// Draws the delay of a message between a client and a node.
    pub fn client_delay(&self, random: &mut Random) -> u64 {
        self.clients.delay(random)
    }

    /// Draws whether a message between a client and a node is lost.
    pub fn loses_for_client(&self, random: &mut Random) -> bool {
        random.chance(self.clients.lost)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_is_one_way_and_heals() {
        let mut random = Random::new(1);
        let mut network = Network::new(3, LinkQuality::CALM);
        network.set_cut(0, 1, true);
        assert!(network.carry(0, 0, 1, &mut random).is_empty(), "0 to 1 is cut");
        assert_eq!(network.carry(0, 1, 0, &mut random).len(), 1, "1 to 0 is whole");
        network.heal();
        assert_eq!(network.carry(0, 0, 1, &mut random).len(), 1, "healed");
    }

    #[test]
    fn a_partition_separates_the_group_from_the_others_only() {
        let mut network = Network::new(4, LinkQuality::CALM);
        network.partition(&[0, 1]);
        for (from, to, cut) in [(0, 1, false), (2, 3, false), (0, 2, true), (3, 1, true)] {
            assert_eq!(network.is_cut(from, to), cut, "from {from} to {to}");
        }
    }

    #[test]
    fn fault_rates_match_the_link_quality() {
        let mut random = Random::new(1);
        let quality = LinkQuality { lost: 100, doubled: 50, late: 20, ..LinkQuality::CALM };
        let late_max = 1_000_000;
        let mut network = Network::new(2, LinkQuality { late_max, ..quality });
        let delays: Vec<u64> =
            (0..10_000).flat_map(|_| network.carry(0, 0, 1, &mut random)).collect();
        assert!((900..1_100).contains(&network.lost), "{} of 10,000 lost", network.lost);
        assert!((350..550).contains(&network.doubled), "{} of 10,000 doubled", network.doubled);
        let late = delays.iter().filter(|&&delay| delay > 2 * quality.delay_max).count();
        assert!((120..280).contains(&late), "{late} of {} late", delays.len());
    }

    #[test]
    fn only_unordered_links_reorder() {
        let mut random = Random::new(1);
        for ordered in [true, false] {
            let quality = LinkQuality { ordered, ..LinkQuality::CALM };
            let mut network = Network::new(2, quality);
            let mut last = 0;
            let mut overtaken = 0;
            for now in (0..100_000).step_by(10) {
                let arrival = now + network.carry(now, 0, 1, &mut random)[0];
                overtaken += u64::from(arrival < last);
                last = last.max(arrival);
            }
            assert_eq!(overtaken > 0, !ordered, "{overtaken} were overtaken");
            assert_eq!(overtaken, network.overtakings, "and counted");
        }
    }

    #[test]
    fn clogged_link_delays_all_messages() {
        let mut random = Random::new(1);
        let mut network = Network::new(2, LinkQuality::CALM);
        network.clog(0, 1, 5_000);
        for now in [0, 100, 4_999] {
            let arrival = now + network.carry(now, 0, 1, &mut random)[0];
            assert!((5_000..=5_400).contains(&arrival), "sent at {now}, arrives at {arrival}");
        }
        assert!(network.carry(0, 1, 0, &mut random)[0] <= 400, "the way back is free");
        assert!(network.carry(6_000, 0, 1, &mut random)[0] <= 400, "free again");
    }

    #[test]
    fn bulk_data_queues_on_a_limited_link() {
        let mut network = Network::new(3, LinkQuality::CALM);
        network.set_bandwidth(1, Some(1_000));
        assert_eq!(network.transmit(0, 0, 1, 500, true), 500_000);
        assert_eq!(network.transmit(100_000, 0, 1, 500, true), 900_000, "after the first");
        assert_eq!(network.transmit(100_000, 0, 1, 50, false), PACED_DELAY, "it overtakes both");
        assert_eq!(network.transmit(0, 0, 2, 500, true), 0, "other links are not limited");
    }

    #[test]
    fn delays_match_their_distribution() {
        let mut random = Random::new(1);
        let mut mean = |spread| {
            let quality =
                LinkQuality { delay_min: 0, delay_max: 1_000, spread, ..LinkQuality::CALM };
            (0..10_000).map(|_| quality.delay(&mut random)).sum::<u64>() / 10_000
        };
        assert!((480..520).contains(&mean(Spread::Even)), "half of the longest");
        assert!((230..270).contains(&mean(Spread::LongTail)), "a quarter of the longest");
        assert!((40..60).contains(&mean(Spread::Steady)), "a twentieth of the longest");
    }
}
