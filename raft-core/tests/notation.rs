//! How the transcripts write messages, memberships and effects.

use std::collections::BTreeSet;

use raft_core::{
    Effect, Entry, Envelope, Membership, Message, NodeId, Outcome, RoleKind, VoteKind, Voters,
};

pub(crate) fn kind(msg: &Message) -> &'static str {
    match msg {
        Message::Append { entries, .. } if entries.is_empty() => "heartbeat",
        Message::Append { .. } => "append",
        Message::AppendOk { .. } => "ok",
        Message::AppendReject { .. } => "reject",
        Message::Vote { kind: VoteKind::Pre, .. } => "pre-vote",
        Message::Vote { kind: VoteKind::Real, .. } => "vote",
        Message::Vote { kind: VoteKind::Transfer, .. } => "transfer-vote",
        Message::VoteReply { kind: VoteKind::Pre, .. } => "pre-vote-reply",
        Message::VoteReply { kind: VoteKind::Real, .. } => "vote-reply",
        Message::VoteReply { kind: VoteKind::Transfer, .. } => "transfer-vote-reply",
        Message::ReadIndex { .. } => "read-index",
        Message::ReadIndexReply { .. } => "read-index-reply",
        Message::TimeoutNow { .. } => "timeout-now",
        Message::Removed { .. } => "removed",
        Message::SnapshotOffer { .. } => "snapshot-offer",
        Message::Regressed { .. } => "regressed",
        Message::SnapshotUnderWay { .. } => "snapshot-under-way",
        Message::Durable { .. } => "durable",
        Message::Applied => "applied",
        Message::AppliedReply { .. } => "applied-reply",
        Message::LogEnd { .. } => "log-end",
        Message::LogEndReply { .. } => "log-end-reply",
    }
}

/// Formats the voters (two sets if joint) and the learners, as in `1,2/2,3+4`.
pub(crate) fn members(membership: &Membership) -> String {
    let list =
        |ids: &BTreeSet<NodeId>| ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let voters = match membership.voters() {
        Voters::Uniform(voters) => list(voters),
        Voters::Joint { old, new } => list(old) + "/" + &list(new),
    };
    let learners = list(membership.learners());
    if learners.is_empty() { voters } else { voters + "+" + &learners }
}

fn span(entries: &[Entry]) -> String {
    let pos = |entry: &Entry| format!("{}/{}", entry.pos.term, entry.pos.index);
    match entries {
        [] => "nothing".to_owned(),
        [one] => pos(one),
        [first, .., last] => format!("{}..{}", pos(first), pos(last)),
    }
}

/// Formats one effect as one line. Positions are term/index.
pub(crate) fn format_effect(id: NodeId, effect: &Effect) -> String {
    match effect {
        Effect::Persist(op) => {
            let mut text = format!("n{id} writes #{}:", op.seq);
            if let Some(ballot) = op.ballot {
                let vote = ballot.voted_for.map_or("none".to_owned(), |id| format!("n{id}"));
                text += &format!(" term {} vote {vote};", ballot.term);
            }
            if let Some(from) = op.truncate_from {
                text += &format!(" truncate from {from};");
            }
            text + &format!(" {}, commit {}", span(&op.append), op.commit_hint)
        }
        Effect::Send(envelope) => {
            let Envelope { from, to, term, msg } = envelope;
            let body = match msg {
                Message::Append { prev, entries, commit, read, .. } => {
                    format!(
                        "after {}/{} {} commit {commit} read {read}",
                        prev.term,
                        prev.index,
                        span(entries)
                    )
                }
                Message::AppendOk { matched, read, .. } => format!("matched {matched} read {read}"),
                Message::AppendReject { hint, .. } => format!("hint {}/{}", hint.term, hint.index),
                Message::Vote { last, .. } => format!("last {}/{}", last.term, last.index),
                Message::VoteReply { granted, asked, .. } => {
                    format!("{} for term {asked}", if *granted { "granted" } else { "refused" })
                }
                Message::ReadIndex { .. } | Message::Applied | Message::LogEnd { .. } => {
                    "requested".to_owned()
                }
                Message::Durable { index, .. } | Message::LogEndReply { index, .. } => {
                    format!("up to {index}")
                }
                Message::AppliedReply { index } => format!("{index:?}"),
                Message::ReadIndexReply { index, .. } => format!("from {index}"),
                Message::TimeoutNow { at } => format!("at {}/{}", at.term, at.index),
                Message::Removed { at } | Message::SnapshotUnderWay { at } => format!("at {at}"),
                Message::Regressed { had } => format!("had {had}"),
                Message::SnapshotOffer { at } => format!("at {}/{}", at.term, at.index),
            };
            format!("n{from} -> n{to} (term {term}): {} {body}", kind(msg))
        }
        Effect::Apply(entries) => format!("n{id} applies {}", span(entries)),
        Effect::FetchLog { lo, hi, .. } => format!("n{id} loads {lo} to {hi}"),
        Effect::ReadReady { ticket, index } => {
            format!("n{id} may serve read {ticket} from {index}")
        }
        Effect::Reply { ticket, outcome } => match outcome {
            Outcome::Appended { first, count } => {
                format!("n{id} appended {ticket}: {count} from {}/{}", first.term, first.index)
            }
            Outcome::Rejected(reason) => format!("n{id} rejected {ticket}: {reason:?}"),
            Outcome::Unknown => format!("n{id} reports an unknown outcome for {ticket}"),
            Outcome::Done => format!("n{id} completed {ticket}"),
        },
        Effect::Role(change) => {
            let role = match change.role {
                RoleKind::Follower => "follows",
                RoleKind::PreCandidate => "starts a pre-vote",
                RoleKind::Candidate => "stands for election",
                RoleKind::Leader => "leads",
                RoleKind::Halted => "has halted",
            };
            let leader = match change.leader {
                Some(leader) if leader != id => format!(" n{leader}"),
                Some(_) | None => String::new(),
            };
            format!("n{id} {role}{leader} in term {}", change.term)
        }
        Effect::MembershipEffective(membership) => {
            format!("n{id} uses another membership: {}", members(membership))
        }
        Effect::Removed { at } => format!("n{id} is removed by the membership at {at}"),
        Effect::Quarantine { seq, quarantine } => format!("n{id} writes #{seq}: {quarantine:?}"),
        Effect::CompactLog { upto } => format!("n{id} compacts its log up to {}", upto.index),
        Effect::FetchSnapshot { from, at_least, .. } => {
            format!("n{id} fetches a snapshot of at least {at_least} from n{from}")
        }
        Effect::DiscardSnapshot { .. } => format!("n{id} discards a snapshot"),
        Effect::InstallSnapshot { seq, meta, .. } => {
            format!(
                "n{id} writes #{seq}: reset to a snapshot at {}/{}",
                meta.pos.term, meta.pos.index
            )
        }
        Effect::AdoptSnapshot { at } => format!("n{id} adopts the snapshot at {}", at.index),
        Effect::Fatal(error) => format!("n{id} stops: {error}"),
    }
}
