//! Compares etcd and this cluster at one revision.

use std::collections::VecDeque;

use bytes::Bytes;
use kv_client_core::{Client, Cursor, all};
use kv_types::KeyValue;

use super::source::Source;
use crate::failure::Failure;
use crate::output::escape;

/// A paginated read of this cluster's keys.
struct Ours<'a> {
    kv: &'a Client,
    revision: u64,
    next: Option<Cursor>,
    is_started: bool,
}

impl Ours<'_> {
    async fn page(&mut self) -> Result<Vec<KeyValue>, Failure> {
        let range = self.kv.range(all());
        let range = match (self.next.take(), self.is_started) {
            (Some(next), _) => range.from(next),
            (None, false) => range.at(self.revision),
            (None, true) => return Ok(Vec::new()),
        };
        self.is_started = true;
        let page = range.await.map_err(Failure::Read)?;
        self.next = page.next;
        Ok(page.items)
    }
}

/// Returns the number of keys if the stores are equal, and otherwise the first key that differs.
pub(super) async fn compare(
    source: &mut Source,
    kv: &Client,
    revision: u64,
) -> Result<Result<u64, String>, Failure> {
    let mut ours = Ours { kv, revision, next: None, is_started: false };
    let (mut here, mut there) = (VecDeque::new(), VecDeque::new());
    let (mut last, mut count) = (Some(Bytes::new()), 0);
    loop {
        if here.is_empty() {
            here.extend(ours.page().await?);
        }
        if there.is_empty()
            && let Some(after) = last.take()
        {
            let page = source.keys(revision, &after).await?;
            last = page.last().map(|it| it.key.clone());
            there.extend(page);
        }
        match (here.pop_front(), there.pop_front()) {
            (None, None) => return Ok(Ok(count)),
            (Some(ours), Some(theirs)) if ours == theirs => count += 1,
            (Some(ours), Some(theirs)) => return Ok(Err(escape(&ours.key.min(theirs.key)))),
            (Some(only), None) | (None, Some(only)) => return Ok(Err(escape(&only.key))),
        }
    }
}
