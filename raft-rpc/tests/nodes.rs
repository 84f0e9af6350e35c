//! Golden tests of the outcomes, and of the calls of operators and leaders, without their frames.

#![cfg(test)]

use std::fmt::Write as _;

use bytes::Bytes;
use kv_types::{
    LeaseId, Revision,
    takeover::{
        DataReport, MemberReport, SupersededRead, TakeoverPlan, TakeoverRequest, TakeoverResponse,
    },
    ttl::{CreatedLeases, Ttls},
    *,
};
use raft_core::{Envelope, LogIndex, Message, NodeId, Term, Ticket};
use raft_rpc::*;

fn node(id: u64) -> NodeId {
    NodeId::new(id).unwrap()
}

/// Returns one of each outcome that `messages` has no sample of.
fn outcomes() -> Vec<Outcome> {
    let (node, revision, retry_after_ms) = (NodeId::new(2).unwrap(), Revision(7), 0);
    let kind = WriteKind::Transacted { wrote: true };
    let in_use = ChangeRefusal::PeerUrlInUse {
        url: "http://a:1".to_owned(),
        owner: NodeId::new(1).unwrap(),
    };
    let learners = ChangeRefusal::TooManyLearners { limit: 1 };
    let response = Response::Compacted { oldest: Revision(5) };
    vec![
        Ok(Success::AtRevision { response, revision, has_effect: false }),
        Ok(Response::Written { revision, previous: None }.into()),
        Ok(Success::Withheld(Withheld { node, kind, revision, bytes: 50 })),
        Err(Fault::ChangeRefused { node, reason: in_use, retry_after_ms }),
        Err(Fault::ChangeRefused { node, reason: learners, retry_after_ms }),
        Err(Fault::LoginRefused { node, reason: LoginRefusal::VerifyOnly, retry_after_ms }),
        Err(Fault::DiskFull { node, free: 3, needed: 4 }),
        Err(Fault::QuotaExceeded { node }),
        Err(Fault::ResponseLost { node, revision, reason: "it is gone".to_owned() }),
        Err(Fault::ResponseTooLarge { node, size: 9, limit: 8 }),
        Err(Fault::ResponseExceedsMemory { node, size: 9, limit: 8 }),
    ]
}

/// Returns one of each message that `messages` has no sample of.
fn envelopes() -> Vec<Envelope> {
    let (index, id) = (LogIndex(5), Ticket(6));
    let messages = [
        Message::Durable { index, read: Some(id) },
        Message::Applied,
        Message::AppliedReply { index: Some(index) },
        Message::LogEnd { id },
        Message::LogEndReply { id, index },
    ];
    messages.map(|msg| Envelope { from: node(1), to: node(2), term: Term(3), msg }).into()
}

/// Returns a limit on each resource.
fn limits() -> Vec<Limit> {
    let subjects = [Subject::Prefix("p".into()), Subject::EveryUser, Subject::User("u".to_owned())];
    let limit = |(resource, subject)| Limit { subject, resource, max: 4 };
    Resource::ALL.into_iter().zip(subjects.into_iter().cycle()).map(limit).collect()
}

/// Returns one of each request of an operator, and of each response.
fn managed() -> (Vec<ManageRequest>, Vec<ManageResponse>) {
    let changes = [LimitChange::Set, LimitChange::AddMissing, LimitChange::Remove];
    let mut requests = vec![
        ManageRequest::Limits,
        ManageRequest::LimitUsage,
        ManageRequest::Disconnect { node: 1, connection: 2 },
    ];
    requests.extend(changes.map(|change| ManageRequest::ChangeLimits(change(Vec::new()))));
    requests
        .extend([Survey::Events, Survey::Users, Survey::Diagnostics].map(ManageRequest::Survey));
    let (user, address, protocol) = ("u".to_owned(), "a".to_owned(), "p".to_owned());
    let client = ClientReport {
        id: 1,
        user,
        address,
        protocol,
        age_s: 2,
        requests: 3,
        bytes: 4,
        watches: 5,
        leases: 6,
        unsent_bytes: 7,
    };
    let event = Event { unix_ms: 1, kind: "k".to_owned(), text: "t".to_owned(), is_incident: true };
    let replies = [
        NodeReply::Clients { listed: vec![Growing(client)], total: 8 },
        NodeReply::Events(vec![Growing(event)]),
        NodeReply::Users(vec![("u".to_owned(), Resource::Reads, 1)]),
        NodeReply::Diagnostics("{}".to_owned()),
        NodeReply::Disconnected(true),
    ];
    let usage = LimitUse { limit: limits().remove(1), used: Some(1), user: Some("u".to_owned()) };
    let mut responses =
        vec![ManageResponse::Limits(limits()), ManageResponse::LimitUsage(vec![usage])];
    responses.extend([ManageResponse::Changed, ManageResponse::Disconnected(true)]);
    responses.extend(replies.map(|reply| ManageResponse::Survey(vec![(1, Ok(reply))])));
    (requests, responses)
}

fn write(command: usize) -> Write {
    Write { command: Bytes::from(command.to_string()), return_previous: false }
}

fn add(file: &mut String, message: impl serde::Serialize + std::fmt::Debug) {
    let bytes = postcard::to_vec(&message).unwrap();
    let hex = String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}")));
    writeln!(file, "{message:?}\n  {hex}").unwrap();
}

/// Returns the consensus messages, the forwarded requests and those of operators.
fn basic_messages() -> String {
    let mut found = String::new();
    for envelope in envelopes() {
        add(&mut found, PeerRequest::Deliver { batch: vec![envelope], is_probe: true });
    }
    add(&mut found, PeerResponse::Delivered);
    add(&mut found, LeaderRequest::Write { batch: vec![write(1)], timeout_ms: 9 });
    add(&mut found, LeaderRequest::Administer { request: AdminRequest::Leases, timeout_ms: 9 });
    add(
        &mut found,
        LeaderResponse::Administer(Err(Fault::NoLeader { node: NodeId::new(2).unwrap() })),
    );
    outcomes().into_iter().for_each(|it| add(&mut found, LeaderResponse::Write(vec![it])));
    for query in [NodeQuery::Report(Survey::Clients), NodeQuery::Disconnect(7)] {
        add(&mut found, LeaderRequest::Query { query });
    }
    let (requests, responses) = managed();
    requests
        .into_iter()
        .for_each(|request| add(&mut found, NativeRequest::Manage { request, timeout_ms: 9 }));
    responses.into_iter().for_each(|it| add(&mut found, NativeResponse::Manage(Ok(it))));
    let exceeded = Exceeded { limit: limits().remove(0), used: 3 };
    add(&mut found, NativeRequest::Execute { batch: Vec::new() });
    add(
        &mut found,
        NativeResponse::Execute(vec![Err(Fault::LimitExceeded {
            node: NodeId::new(2).unwrap(),
            exceeded,
            retry_after_ms: 5,
        })]),
    );
    found
}

/// Adds the calls for writes that create their leases, and for a watch that resumes.
fn add_ttls_and_watches(file: &mut String) {
    let update = Update { key: "k".into(), value: "v".into(), ..Update::default() };
    let write = WriteRequest { tag: None, operation: WriteOperation::Update(Growing(update)) };
    let request = TimedRequest { timeout_ms: 9, request: Request::Write(write) };
    let batch = vec![(request, Ttls(vec![("k".into(), 500)]))];
    add(file, NativeRequest::ExecuteWithTtls { batch });
    let written = Response::Written { revision: Revision(7), previous: None };
    add(file, NativeResponse::ExecuteWithTtls(vec![Ok(written)]));
    let request = ManageRequest::CreatedLeases { after: Revision(1), upto: Revision(2) };
    add(file, NativeRequest::Manage { request, timeout_ms: 9 });
    let created = CreatedLeases { upto: Revision(2), ttls_ms: vec![(LeaseId(3), 500)] };
    add(file, NativeResponse::Manage(Ok(ManageResponse::CreatedLeases(created))));

    let ranges = vec![KeyRange { start: "a".into(), end: Some("b".into()) }];
    let watch = WatchRequest { ranges, after: Revision(7), previous: true, wait_ms: 8 };
    add(file, NativeRequest::ResumeWatch { watch, timeout_ms: 9 });
    add(
        file,
        NativeResponse::ResumeWatch(vec![Err(Fault::NoLeader { node: NodeId::new(2).unwrap() })]),
    );
}

/// Adds each step of a takeover, and each result.
fn add_takeover(file: &mut String) {
    let keys = SupersededRead::Keys {
        revision: Revision(7),
        start: "k".into(),
        values_after: Revision(5),
    };
    for request in [
        TakeoverRequest::Plan { voters: vec!["n".to_owned()] },
        TakeoverRequest::Start { source: 1, voters: vec![1, 2] },
        TakeoverRequest::ListSuperseded,
        TakeoverRequest::Read(3, SupersededRead::Changes(Revision(7))),
        TakeoverRequest::Read(3, keys),
        TakeoverRequest::Rejoin(3),
    ] {
        let request = ManageRequest::Takeover(request);
        add(file, NativeRequest::Manage { request, timeout_ms: 9 });
    }
    let page = Response::Compacted { oldest: Revision(5) };
    for response in [TakeoverResponse::Done, TakeoverResponse::Page(page.clone())] {
        add(file, NativeResponse::Manage(Ok(ManageResponse::Takeover(response))));
    }
    // A superseded node replies to a read with a bare outcome.
    for outcome in [Ok(page), Err(Fault::NoLeader { node: NodeId::new(3).unwrap() })] {
        add(file, outcome);
    }
}

/// Returns the responses that have gained fields since version 12, with or without values in those.
fn grown_takeover_responses(has_values: bool) -> [NativeResponse; 2] {
    let data = DataReport {
        generation: 1,
        log_end: (2, 3),
        revision: Revision(4),
        written_ms: 5,
        oldest_revision: Revision(6),
        age_ms: Some(7),
        shared_revision: Some(Revision(8)),
    };
    let member = |id, data| {
        Growing(MemberReport {
            id,
            name: "n".to_owned(),
            data,
            is_conclusive: has_values.then_some(true),
        })
    };
    let plan = TakeoverPlan {
        source: 1,
        voters: vec![1, 2],
        members: vec![member(1, Ok(Growing(data)))],
        delayed: Vec::from_iter(has_values.then(|| (2, "lags".to_owned()))),
        can_end_leases: has_values,
    };
    [
        TakeoverResponse::Plan(Growing(plan)),
        TakeoverResponse::Members(vec![member(3, Err("down".to_owned()))]),
    ]
    .map(|it| NativeResponse::Manage(Ok(ManageResponse::Takeover(it))))
}

/// The JSON messages of this version are pinned in `crates/kv-node/tests/golden`.
#[test]
fn messages_of_version_12_match_golden_bytes() {
    use Overload::*;
    let mut found = basic_messages();
    let causes = [
        RequestMemory,
        StreamMemory,
        ResponseMemory,
        BatchSize,
        Connection,
        Logins,
        ReadQueue,
        WriteQueue,
        Bandwidth,
        Space,
        Recovery,
    ];
    for cause in causes {
        add(&mut found, NativeResponse::Execute(vec![Err(cause.at(NodeId::new(2).unwrap()))]));
    }
    add(&mut found, LeaderRequest::Measure {});
    add(
        &mut found,
        LeaderResponse::Measure(Some(Speed { millicores: 7, is_busy: true, bandwidth: 9 })),
    );
    add(&mut found, LeaderRequest::Echo { padding: "x".into() });
    add(&mut found, LeaderResponse::Echo("x".into()));
    add_ttls_and_watches(&mut found);
    add_takeover(&mut found);
    let lines = Vec::from_iter(include_str!("golden/v12.txt").lines());
    let (grown, same): (Vec<&[_; 2]>, Vec<_>) =
        lines.as_chunks().0.iter().partition(|[message, _]| message.contains("MemberReport"));
    assert_eq!(Vec::from_iter(found.lines()), Vec::from_iter(same.into_iter().flatten().copied()));
    let decode = |[_, hex]: &[&str; 2]| {
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        postcard::from_bytes::<NativeResponse>(&Vec::from_iter((2..hex.len()).step_by(2).map(byte)))
            .unwrap()
    };
    let decoded = Vec::from_iter(grown.into_iter().map(decode));
    assert_eq!(format!("{decoded:?}"), format!("{:?}", grown_takeover_responses(false)));
}

/// `BLESS=overwrite` rewrites the file while the version is unreleased.
#[test]
fn messages_of_version_13_match_golden_bytes() {
    let mut found = String::new();
    add(&mut found, LeaderRequest::Read { batch: vec!["x".into()], timeout_ms: 9 });
    let (outcomes, membership) =
        (vec![Err(Fault::Timeout { node: NodeId::new(2).unwrap() })], Some("m".into()));
    let reads = Reads {
        outcomes,
        index: 7,
        revision: Revision(5),
        oldest_revision: Revision(2),
        access_epoch: 3,
        membership,
    };
    add(&mut found, LeaderResponse::Read(Ok(reads)));
    add(&mut found, LeaderRequest::Access {});
    add(&mut found, LeaderResponse::Access("x".into()));
    add(&mut found, ManageRequest::MayUse(KeyRange::prefix("a/")));
    add(&mut found, ManageResponse::MayUse(true));
    add(&mut found, ManageRequest::AccessDigest);
    add(&mut found, ManageResponse::AccessDigest(7));
    add(&mut found, TakeoverRequest::StartEndingLeases { source: 1, voters: vec![1, 2] });
    add(&mut found, TakeoverRequest::ReadAccess(3));
    add(&mut found, TakeoverResponse::Access(Some(Default::default())));
    grown_takeover_responses(true).into_iter().for_each(|it| add(&mut found, it));
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/v13.txt");
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(path, &found).unwrap();
    }
    assert_eq!(found, std::fs::read_to_string(path).unwrap());
}
