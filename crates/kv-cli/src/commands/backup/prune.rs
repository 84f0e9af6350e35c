//! `backup prune`: applies a retention period without a cluster.

use std::path::Path;
use std::time::Duration;

use kv_backup::continuous::{self, Destination};
use kv_formats::jsonl::Object;
use kv_types::units::counted;

use crate::args::{Format, Global};
use crate::failure::Failure;
use crate::output::{Output, narrate};
use crate::progress::terminal;

pub(super) async fn prune(
    global: &Global,
    name: &Path,
    retain: Option<Duration>,
) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let expired = continuous::prune(&Destination::open(name, terminal())?, retain).await?;
    narrate(&match expired {
        0 => "nothing has expired; a shorter --retain may free space, and 0 keeps only the newest snapshot".to_owned(),
        count => {
            format!("deleted {}, and the changes that followed", counted(count as u64, "snapshot"))
        }
    });
    if output.format() == Format::Json {
        output.line(&Object::new().with("expired_snapshots", expired).to_line())?;
    }
    output.flush()
}
