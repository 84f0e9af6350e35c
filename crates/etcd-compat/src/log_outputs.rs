//! `--log-outputs`: the streams and files that the log is written to.

use std::{
    fs::OpenOptions,
    io::{self, Write},
    os::unix::fs::OpenOptionsExt as _,
};

/// A writer that copies everything to several others.
pub(super) struct LogOutputs(Vec<Box<dyn Write + Send>>);

impl LogOutputs {
    /// Opens a comma-separated list. systemd passes standard error on to the journal.
    pub(super) fn open(list: &str) -> Result<Self, String> {
        let open = |output: &str| -> io::Result<Box<dyn Write + Send>> {
            Ok(match output {
                "" | "default" | "stderr" | "systemd/journal" => Box::new(io::stderr()),
                "stdout" => Box::new(io::stdout()),
                path => {
                    Box::new(OpenOptions::new().create(true).append(true).mode(0o640).open(path)?)
                }
            })
        };
        let outputs = list.split(',').map(|output| {
            open(output.trim())
                .map_err(|error| format!("cannot open the log file {output}: {error}"))
        });
        outputs.collect::<Result<_, _>>().map(Self)
    }
}

impl Write for LogOutputs {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // One that fails must not silence the others.
        let results = self.0.iter_mut().map(|output| output.write_all(bytes));
        results.fold(Ok(()), Result::and).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.iter_mut().map(Write::flush).fold(Ok(()), Result::and)
    }
}
