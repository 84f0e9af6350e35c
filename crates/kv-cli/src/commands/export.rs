//! `export`: prints keys and values in key order, at one revision. `import` and `apply` read the output back byte for byte.

use std::io::{Cursor, IsTerminal as _};
use std::path::Path;

use bytes::Bytes;
use futures::StreamExt as _;
use kv_formats::jsonl::exported;
use kv_types::{KeyValue, units::counted};

use super::apply::Size;
use super::{client, consistency, prefix_range, revision_at, steps::is_skipped};
use crate::args::{Export, ExportFormat, Format, Global, Reading, check_separator};
use crate::failure::Failure;
use crate::formats::{self, Stop, to_yaml::Tree};
use crate::output::{Output, escape, narrate};
use crate::progress::{Progress, SHOWN_EVERY};
use crate::value::View;

const YAML_HINT: &str = "choose another prefix, or omit --format: JSON lines hold any keys";

pub(crate) async fn export(global: &Global, args: Export) -> Result<(), Failure> {
    if !matches!(global.output, None | Some(Format::Json)) {
        return Err(Failure::usage(
            "export always prints JSON lines",
            "omit -o; for YAML, pass --format yaml",
        ));
    }
    let mut yaml = (args.format == ExportFormat::Yaml).then(|| Yaml::new(&args)).transpose()?;
    let mut output = Output::with_format(Format::Json);
    let view = View::of_results(global, output.format());
    let kv = client(global)?;
    let mut operation =
        kv.range(prefix_range(args.prefix.as_ref())).consistency(consistency(&args.stale));
    if let Some(revision) = revision_at(&kv, args.at.point).await.map_err(Failure::Read)? {
        operation = operation.at(revision);
    }
    let mut items = operation.stream();
    let progress = Progress::beside_output();
    let (mut count, mut skipped) = (0_u64, 0);
    while let Some(found) = items.next().await {
        let found = found.map_err(Failure::Read)?;
        // With a mask in place of the value, the output would pass for a complete export.
        if view.masks(&found.value) {
            return Err(Failure::usage(
                format!("refusing to print the Secret {} on a terminal", escape(&found.key)),
                "redirect the output to a file, or pass --show-secrets",
            ));
        }
        match &mut yaml {
            None => output.line(&exported(&found).to_line())?,
            Some(_) if is_skipped(&found.key, found.lease, false) => skipped += 1,
            Some(yaml) => yaml.add(&found)?,
        }
        count += 1;
        if count.is_multiple_of(SHOWN_EVERY) {
            progress.show(0, count, "keys");
        }
    }
    if let Some(prefix) = args.prefix.filter(|_| count == 0) {
        narrate(&format!("no key starts with \"{prefix}\""));
        return Err(Failure::No);
    }
    if skipped > 0 && skipped == count {
        narrate("every key has a lease, so a copy would never expire; to list them, omit --format");
        return Err(Failure::No);
    }
    if let Some(yaml) = yaml {
        output.bytes(&yaml.finish()?)?;
    }
    output.flush()?;
    drop(progress);
    if skipped > 0 {
        narrate(&format!(
            "skipping {} with a lease, since a copy would never expire",
            counted(skipped, "key")
        ));
    }
    if std::io::stderr().is_terminal() {
        let revision = items.revision().map_or_else(String::new, |at| format!(" at revision {at}"));
        narrate(&format!("exported {} keys{revision}", count - skipped));
    }
    Ok(())
}

/// A YAML file. It is printed only when it is complete, because `apply --prune` would take a part for the whole.
#[derive(Default)]
struct Yaml {
    prefix_len: usize,
    tree: Tree,
    size: Size,
}

impl Yaml {
    fn new(args: &Export) -> Result<Self, Failure> {
        let Some(prefix) = &args.prefix else { return Ok(Self::default()) };
        check_separator(&String::from_utf8_lossy(&prefix.0))
            .map_err(|hint| Failure::usage("cannot make keys relative to this prefix", hint))?;
        Ok(Self { prefix_len: prefix.0.len(), ..Self::default() })
    }

    fn add(&mut self, KeyValue { key, value, .. }: &KeyValue) -> Result<(), Failure> {
        let relative = key.get(self.prefix_len..).unwrap_or_default();
        self.size.add(relative, value).map_err(|reason| too_large(&reason))?;
        // A copy, since a stored value shares its buffer with those of skipped keys.
        self.tree.insert(relative, Bytes::copy_from_slice(value)).map_err(|reason| {
            Failure::usage(format!("cannot write \"{}\" as YAML: {reason}", escape(key)), YAML_HINT)
        })
    }

    fn finish(self) -> Result<Bytes, Failure> {
        let text = Bytes::from(self.tree.into_yaml());
        // Quotes and nesting count towards the limits of the reader.
        let reader = Box::new(Cursor::new(text.clone()));
        match formats::read(reader, Path::new("-"), &Reading::default(), &mut |_item| Ok(())) {
            Ok(()) => Ok(text),
            Err(Stop::Unreadable { reason, .. }) => Err(too_large(&reason)),
            Err(stop) => Err(stop.into_failure("the export")),
        }
    }
}

fn too_large(reason: &str) -> Failure {
    Failure::usage(format!("the YAML could not be applied: {reason}"), YAML_HINT)
}
