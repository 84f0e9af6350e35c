//! A machine's start, and its search for the cluster while its directory is empty.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kv_config::members::MembersConfig;
use kv_node::discovery::{Discovery, Query, Reply, Response, Step};
use kv_replica::{Assignment, Directory, UnassignedDir};

use super::{DATA_DIR, Event, Fleet, Pid, Process, name, url};

/// The pause between two rounds, in microseconds.
const ROUND_PAUSE: u64 = 200_000;

/// A process without an id.
#[derive(Debug)]
pub(super) struct Seeking {
    discovery: Discovery,
    unassigned: UnassignedDir,
    started_at: u64,
    /// The responses of the round in progress, or `None` between rounds.
    responses: Option<Vec<Response>>,
    /// The last reason for waiting.
    pub(super) awaited: String,
}

impl Seeking {
    fn uptime(&self, now: u64) -> Duration {
        Duration::from_micros(now - self.started_at)
    }

    /// Returns whether the directory has no data, not even that of a removed member.
    pub(super) const fn is_empty(&self) -> bool {
        self.unassigned.former_cluster().is_none()
    }

    pub(super) fn on_contact(&mut self, now: u64, from: usize) {
        self.discovery.on_contact(self.uptime(now), name(from));
    }
}

impl Fleet {
    /// Starts a machine that is down. `is_removed` means that its last process has learned of its removal.
    pub(super) fn start(&mut self, at: usize, is_removed: bool) {
        self.stop(at);
        let (vfs, fresh_id) = (Arc::new(self.machines[at].disk.clone()), self.random.any().into());
        match Directory::examine(vfs, Path::new(DATA_DIR), fresh_id, is_removed) {
            Ok(Directory::Taken(cluster, id)) => self.open(at, cluster, id),
            Ok(Directory::Unassigned(unassigned)) => {
                self.log(|| format!("machine {at} starts without an id"));
                let mut config = MembersConfig::default();
                config.name = name(self.machines[at].named_after);
                config.peers = (0..self.listed).map(|at| (name(at), vec![url(at)])).collect();
                config.advertise_peer = vec![url(at)];
                let discovery =
                    Discovery::new(config, unassigned.storage_id(), unassigned.former_cluster());
                let (started_at, awaited) = (self.now, String::new());
                let seeking =
                    Seeking { discovery, unassigned, started_at, responses: None, awaited };
                self.machines[at].process = Process::Seeking(Box::new(seeking));
                self.begin_round(at);
            }
            Err(error) => self.fail(format!("machine {at} does not start: {error}")),
        }
    }

    pub(super) fn begin_round(&mut self, at: usize) {
        let Process::Seeking(seeking) = &mut self.machines[at].process else { return };
        seeking.responses = Some(Vec::new());
        let (query, own) = (seeking.discovery.begin_round(), self.machines[at].named_after);
        for to in (0..self.listed).filter(|to| *to != own) {
            self.deliver(self.pid(to), Event::Query { from: self.pid(at), query: query.clone() });
        }
    }

    pub(super) fn on_query(&mut self, to: Pid, from: Pid, query: &Query) {
        let (now, is_reached) = (self.now, self.pid(to.at) == to && !self.is_cut(from.at, to.at));
        let reply = match (&mut self.machines[to.at].process, is_reached) {
            (Process::Seeking(seeking), true) => {
                seeking.discovery.respond(seeking.uptime(now), query)
            }
            (Process::Member(_), true) => self.describe_or_admit(to.at, query),
            (Process::Down, _) | (_, false) => None,
        };
        let reply = reply.filter(|_| !self.is_cut(to.at, from.at));
        let reply = Box::new(reply.ok_or_else(|| "no response".to_owned()));
        self.deliver(from, Event::Reply { from: to.at, reply });
    }

    pub(super) fn on_reply(&mut self, at: usize, from: usize, reply: Result<Reply, String>) {
        let pid = self.pid(at);
        let Process::Seeking(seeking) = &mut self.machines[at].process else { return };
        let Some(mut responses) = seeking.responses.take() else {
            // The outcome of an application shows in the next round.
            return self.schedule(ROUND_PAUSE, pid, Event::BeginRound);
        };
        responses.push(Response { name: Some(name(from)), url: url(from), reply });
        if responses.len() + 1 < self.listed {
            seeking.responses = Some(responses);
            return;
        }
        match seeking.discovery.finish_round(seeking.uptime(self.now), &responses) {
            Step::Take(assignment) => self.take(at, &assignment),
            Step::Repeat => self.begin_round(at),
            Step::Apply(leader, query) => {
                let to = (0..self.listed).find(|to| url(*to) == leader).expect("it has responded");
                self.deliver(self.pid(to), Event::Query { from: pid, query });
            }
            Step::Wait(awaited) => {
                self.counts.strays_held +=
                    u64::from(at == self.listed && awaited.contains("restarting"));
                seeking.awaited = awaited;
                self.schedule(ROUND_PAUSE, pid, Event::BeginRound);
            }
            Step::Refuse(reason) => self.fail(format!("F4: machine {at} gives up: {reason}")),
        }
    }

    fn take(&mut self, at: usize, assignment: &Assignment) {
        self.log(|| format!("machine {at} takes the id {}", assignment.node_id));
        self.check(self.ledger.assigned(at, assignment));
        if at == self.listed {
            self.fail(format!("F6: the stray gets the id {}", assignment.node_id));
        }
        self.counts.rejoined += u64::from(assignment.founders.is_none());
        let machine = &mut self.machines[at];
        let Process::Seeking(seeking) = std::mem::replace(&mut machine.process, Process::Down)
        else {
            return;
        };
        machine.sightings.clear();
        machine.was_rolled_back = false;
        match seeking.unassigned.take(assignment) {
            Ok(()) => self.start(at, false),
            Err(error) => self.fail(format!("machine {at} cannot take its assignment: {error}")),
        }
    }
}
