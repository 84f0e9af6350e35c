//! `events`: the timeline of all nodes.

use std::time::{Duration, SystemTime};

use kv_formats::jsonl::Object;
use kv_types::{Event, Survey, from_unix_ms, merge_events, unix_ms};

use super::survey;
use crate::args::{Events, Format, Global};
use crate::failure::Failure;
use crate::output::{Emphasis, Output, escape};
use crate::time::{format_time, format_utc};

pub(crate) async fn events(global: &Global, args: &Events) -> Result<(), Failure> {
    let mut output = Output::new(global.output)?;
    let mut events = merge_events(survey(global, Survey::Events).await?);
    events.retain(|(event, _)| args.since.is_none_or(|since| is_within(event, since)));
    for (Event { unix_ms, kind, text, is_incident }, nodes) in events {
        let (time, list) = (
            from_unix_ms(unix_ms).unwrap_or(SystemTime::UNIX_EPOCH),
            Vec::from_iter(nodes.iter().map(u64::to_string)).join(","),
        );
        match output.format() {
            Format::Json => {
                let event = Object::new()
                    .with("time", format_utc(time))
                    .with("nodes", nodes)
                    .with("kind", kind);
                output.line(&event.with("incident", is_incident).with("text", text).to_line())?;
            }
            Format::Plain | Format::Raw => {
                let (kind, text) = (escape(kind.as_bytes()), escape(text.as_bytes()));
                let severity = if is_incident { "incident" } else { "info" };
                output
                    .line(&format!("{}\t{list}\t{kind}\t{severity}\t{text}", format_utc(time)))?;
            }
            // Not a table, which would cut off the text.
            Format::Table => {
                let (mark, emphasis) =
                    if is_incident { ('!', Emphasis::Alarm) } else { (' ', Emphasis::None) };
                let noun = if nodes.len() == 1 { "node " } else { "nodes" };
                let label = format!("{} {mark} {kind:<8} {noun} {list:<5} ", format_time(time));
                output.fact(&label, emphasis, &text)?;
            }
        }
    }
    output.flush()
}

/// Returns whether an event is younger than `period`, by this machine's clock.
pub(super) fn is_within(event: &Event, period: Duration) -> bool {
    u128::from(unix_ms(SystemTime::now()).saturating_sub(event.unix_ms)) < period.as_millis()
}
