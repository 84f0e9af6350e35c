//! `export`: prints every key and value as a line of JSON, in key order, at one revision. `import` reads the output
//! back byte for byte.

use std::io::IsTerminal as _;

use futures::StreamExt as _;
use kv_jsonl::exported;

use super::{client, consistency, prefix_range, revision_at};
use crate::args::{Export, Format, Global};
use crate::failure::Failure;
use crate::output::{Output, narrate};
use crate::progress::{Progress, SHOWN_EVERY};

pub(crate) async fn export(global: &Global, args: Export) -> Result<(), Failure> {
    if !matches!(global.output, None | Some(Format::Json)) {
        return Err(Failure::usage("export always prints JSON lines", "omit -o"));
    }
    let mut output = Output::with_format(Format::Json);
    let kv = client(global)?;
    let mut operation =
        kv.range(prefix_range(args.prefix.as_deref())).consistency(consistency(&args.stale));
    if let Some(revision) = revision_at(&kv, args.at.point).await.map_err(Failure::Read)? {
        operation = operation.at(revision);
    }
    let mut items = operation.stream();
    let progress = Progress::beside_output();
    let mut count = 0_u64;
    while let Some(found) = items.next().await {
        output.line(&exported(&found.map_err(Failure::Read)?).to_line())?;
        count += 1;
        if count.is_multiple_of(SHOWN_EVERY) {
            progress.show(0, count, "keys");
        }
    }
    output.flush()?;
    drop(progress);
    if std::io::stderr().is_terminal() {
        let revision = items.revision().map_or_else(String::new, |at| format!(" at revision {at}"));
        narrate(&format!("exported {count} keys{revision}"));
    }
    Ok(())
}
