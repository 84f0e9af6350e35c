//! Checks `kvctl doctor`: following it restores the stopped voters, and a healthy cluster has no problems.

use serde_json::Value;

use crate::{
    model::{Host, Quorum, State},
    outcome::{Outcome, ensure, eventually},
    world::{World, text},
};

/// Returns the description and the fix of each problem.
fn problems(world: &World<'_>) -> Result<Vec<(String, String)>, String> {
    let output = world.try_kvctl("doctor");
    ensure(matches!(output.status.code(), Some(0 | 6)), || text(&output))?;
    let findings = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
    let findings = findings.map(Result::unwrap).filter(|it| it["kind"] == "problem");
    let field = |finding: &Value, name| finding[name].as_str().unwrap().to_owned();
    Ok(findings.map(|it| (field(&it, "what"), field(&it, "fix"))).collect())
}

/// Waits until the advice is to start each of `stopped`, and is possible with the quorum that is left.
pub(crate) fn expect_to_start(world: &World<'_>, stopped: &[Host]) -> Outcome {
    if stopped.is_empty() || world.model.count(State::is_serving) == 0 {
        return Ok(());
    }
    eventually("`doctor` to name the stopped voters", || {
        let problems = problems(world)?;
        let is_named = |host: &Host| {
            let address = format!(" at {} ", world[*host].client_address());
            problems
                .iter()
                .any(|(what, fix)| what.contains(&address) && fix.starts_with("start it"))
        };
        let needs_quorum = problems.iter().any(|(_, fix)| fix.contains("members replace"));
        let is_possible = !needs_quorum || world.model.quorum() != Quorum::Lost;
        ensure(stopped.iter().all(is_named) && is_possible, || format!("{problems:?}"))
    })
}

/// Waits until only the problems are left that the operator has chosen.
pub(crate) fn expect_none(world: &World<'_>) -> Outcome {
    eventually("`doctor` to find no problem", || {
        let mut problems = problems(world)?;
        if world.model.voters().len() == 2 {
            problems.retain(|(what, _)| !what.starts_with("there are two voters"));
        }
        // This problem outlasts a disk that was slow or hung.
        if world.model.had_slow_disk {
            problems.retain(|(what, _)| !what.ends_with("the disk is slow"));
        }
        ensure(problems.is_empty(), || format!("{problems:?}"))
    })
}
