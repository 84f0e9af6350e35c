//! Compares the backup with states that the cluster has had.

use std::fs;

use futures::TryStreamExt as _;
use kv_client::all;
use serde_json::Value;

use crate::{
    actions::backups::{catch_up, destination, identity},
    model::State,
    outcome::{Outcome, block_on, ensure},
    world::World,
};

/// The number of states that are restored at the end of a run, besides those that must be refused.
const RESTORED_MAX: usize = 4;

/// The state of the cluster at one revision.
pub(crate) struct Sample {
    pub(crate) revision: u64,
    /// Each key, with the revision of its value.
    keys: Vec<(String, u64)>,
    /// Whether a forced recovery may have lost it before it was saved, which nothing can report.
    pub(crate) may_be_lost: bool,
}

/// Records the current state, if the backup has begun and the cluster responds.
pub(crate) fn sample(world: &mut World<'_>) {
    if !world.backup_follows || !world.model.is_available() {
        return;
    }
    let client = world.client(&world.model.hosts(State::is_healthy));
    let read = block_on(async {
        let revision = client.revision().await?;
        let items = client.range(all()).keys_only().at(revision).stream();
        let keys =
            items.map_ok(|it| (String::from_utf8_lossy(&it.key).into_owned(), it.mod_revision.0));
        Ok::<_, kv_client::Error>(Sample {
            revision: revision.0,
            keys: keys.try_collect().await?,
            may_be_lost: false,
        })
    });
    world.samples.extend(read);
}

/// Brings the backup up to date. Each recorded state must then be restorable as it was, or lie in a gap that `verify` reports.
pub(crate) fn check(world: &mut World<'_>) -> Outcome {
    if !world.backup_follows {
        catch_up(world)?;
    }
    sample(world);
    catch_up(world)?;
    let source = format!("{} {}", destination(world), identity(world));
    let report = world.kvctl(&format!("backup verify {source} --allow-gaps"))?;
    let periods = report["covered"].as_array().cloned().unwrap_or_default();
    let is_covered = |sample: &&Sample| {
        let revision = Some(sample.revision);
        periods.iter().any(|it| {
            it["first_revision"].as_u64() <= revision && revision <= it["last_revision"].as_u64()
        })
    };
    let (covered, missing): (Vec<_>, Vec<_>) = world.samples.iter().partition(is_covered);
    if let Some(Sample { revision, .. }) = missing.iter().find(|it| !it.may_be_lost) {
        let verified = world.try_kvctl(&format!("backup verify {source}"));
        ensure(verified.status.code() == Some(6), || {
            format!("revision {revision} is in no reported gap: {report}")
        })?;
    }
    ensure(!covered.is_empty(), || format!("no sample is covered: {report}"))?;
    let file = world.root.join("restored.zst");
    for sample in covered.iter().rev().step_by(covered.len().div_ceil(RESTORED_MAX)) {
        let revision = sample.revision;
        world.kvctl(&format!(
            "--yes backup restore {source} --to {revision} --save {}",
            file.display()
        ))?;
        let plain = zstd::decode_all(&*fs::read(&file).unwrap()).unwrap();
        let lines = serde_json::Deserializer::from_slice(&plain).into_iter::<Value>().flatten();
        let keys = lines
            .filter_map(|it| Some((it["key"].as_str()?.to_owned(), it["mod_revision"].as_u64()?)));
        let keys = Vec::from_iter(keys);
        ensure(keys == sample.keys, || {
            let difference = keys.iter().zip(&sample.keys).find(|(a, b)| a != b);
            format!(
                "revision {revision} is restored with {} keys instead of {}: {difference:?}",
                keys.len(),
                sample.keys.len()
            )
        })?;
    }
    Ok(())
}
