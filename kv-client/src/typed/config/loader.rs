//! Decides which revision of the keys is the value of a [`Config`].
//!
//! It is the newest one that passes, also if several arrive at once, or the program starts after it. So the copies of a program
//! agree on it, unless one has missed revisions.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use kv_types::{Change, Revision};
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::timeout;

use super::text::Problem;
use super::{Config, LoadConfig, State, de};
use crate::error::{Effect, Error, ErrorKind, Result};
use crate::kv::keys::prefix;
use crate::kv::watch::WatchEvent;
use crate::typed::cache::AbortOnDrop;
use crate::typed::{Raw, Snapshot, Update};

/// The number of waiting revisions of which only the newest good one is published.
const BATCH_MAX: usize = 256;
/// The number of revisions that are searched first for a good value.
const FIRST_WINDOW: u64 = 1024;
/// The number of keys that the rejection by a validation names.
const SUSPECTS_SHOWN: usize = 3;

/// The values by key, without the prefix.
type Values = BTreeMap<Bytes, Bytes>;

/// A state of the keys that has passed.
struct Good<T> {
    value: T,
    revision: Revision,
    values: Values,
}

enum Rejection {
    Empty,
    Misfit(Problem),
    Invalid(String),
}

fn values_of(snapshot: &Snapshot<Bytes, Bytes>) -> Values {
    snapshot.iter().map(|it| (it.key.clone(), it.value.clone())).collect()
}

impl<T: DeserializeOwned + Send + Sync + 'static> LoadConfig<T> {
    pub(super) async fn load(self) -> Result<Config<T>> {
        let full = self.client.full_key(&self.prefix);
        if full.last().is_some_and(|last| !last.is_ascii_punctuation()) {
            let message = format!("the prefix {} has no separator at its end", full.escape_ascii());
            return Err(Error::bad_input(
                message,
                "end it with `/`, as for `kvctl apply --prefix`",
            ));
        }
        let keys = self.client.keyspace_with(&self.prefix, Raw).cache().await?;
        let mut updates = keys.updates();
        let first = updates.next().await.map_or_else(|| keys.snapshot(), |it| it.snapshot);
        let (values, revision) = (values_of(&first), first.revision());
        let (good, rejection) = match self.check(&values) {
            Ok(value) => (Good { value, revision, values }, None),
            Err(rejection) => {
                let earlier = self.search_history(values.clone(), revision);
                let earlier = timeout(self.client.default_timeout(), earlier).await;
                let earlier = earlier.unwrap_or_else(|_elapsed| {
                    Err(Error::new(ErrorKind::Timeout, Effect::None, "it took too long", ""))
                });
                let good = earlier.as_ref().ok().and_then(Option::as_ref).map(|it| &it.values);
                let error = self.explain(rejection, revision, &values, good);
                let earlier = earlier.map_err(|cause| {
                    let message =
                        format!("{error}; the search for an earlier one has failed: {cause}");
                    Error::bad_input(message, error.hint()).retryable(cause.is_retryable())
                })?;
                (earlier.ok_or_else(|| error.clone())?, Some(error))
            }
        };
        rejection.iter().for_each(|error| warn(error, good.revision));
        let counts = (0, rejection.is_some().into());
        let state =
            State { value: Arc::new(good.value), revision: good.revision, rejection, counts };
        let ((sender, state), client) = (watch::channel(state), self.client.clone());
        let task = client.background().spawn(self.follow(updates, good.values, sender));
        Ok(Config { state, seen: (0, 0), keys, _task: Arc::new(AbortOnDrop(task)) })
    }

    fn check(&self, values: &Values) -> Result<T, Rejection> {
        if values.is_empty() && !self.allows_empty {
            return Err(Rejection::Empty);
        }
        let value = de::from_keys(values).map_err(Rejection::Misfit)?;
        self.checks.iter().try_for_each(|check| check(&value)).map_err(Rejection::Invalid)?;
        Ok(value)
    }

    /// Undoes the revisions up to `last`, the newest first, until the keys pass.
    async fn search_history(
        &self,
        mut values: Values,
        mut last: Revision,
    ) -> Result<Option<Good<T>>> {
        // A mistake is usually recent, and the history of a busy store is long.
        let (mut window, mut oldest) = (FIRST_WINDOW, Revision::FIRST);
        while last > oldest {
            let first = (last - window).max(oldest) + 1;
            match self.changes(first, last).await {
                Err(error) => {
                    oldest = error.oldest_revision().filter(|it| *it > oldest).ok_or(error)?
                }
                Ok(revisions) => match self.undo(&mut values, revisions).await {
                    ControlFlow::Break(found) => return Ok(found),
                    ControlFlow::Continue(()) => {
                        (last, window) = (first - 1, window.saturating_mul(8))
                    }
                },
            }
        }
        Ok(None)
    }

    async fn undo(
        &self,
        values: &mut Values,
        revisions: Vec<(Revision, Vec<Change>)>,
    ) -> ControlFlow<Option<Good<T>>> {
        for (revision, changes) in revisions.into_iter().rev() {
            for Change { key, now, previous, .. } in changes {
                let key = key.slice(self.prefix.len()..);
                match (previous, now) {
                    (Some(previous), _) => values.insert(key, previous.value),
                    (None, Some(created)) if created.version == 1 => values.remove(&key),
                    // The previous value was compacted meanwhile.
                    (None, _) => return ControlFlow::Break(None),
                };
            }
            // Before the first `apply`, there were only the defaults. Those never replace a configuration.
            if let Some(Ok(value)) = (!values.is_empty()).then(|| self.check(values)) {
                let (revision, values) = (revision - 1, values.clone());
                return ControlFlow::Break(Some(Good { value, revision, values }));
            }
            yield_now().await;
        }
        ControlFlow::Continue(())
    }

    /// Returns the changes of each revision from `first` to `last`, with the previous values.
    async fn changes(
        &self,
        first: Revision,
        last: Revision,
    ) -> Result<Vec<(Revision, Vec<Change>)>> {
        let watch = self.client.watch(prefix(&self.prefix)).from_revision(first);
        let (mut events, mut reached) = (watch.previous().settled(last).await?, first - 1);
        let mut revisions = Vec::new();
        while reached < last
            && let Some(event) = events.try_next().await?
        {
            reached = event.revision();
            if let WatchEvent::Changes { revision, changes } = event
                && revision <= last
            {
                revisions.push((revision, changes));
            }
        }
        Ok(revisions)
    }

    async fn follow(
        self,
        updates: impl Stream<Item = Update<Bytes, Bytes>> + Unpin,
        mut good: Values,
        state: watch::Sender<State<T>>,
    ) {
        let mut batches = updates.ready_chunks(BATCH_MAX);
        while let Some(mut batch) = batches.next().await {
            batch.retain(|update| !update.changes.is_empty());
            let (mut accepted, mut rejected) = (None, None);
            for Update { snapshot, .. } in batch.into_iter().rev() {
                let (values, revision) = (values_of(&snapshot), snapshot.revision());
                match self.check(&values) {
                    Ok(value) => {
                        (accepted, good) = (Some((Arc::new(value), revision)), values);
                        break;
                    }
                    Err(rejection) => _ = rejected.get_or_insert((rejection, revision, values)),
                }
                yield_now().await;
            }
            let rejection =
                rejected.map(|(why, at, values)| self.explain(why, at, &values, Some(&good)));
            state.send_if_modified(|state| {
                let (has_value, has_rejection) = (accepted.is_some(), rejection.is_some());
                if let Some(accepted) = accepted {
                    (state.value, state.revision) = accepted;
                }
                if has_value || has_rejection {
                    rejection.iter().for_each(|error| warn(error, state.revision));
                    state.counts.0 += u64::from(has_value);
                    state.counts.1 += u64::from(has_rejection);
                    state.rejection = rejection;
                }
                has_value || has_rejection
            });
        }
    }

    /// Returns the error for `values`, with the keys that are to blame.
    fn explain(
        &self,
        why: Rejection,
        revision: Revision,
        values: &Values,
        good: Option<&Values>,
    ) -> Error {
        let prefix = self.client.full_key(&self.prefix);
        let shown = |key: &[u8]| printable(&String::from_utf8_lossy(&[&prefix, key].concat()));
        let (location, reason, key) = match why {
            Rejection::Empty => {
                let message =
                    format!("there are no keys under {} at revision {revision}", shown(b""));
                let hint = "check the prefix, and write them with `kvctl apply`; if they are optional, use `allow_empty`";
                return Error::bad_input(message, hint);
            }
            Rejection::Misfit(Problem::At { path, key_len, reason }) if !path.is_empty() => {
                let key =
                    Bytes::copy_from_slice(path.as_bytes().get(..key_len).unwrap_or_default());
                (shown(path.as_bytes()), reason, Some(key))
            }
            Rejection::Misfit(problem) => {
                return self.explain(
                    Rejection::Invalid(problem.to_string()),
                    revision,
                    values,
                    good,
                );
            }
            Rejection::Invalid(reason) => {
                let keys = good.into_iter().flat_map(|good| {
                    values
                        .keys()
                        .chain(good.keys())
                        .filter(|key| values.get(*key) != good.get(*key))
                });
                let suspects = BTreeSet::from_iter(keys);
                let mut names =
                    Vec::from_iter(suspects.iter().take(SUSPECTS_SHOWN).map(|it| shown(it)));
                names.extend((suspects.len() > SUSPECTS_SHOWN).then(|| "…".to_owned()));
                let location = if names.is_empty() { shown(b"") } else { names.join(", ") };
                (
                    location,
                    reason,
                    suspects.first().filter(|_| suspects.len() == 1).map(|it| (*it).clone()),
                )
            }
        };
        let message = format!(
            "invalid configuration at revision {revision}: {location}: {}",
            printable(&reason)
        );
        let error =
            Error::bad_input(message, "correct the key, or undo the change with `kvctl revert`");
        key.into_iter().fold(error, Error::with_malformed_key)
    }
}

/// Escapes the control characters of text from the store, which is bound for logs and terminals.
fn printable(text: &str) -> String {
    text.chars()
        .map(|it| if it.is_control() { it.escape_default().collect() } else { it.to_string() })
        .collect()
}

fn warn(error: &Error, kept: Revision) {
    tracing::warn!(target: "kv_client::typed::config", "{error}; keeping the configuration of revision {kept}");
}
