//! Watches of the same keys that are equally far: one question to the store serves them all.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use etcd_wire::messages::{
    Event, EventType, FilterType, KeyValue, ResponseHeader, WatchCreateRequest, WatchResponse,
};
use parking_lot::Mutex;
use prost::Message as _;
use raft_rpc::{Change, KeyRange, Reservation, Response, WireError};
use tokio::sync::watch;

use crate::services::watch::{
    Answer, Answers, Caller, Gone, compacted, errors, progress::Target, signed,
};

/// The pause after the node could not read what has changed.
const PAUSE: Duration = Duration::from_millis(100);
/// How long a watch that is told to catch up waits for the changes that are about to be visible.
const CATCH_UP: Duration = Duration::from_millis(5);
/// A larger answer is split, if the client can take that: as etcd's largest request and what comes with it.
const FRAGMENT_BYTES: usize = 2 << 20;

/// What the watches of a group have in common.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Keys {
    pub(crate) range: KeyRange,
    /// Whether it is told what was there before a change.
    pub(crate) previous: bool,
}

/// One watch.
#[derive(Clone, Copy)]
pub(crate) struct Member {
    id: i64,
    /// It is told what comes after this revision.
    after: u64,
    /// The compaction revision when the watch was created.
    compacted: u64,
    tells_puts: bool,
    tells_deletes: bool,
    tells_progress: bool,
    takes_fragments: bool,
    last: Instant,
}

impl Member {
    pub(crate) fn new(id: i64, request: &WatchCreateRequest, compacted: u64) -> Self {
        Self {
            id,
            after: 0,
            compacted,
            tells_puts: !request.filters.contains(&FilterType::NoPut.into()),
            tells_deletes: !request.filters.contains(&FilterType::NoDelete.into()),
            tells_progress: request.progress_notify,
            takes_fragments: request.fragment,
            last: Instant::now(),
        }
    }

    fn wants(&self, event: &Event) -> bool {
        let is_told = if event.kind == i32::from(EventType::Put) {
            self.tells_puts
        } else {
            self.tells_deletes
        };
        is_told && revision_of(event) > signed(self.after)
    }

    /// Copies an event, without a previous value that only the cache still has. Kubernetes relies on its absence.
    fn view(&self, event: &Event) -> Event {
        let prev_kv =
            event.prev_kv.as_ref().filter(|_| revision_of(event) > signed(self.compacted));
        Event { kind: event.kind, kv: event.kv.clone(), prev_kv: prev_kv.cloned() }
    }
}

/// See the module.
pub(crate) struct Group {
    caller: Caller,
    answers: Answers,
    pub(crate) keys: Keys,
    members: Mutex<Members>,
    /// Up to which revision everything is on its way to the client.
    told: watch::Sender<u64>,
}

struct Members {
    /// Up to which revision they have been told everything, or are about to be.
    after: u64,
    /// By their ids.
    list: BTreeMap<i64, Member>,
    /// Those that are left are only told why.
    has_ended: bool,
}

impl Group {
    /// Begins with one that wants what comes after a revision. The group is never ahead of `now`, whatever that one waits for:
    /// those who join begin where it is.
    pub(crate) fn new(
        (caller, answers): (Caller, Answers),
        keys: Keys,
        member: Member,
        (after, now): (u64, u64),
    ) -> Arc<Self> {
        let list = BTreeMap::from([(member.id, Member { after, ..member })]);
        let after = after.min(now);
        let members = Mutex::new(Members { after, list, has_ended: false });
        Arc::new(Self { caller, answers, keys, members, told: watch::Sender::new(after) })
    }

    /// Takes in one that wants what comes after a revision, or after `now`, unless others have been told of that.
    /// `created` tells its client, before there is anything else to tell.
    pub(crate) fn admit(
        &self,
        member: Member,
        (after, now): (Option<u64>, u64),
        created: impl FnOnce(u64),
    ) -> bool {
        let mut members = self.members.lock();
        let now = now.max(members.after);
        let after = after.unwrap_or(now);
        if members.has_ended || after < members.after {
            return false;
        }
        created(now);
        members.list.insert(member.id, Member { after, ..member });
        true
    }

    pub(crate) fn leave(&self, id: i64) {
        self.members.lock().list.remove(&id);
    }

    /// Whether this one has yet to be told that it has ended.
    pub(crate) fn has(&self, id: i64) -> bool {
        self.members.lock().list.contains_key(&id)
    }

    /// Whether it still looks for changes, though nobody is left to tell them.
    pub(crate) fn is_deserted(&self) -> bool {
        let members = self.members.lock();
        members.list.is_empty() && !members.has_ended
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.members.lock().has_ended
    }

    pub(crate) fn told(&self) -> watch::Receiver<u64> {
        self.told.subscribe()
    }

    /// Tells all changes, until there is nobody to tell them or nothing more to tell; says whose watches end with that.
    pub(crate) async fn run(
        self: Arc<Self>,
        mut target: watch::Receiver<Target>,
        _memory: Reservation,
    ) -> Vec<i64> {
        let end = self.tell(&mut target).await;
        self.members.lock().has_ended = true;
        let mut ended = Vec::new();
        // One at a time: the client may cancel some while others have yet to learn of it.
        while let Ok(room) = self.answers.reserve().await {
            let mut members = self.members.lock();
            let Some((id, _member)) = members.list.pop_first() else { break };
            ended.push(id);
            room.send(Answer::One(match &end {
                End::Compacted(oldest) => compacted(id, *oldest),
                End::Refused(reason) => WatchResponse {
                    header: self.caller.header(self.caller.revision()),
                    watch_id: id,
                    canceled: true,
                    cancel_reason: reason.clone(),
                    ..WatchResponse::default()
                },
                End::Gone => continue,
            }));
        }
        ended
    }

    async fn tell(&self, target: &mut watch::Receiver<Target>) -> End {
        let (service, view) = (self.caller.service(), self.caller.view());
        let mut after = self.members.lock().after;
        loop {
            let released = target.wait_for(|target| after < target.limit()).await;
            let Ok(wanted) = released.map(|target| target.revision) else { return End::Gone };
            let silence = view.settings().etcd_progress;
            let patience = match wanted {
                wanted if wanted <= after => silence,
                wanted if wanted <= view.applied().revision => Duration::ZERO,
                _ => CATCH_UP,
            };
            let asks = raft_rpc::WatchRequest {
                ranges: vec![self.keys.range.clone()],
                after,
                previous: self.keys.previous,
                wait_ms: u32::try_from(patience.as_millis()).unwrap_or(u32::MAX),
            };
            let retargeted = async {
                if target.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            };
            let answer = service.watch(&self.caller.ctx, asks, retargeted).await;
            let (revision, changes, memory) = match answer {
                Ok((Response::Changes { revision, changes }, memory)) => {
                    (revision, changes, memory)
                }
                Ok(_) | Err(WireError::ShuttingDown { .. }) => return End::Gone,
                Err(WireError::Compacted { oldest, .. }) => match self.skip_to(oldest).await {
                    Ok(true) => (oldest - 1, Vec::new(), Reservation::default()),
                    Ok(false) => return End::Compacted(oldest),
                    Err(Gone) => return End::Gone,
                },
                Err(error @ (WireError::Denied { .. } | WireError::LoginRefused { .. })) => {
                    return End::Refused(errors::reason(&self.caller.status(&error)));
                }
                Err(error @ WireError::TooLarge { .. }) => return End::Refused(error.to_string()),
                Err(_passing) => {
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
            };
            let events = changes.into_iter().map(event).collect();
            match self.pass_on((events, revision.max(after)), memory, target, silence).await {
                Ok(told) => after = told,
                Err(Gone) => return End::Gone,
            }
            self.told.send_replace(after);
        }
    }

    /// Handles a compaction that has overtaken the group. On a lagging node, some members may start late enough to be
    /// unaffected: if so, cancels only the others and returns `true`.
    async fn skip_to(&self, oldest: u64) -> Result<bool, Gone> {
        let is_lost = |member: &&Member| member.after + 1 < oldest;
        loop {
            let room = self.answers.reserve().await.map_err(|_closed| Gone)?;
            let mut members = self.members.lock();
            if members.list.values().all(|member| is_lost(&member)) {
                members.has_ended = true;
                return Ok(false);
            }
            members.after = members.after.max(oldest - 1);
            let Some(id) = members.list.values().find(is_lost).map(|member| member.id) else {
                return Ok(true);
            };
            members.list.remove(&id);
            room.send(Answer::One(compacted(id, oldest)));
        }
    }

    /// Tells everybody who wants to know; who has heard nothing for long learns that there was nothing. Returns up to which
    /// revision: what lies beyond the target's limit has to be asked for again.
    async fn pass_on(
        &self,
        (mut events, upto): (Vec<Event>, u64),
        memory: Reservation,
        target: &watch::Receiver<Target>,
        silence: Duration,
    ) -> Result<u64, Gone> {
        // With room for it, nothing comes between a look at who is there and what they are told.
        let room = self.answers.reserve().await.map_err(|_closed| Gone)?;
        // Borrowed until the header is made, so that no later limit lies below it.
        let target = target.borrow();
        let upto = upto.min(target.limit());
        events.retain(|event| revision_of(event) <= signed(upto));
        let header = self.caller.header(upto);
        let mut members = self.members.lock();
        members.after = upto;
        let mut to = Vec::new();
        for member in members.list.values_mut().filter(|member| member.after <= upto) {
            let is_silent = member.tells_progress && member.last.elapsed() >= silence;
            if is_silent || events.iter().any(|event| member.wants(event)) {
                member.last = Instant::now();
                to.push(*member);
            }
        }
        if !to.is_empty() {
            room.send(Answer::News(News { header, events, to, memory }));
        }
        Ok(upto)
    }
}

/// Why a group ends.
enum End {
    /// The client has left, or the node stops.
    Gone,
    /// What comes next is before the oldest revision.
    Compacted(u64),
    Refused(String),
}

fn event(change: Change) -> Event {
    let Change { revision, key, now, previous } = change;
    let kind = i32::from(if now.is_some() { EventType::Put } else { EventType::Delete });
    let kv = match now {
        Some(now) => now.into(),
        None => KeyValue { key, mod_revision: signed(revision), ..KeyValue::default() },
    };
    Event { kind, kv: Some(kv), prev_kv: previous.map(Into::into) }
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// The same for several watches.
pub(crate) struct News {
    header: Option<ResponseHeader>,
    events: Vec<Event>,
    to: Vec<Member>,
    memory: Reservation,
}

impl News {
    /// What each is told. It is made only when it is taken: for all at once there may be no memory.
    pub(crate) fn answers(self) -> impl Iterator<Item = WatchResponse> {
        let Self { header, events, to, memory } = self;
        to.into_iter().flat_map(move |member| {
            let _memory = &memory;
            let wanted =
                events.iter().filter(|event| member.wants(event)).map(|it| member.view(it));
            let parts = match member.takes_fragments {
                true => split(wanted, FRAGMENT_BYTES),
                false => vec![wanted.collect()],
            };
            let (last, header) = (parts.len() - 1, header.clone());
            parts.into_iter().enumerate().map(move |(place, events)| WatchResponse {
                header: header.clone(),
                watch_id: member.id,
                fragment: place < last,
                events,
                ..WatchResponse::default()
            })
        })
    }
}

/// Parts of so many bytes, or of one event; at least one.
fn split(events: impl Iterator<Item = Event>, bytes_max: usize) -> Vec<Vec<Event>> {
    let (mut parts, mut bytes) = (vec![Vec::new()], 0);
    for event in events {
        bytes += event.encoded_len();
        match parts.last_mut() {
            Some(part) if bytes <= bytes_max || part.is_empty() => part.push(event),
            _ => {
                bytes = event.encoded_len();
                parts.push(vec![event]);
            }
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn put(revision: i64, bytes: usize) -> Event {
        let kv = KeyValue {
            key: Bytes::from_static(b"k"),
            value: vec![0; bytes].into(),
            mod_revision: revision,
            ..KeyValue::default()
        };
        Event { kind: 0, kv: Some(kv), prev_kv: None }
    }

    #[test]
    fn each_is_told_what_it_asked_for_in_parts_if_it_can_take_those() {
        let member = |id, after, request| Member { after, ..Member::new(id, &request, 1) };
        let all = WatchCreateRequest::default();
        let parts = WatchCreateRequest { fragment: true, ..WatchCreateRequest::default() };
        let deletes = WatchCreateRequest { filters: vec![0], ..WatchCreateRequest::default() };
        let news = News {
            header: None,
            memory: Reservation::default(),
            events: vec![put(5, 1 << 20), put(6, 900 << 10), put(7, 1 << 20), put(8, 3 << 20)],
            to: vec![member(1, 6, all), member(2, 4, parts), member(3, 4, deletes)],
        };
        let told = news.answers().map(|answer| {
            let revisions =
                answer.events.iter().filter_map(|it| it.kv.as_ref()).map(|it| it.mod_revision);
            (answer.watch_id, revisions.collect::<Vec<_>>(), answer.fragment)
        });
        assert_eq!(
            told.collect::<Vec<_>>(),
            [
                (1, vec![7, 8], false),
                (2, vec![5, 6], true),
                (2, vec![7], true),
                (2, vec![8], false),
                (3, vec![], false)
            ]
        );
    }
}
