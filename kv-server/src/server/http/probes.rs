//! `/livez`, `/readyz` and `/health`, with etcd's named checks.
//!
//! Supervisors read the status code. With `etcd.strict`, the bodies are etcd's too, and `/readyz` runs all of its checks.

use hyper::StatusCode;
use kv_service::{Service, Verdict};
use kv_state::level::RELEASE;
use kv_types::AlarmKind;

use super::{HttpResponse, JSON, TEXT, reply};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Check {
    Live,
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

const LIVEZ: &[Check] = &[Check::Live];
const READYZ: &[Check] =
    &[Check::DataCorruption, Check::SerializableRead, Check::LinearizableRead, Check::NonLearner];

impl Check {
    const fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            // A node that is recovering its data serves no reads, but a restart would only set it back.
            Self::Live | Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
        }
    }

    async fn run(self, service: &Service) -> Verdict {
        let (health, view) = (service.health(), service.view());
        match self {
            Self::Live => health.is_live().await,
            Self::SerializableRead => health.serves_stale_reads().await,
            Self::LinearizableRead => health.is_ready().await,
            Self::DataCorruption => {
                match service.alarms().await.iter().any(|it| it.kind == AlarmKind::Corrupt) {
                    true => Err("alarm activated: CORRUPT".to_owned()),
                    false => Ok(()),
                }
            }
            Self::NonLearner if view.membership().is_voter(view.id()) => Ok(()),
            Self::NonLearner => Err("not supported for learner".to_owned()),
        }
    }
}

/// Returns the checks that a path selects, and whether it names a single one.
fn checks(path: &str) -> Option<(&'static [Check], bool)> {
    let (all, rest) = match path.strip_prefix("/livez") {
        Some(rest) => (LIVEZ, rest),
        None => (READYZ, path.strip_prefix("/readyz")?),
    };
    if rest.is_empty() {
        return Some((all, false));
    }
    let check = all.iter().find(|check| rest.strip_prefix('/') == Some(check.name()))?;
    Some((std::slice::from_ref(check), true))
}

/// Returns whether a path is `/livez`, `/readyz` or one of their checks.
pub(crate) fn is_probe(path: &str) -> bool {
    checks(path).is_some()
}

/// Returns the values of a query parameter, which may be repeated.
fn values<'a>(query: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    let pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.filter(move |(key, _value)| *key == name).map(|(_key, value)| value)
}

/// Handles `/livez`, `/readyz` and their checks. Returns `None` for any other path.
pub(super) async fn probe(service: &Service, path: &str, query: &str) -> Option<HttpResponse> {
    let (mut checks, is_single) = checks(path)?;
    let is_native = !is_single && !service.view().settings().policies().has_etcd_probes;
    let is_excluded =
        |check: Check| !is_single && values(query, "exclude").any(|name| name == check.name());
    if is_native && checks == READYZ {
        // A linearizable read implies a serializable one, and learners serve clients.
        checks = if is_excluded(Check::LinearizableRead) {
            &[Check::SerializableRead]
        } else {
            &[Check::LinearizableRead]
        };
    }
    let (mut lines, mut is_ok) = (String::new(), true);
    for check in checks.iter().filter(|check| !is_excluded(**check)) {
        let verdict = check.run(service).await;
        is_ok &= verdict.is_ok();
        lines += &match verdict {
            Ok(()) => format!("[+]{} ok\n", check.name()),
            Err(reason) if is_native => reason + "\n",
            Err(reason) => format!("[-]{} failed: {reason}\n", check.name()),
        };
    }
    let body = match (is_ok, values(query, "verbose").next().is_some()) {
        (false, _) => return Some(reply(StatusCode::SERVICE_UNAVAILABLE, TEXT, lines)),
        (true, false) => "ok\n".to_owned(),
        (true, true) if is_native => format!("ok: release {RELEASE}\n"),
        (true, true) => lines + "ok\n",
    };
    Some(reply(StatusCode::OK, TEXT, body))
}

/// Handles `/health`.
pub(super) async fn health(service: &Service, query: &str) -> HttpResponse {
    let is_serializable = values(query, "serializable").next() == Some("true");
    let is_etcd = service.view().settings().policies().has_etcd_probes;
    let mut alarms = service.alarms().await.into_iter().filter(|alarm| {
        // A liveness probe must not restart a node that is repairing itself.
        let counts = alarm.kind == AlarmKind::NoSpace || service.is_raised(*alarm);
        counts && values(query, "exclude").all(|name| name != alarm.kind.name())
    });
    let alarm = alarms.next().map_or(Ok(()), |alarm| Err(format!("ALARM {}", alarm.kind.name())));
    let read = if is_serializable { Check::Live } else { Check::LinearizableRead };
    let verdict = match is_etcd {
        false => read.run(service).await.and(alarm),
        true if alarm.is_err() => alarm,
        true if !is_serializable && service.view().role().leader.is_none() => {
            Err("RAFT NO LEADER".to_owned())
        }
        true => read.run(service).await.map_err(|reason| format!("RANGE ERROR:{reason}")),
    };
    match verdict {
        Ok(()) => service.etcd_metrics().health_successes.add(1),
        Err(_) => service.etcd_metrics().health_failures.add(1),
    }
    etcd_health(&verdict)
}

/// Returns the response to `/health`.
pub(crate) fn etcd_health(verdict: &Verdict) -> HttpResponse {
    let (status, reason) = match verdict {
        Ok(()) => (StatusCode::OK, ""),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason.as_str()),
    };
    // etcd encodes this field as a string.
    let is_healthy = verdict.is_ok().to_string();
    let body = serde_json::json!({ "health": is_healthy, "reason": reason });
    reply(status, JSON, body.to_string())
}
