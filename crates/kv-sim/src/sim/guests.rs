//! A user whose permissions change: in some runs, an administrator grants and revokes them while the guest reads and
//! writes.
//!
//! * I31: no request succeeds with a permission whose revocation was acknowledged before the request began.
//!
//! All other clients are `anonymous`, which has full access. The administrator has a session, so that a retried change
//! cannot take effect after a later one. The guest never changes anything: the condition of its writes never holds.

use kv_node::auth::UserPass;
use kv_state::level::Level;
use kv_types::{
    ANONYMOUS, AccessChange, Condition, Fault, KeyRange, Permission, ROOT, Redacted, Request,
    Response, Secret, SessionTag, WriteOperation, WriteRequest,
};

use super::calls::{Call, Caller, Reply};
use super::event::Event;
use super::plan::{Plan, Span};
use super::random::Random;
use super::world::World;
use super::{Sabotage, get};

const GUEST: &str = "guest";
const ROLE: &str = "door";
const KEY: &str = "k0";

/// The request timeout, in microseconds.
const TIMEOUT: u64 = 400_000;
/// The pause between a response and the next request.
const PAUSE: Span = Span { min: 1_000, max: 200_000 };

/// The state of the administrator and the guest.
#[derive(Debug)]
pub(super) struct Guests {
    random: Random,
    /// The administrator's next step.
    step: usize,
    session: Option<u64>,
    keeper: Wait,
    guest: Wait,
    /// Whether the guest is known to have no permissions.
    is_closed: bool,
    /// The number of attempts to grant it some.
    grants: u64,
    /// That number at the guest's last request, if it had no permissions then.
    grants_at_request: Option<u64>,
}

/// A request in flight.
#[derive(Clone, Copy, Debug, Default)]
struct Wait {
    attempt: u64,
    /// Incremented on each step, so that stale events are dropped.
    serial: u64,
}

impl Plan {
    /// Adds the guest to some of the runs in which all nodes run the current release.
    pub(super) fn invite_guests(&mut self, seed: u64) {
        if seed % 4 != 1 || !self.releases.is_empty() {
            return;
        }
        self.has_guests = true;
        self.releases = vec![Level::NEWEST];
    }
}

/// Returns the administrator's change at a step: first the setup, then alternately a grant and a revocation.
fn change(step: usize) -> AccessChange {
    let everything = || KeyRange { start: "".into(), end: None };
    let (user, role) = (GUEST.to_owned(), ROLE.to_owned());
    let add = |user: &str| AccessChange::AddUser { user: user.to_owned(), secret: Secret::None };
    let grant = |user: &str| AccessChange::Grant { user: user.to_owned(), role: ROOT.to_owned() };
    let allow = |permission| AccessChange::Allow { role: ROLE.to_owned(), permission };
    match step {
        0 => add("keeper"),
        1 => grant("keeper"),
        2 => grant(ANONYMOUS),
        3 => add(GUEST),
        4 => AccessChange::AddRole { role },
        5 => allow(Permission::Read(everything())),
        6 => allow(Permission::Write(everything())),
        7 => AccessChange::Enable { token_key: vec![7; 32] },
        8 => AccessChange::InitTokenKey { token_key: Redacted::new(vec![8; 32]) },
        step if step % 2 == 1 => AccessChange::Grant { user, role },
        _ => AccessChange::Revoke { user, role },
    }
}

impl World {
    pub(super) fn add_guests(&mut self) {
        if !self.plan.has_guests {
            return;
        }
        self.guests = Some(Guests {
            random: self.random.branch(),
            step: 0,
            session: None,
            keeper: Wait::default(),
            guest: Wait::default(),
            is_closed: false,
            grants: 0,
            grants_at_request: None,
        });
        self.schedule(0, Event::Admin { serial: 0 });
        self.schedule(0, Event::Guest { serial: 0 });
    }

    /// Sends the administrator's next change, or retries the current one.
    pub(super) fn send_admin_change(&mut self, serial: u64) {
        let (node, is_over) = (self.any_node(), self.now > self.plan.fault_time);
        let Some(guests) = &mut self.guests else { return };
        if guests.keeper.serial != serial || is_over {
            return;
        }
        let write = match guests.session {
            None => WriteRequest { tag: None, operation: WriteOperation::RegisterSession },
            Some(session) => {
                let change = change(guests.step);
                if let AccessChange::Grant { user, .. } = &change
                    && user == GUEST
                {
                    guests.is_closed = false;
                    guests.grants += 1;
                }
                let sequence = guests.step as u64 + 1;
                let tag = SessionTag { session, sequence, lowest_unacknowledged: sequence };
                WriteRequest { tag: Some(tag), operation: WriteOperation::Access(change) }
            }
        };
        self.attempts += 1;
        guests.keeper = Wait { attempt: self.attempts, serial: serial + 1 };
        let call = Call::new(Caller::Admin, self.attempts, Request::Write(write), 0);
        self.send_call(node, call);
        self.schedule(TIMEOUT, Event::Admin { serial: serial + 1 });
    }

    pub(super) fn admin_reply(&mut self, attempt: u64, reply: &Reply) {
        let Some(guests) = &mut self.guests else { return };
        if guests.keeper.attempt != attempt {
            return;
        }
        guests.keeper = Wait { attempt: 0, serial: guests.keeper.serial + 1 };
        let step = guests.step;
        self.trace.line(self.now, || format!("keeper, {:?}: {reply:?}", change(step)));
        match reply {
            Reply::Answered(Ok(Response::Session { id })) => guests.session = Some(*id),
            Reply::Answered(Err(Fault::SessionExpired { .. })) => guests.session = None,
            Reply::Answered(Ok(_) | Err(Fault::ChangeRefused { .. })) => {
                guests.is_closed = matches!(change(guests.step), AccessChange::Revoke { .. });
                guests.step += 1;
            }
            _ => {}
        }
        let (pause, serial) = (PAUSE.draw(&mut guests.random), guests.keeper.serial);
        self.schedule(pause, Event::Admin { serial });
    }

    /// Sends the guest's next request.
    pub(super) fn send_guest_request(&mut self, serial: u64) {
        let node = self.any_node();
        let Some(guests) = &mut self.guests else { return };
        if guests.guest.serial != serial {
            return;
        }
        let request = if guests.random.chance(500) {
            get(KEY)
        } else {
            let condition = Condition::Value("nobody stores this".into());
            let (key, value) = (KEY.into(), "nor this".into());
            let operation = WriteOperation::Put { key, value, condition, return_previous: false };
            Request::Write(WriteRequest { tag: None, operation })
        };
        self.attempts += 1;
        guests.guest = Wait { attempt: self.attempts, serial: serial + 1 };
        guests.grants_at_request = guests.is_closed.then_some(guests.grants);
        self.send_call(node, Call::new(Caller::Guest, self.attempts, request, 0));
        self.schedule(TIMEOUT, Event::Guest { serial: serial + 1 });
    }

    pub(super) fn guest_reply(&mut self, attempt: u64, reply: &Reply) {
        let Some(guests) = &mut self.guests else { return };
        if guests.guest.attempt != attempt {
            return;
        }
        guests.guest = Wait { attempt: 0, serial: guests.guest.serial + 1 };
        let (pause, serial) = (PAUSE.draw(&mut guests.random), guests.guest.serial);
        let was_closed = guests.grants_at_request == Some(guests.grants);
        self.trace.line(self.now, || format!("guest: {reply:?}"));
        match reply {
            Reply::Answered(Ok(answer)) if was_closed => {
                let what = format!("I31: a user without permission receives {answer:?}");
                self.fail(what);
            }
            Reply::Answered(Ok(_)) => self.counts.guests_served += 1,
            Reply::Answered(Err(Fault::Denied { .. })) => self.counts.guests_denied += 1,
            _ => {}
        }
        self.schedule(pause, Event::Guest { serial });
    }

    /// Authorizes a request of the guest at the first node, as the server does.
    ///
    /// # Errors
    /// The user does not exist or lacks the permission.
    pub(super) fn authorize_guest(&self, node: usize, call: &mut Call) -> Result<(), Fault> {
        let Some(machine) = self.nodes[node].machine.as_ref() else { return Ok(()) };
        if call.caller != Caller::Guest || call.command.is_some() {
            return Ok(());
        }
        let node = self.nodes[node].id;
        let Some(pass) = UserPass::new(node, &machine.state_reader, GUEST) else {
            let reason = "there is no such user".to_owned();
            return Err(Fault::LoginRefused {
                node,
                reason: reason.as_str().into(),
                retry_after_ms: 0,
            });
        };
        match &call.request {
            Request::Write(write) => call.command = Some(pass.command(write)?),
            Request::Get(get) => {
                pass.check_read(get)?;
                call.pass = Some(pass);
            }
            Request::Range(_) | Request::Admin(_) | Request::Watch(_) => {}
        }
        Ok(())
    }

    /// Authorizes a read again before its response is sent.
    pub(super) fn reauthorize_read(&self, call: &Call) -> Result<(), Fault> {
        match (&call.pass, &call.request) {
            (Some(pass), Request::Get(get)) if self.sabotage != Sabotage::PermissionsCached => {
                pass.check_answer(get)
            }
            _ => Ok(()),
        }
    }
}
