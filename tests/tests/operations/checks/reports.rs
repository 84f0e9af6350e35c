//! Checks that `kvctl status` and `kvctl doctor` report the state that the model predicts.

use serde_json::Value;

use crate::{
    model::{Data, Model, Quorum, State},
    outcome::{Outcome, ensure, eventually},
    world::{World, text},
};

/// The exit code of `doctor` if it finds a problem.
const PROBLEM: i32 = 6;

/// Waits until both reports are true. Nodes need a moment to notice a change.
pub(super) fn check(world: &World<'_>) -> Outcome {
    if world.model.count(State::is_serving) == 0 {
        return Ok(());
    }
    eventually("`kvctl status` to be true", || {
        let output = world.try_kvctl("status");
        let status = serde_json::from_slice(&output.stdout).unwrap_or_default();
        check_status(world, &status).map_err(|problem| format!("{problem}: {}", text(&output)))
    })?;
    eventually("`kvctl doctor` to be true", || {
        let output = world.try_kvctl("doctor");
        let findings = text(&output);
        check_doctor(&world.model, output.status.code(), &findings)
            .map_err(|it| format!("{it}: {findings}"))
    })
}

fn check_status(world: &World<'_>, status: &Value) -> Result<(), String> {
    let model = &world.model;
    let expect = |field: &str, found: &Value, expected: Value| {
        ensure(*found == expected, || format!("{field} is {found} instead of {expected}"))
    };
    let nodes = status["nodes"].as_array().ok_or("there is no report")?;
    match model.quorum() {
        Quorum::Available => {
            expect("healthy", &status["healthy"], true.into())?;
            expect("condition", &status["condition"], "ok".into())?;
            expect("cluster_id", &status["cluster_id"], model.cluster_id.clone().into())?;
            expect("the number of nodes", &nodes.len().into(), model.voters().len().into())?;
        }
        // The model does not wait for an emptied node then, but it may have joined and completed a quorum.
        Quorum::Full if has_new_member(world, nodes) => {}
        Quorum::Full => ensure(status["condition"] != "ok", || "the condition is ok".to_owned())?,
        // The nodes that are up may not know the latest membership.
        Quorum::Lost => return expect("healthy", &status["healthy"], false.into()),
    }
    if model.count(|it| it.is_serving() && it.is_full) == 0 {
        let spare = model.count(State::is_healthy) - model.majority();
        expect("voters_to_spare", &status["voters_to_spare"], spare.into())?;
    }
    for host in model.hosts(|it| it.is_voter && (it.is_serving() || !it.is_running)) {
        let node = nodes.iter().find(|it| it["client_addr"] == world[host].client_address());
        let (node, state) = (node.ok_or_else(|| format!("{host} is missing"))?, model[host]);
        expect(&format!("reachable of {host}"), &node["reachable"], state.is_running.into())?;
        if state.is_running {
            let storage = if state.is_full { "full" } else { "ok" };
            expect(&format!("storage of {host}"), &node["storage"], storage.into())?;
        }
    }
    Ok(())
}

fn has_new_member(world: &World<'_>, nodes: &[Value]) -> bool {
    let emptied = world.model.hosts(|it| it.is_running && it.data == Data::Empty);
    emptied.into_iter().any(|host| {
        let node = nodes.iter().find(|it| it["client_addr"] == world[host].client_address());
        node.and_then(|it| it["id"].as_u64()).is_some_and(|id| Some(id) != world.model[host].id)
    })
}

fn check_doctor(model: &Model, code: Option<i32>, findings: &str) -> Result<(), String> {
    let impaired = model.hosts(|it| it.is_voter && !it.is_healthy());
    // Two voters are less available than one.
    let has_problem = !impaired.is_empty() || model.voters().len() == 2;
    let problems = || findings.lines().filter(|line| line.contains(r#""kind":"problem""#));
    // On a busy machine, the disks really are slow.
    let is_true = |line: &str| {
        has_problem
            || line.contains("the disk is slow")
            || model.backup_may_have_gaps && line.contains("was given up for lack of room")
    };
    ensure(problems().all(is_true), || "it reports a problem that does not exist".to_owned())?;
    let expected = if has_problem || problems().count() > 0 { PROBLEM } else { 0 };
    ensure(code == Some(expected), || format!("the exit code is {code:?} instead of {expected}"))?;
    if !model.is_available() {
        return Ok(());
    }
    for host in impaired {
        let id = model[host].id.unwrap_or_default();
        let names = [' ', ':'].map(|end| format!("node {id}{end}"));
        let is_named = problems().any(|line| names.iter().any(|name| line.contains(name)));
        ensure(is_named, || format!("{host}, which is node {id}, is not mentioned"))?;
    }
    ensure(!findings.contains("kv-server recover"), || "it suggests a recovery".to_owned())?;
    let clocks: Vec<i32> =
        model.hosts(State::is_serving).iter().map(|it| model[*it].clock_offset_hours).collect();
    let is_skewed = clocks.iter().any(|it| *it != clocks[0]);
    ensure(findings.contains("the clock of") == is_skewed, || {
        format!("the clocks are at {clocks:?} hours")
    })
}
