//! [`LineQueue`]: output that never blocks its callers, even if the reader of a pipe stops reading.

use std::{
    collections::VecDeque,
    io::{self, Write},
    sync::Arc,
    thread,
    time::Duration,
};

use parking_lot::{Condvar, Mutex, MutexGuard};

/// The limit on queued bytes. The oldest lines are dropped first, since the last ones explain an exit.
const BYTES_MAX: usize = 1 << 20;

/// A bounded queue of lines, written by a thread that lives as long as the process.
#[derive(Debug, Default)]
pub(super) struct LineQueue {
    state: Mutex<State>,
    queued: Condvar,
    drained: Condvar,
}

#[derive(Debug, Default)]
struct State {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    /// The number of lines dropped since the start.
    dropped: u64,
    /// Whether any line is queued or being written.
    is_busy: bool,
}

impl LineQueue {
    /// Starts writing to `output`. After a loss, `on_loss` receives the total of dropped lines once `output` accepts more.
    pub(super) fn spawn(
        output: impl Write + Send + 'static,
        on_loss: impl Fn(u64) + Send + 'static,
    ) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self::default());
        let writer = Arc::clone(&queue);
        thread::Builder::new()
            .name("kv-output".to_owned())
            .spawn(move || writer.run(output, on_loss))?;
        Ok(queue)
    }

    /// Queues a line, including its terminator. Returns whether all earlier lines had been written.
    pub(super) fn push(&self, line: Vec<u8>) -> bool {
        let mut state = self.state.lock();
        state.bytes += line.len();
        while state.bytes > BYTES_MAX
            && let Some(oldest) = state.lines.pop_front()
        {
            state.bytes -= oldest.len();
            state.dropped += 1;
        }
        state.lines.push_back(line);
        self.queued.notify_one();
        !std::mem::replace(&mut state.is_busy, true)
    }

    /// Waits until everything is written, for at most `timeout`.
    pub(super) fn flush(&self, timeout: Duration) {
        self.drained.wait_while_for(&mut self.state.lock(), |state| state.is_busy, timeout);
    }

    fn run(&self, mut output: impl Write, on_loss: impl Fn(u64)) {
        let mut reported = 0;
        let mut state = self.state.lock();
        loop {
            while state.lines.is_empty() {
                state.is_busy = false;
                self.drained.notify_all();
                self.queued.wait(&mut state);
            }
            let (lines, dropped) = (std::mem::take(&mut state.lines), state.dropped);
            state.bytes = 0;
            MutexGuard::unlocked(&mut state, || {
                // One write per line keeps lines intact in a pipe that several processes share.
                for line in lines {
                    drop(output.write_all(&line).and_then(|()| output.flush()));
                }
                if std::mem::replace(&mut reported, dropped) < dropped {
                    on_loss(dropped);
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::{BufRead as _, BufReader},
        sync::atomic::{AtomicU64, Ordering},
    };

    use super::*;

    #[test]
    fn full_pipe_drops_lines_without_blocking() {
        const LINES: u64 = 5_000;
        static DROPPED: AtomicU64 = AtomicU64::new(0);
        let (reader, writer) = io::pipe().unwrap();
        let queue =
            LineQueue::spawn(writer, |total| DROPPED.store(total, Ordering::Relaxed)).unwrap();
        for number in 0..=LINES {
            queue.push(format!("{number:01000}\n").into_bytes());
        }
        queue.flush(Duration::from_millis(10));

        let numbers = BufReader::new(reader).lines().map(|line| line.unwrap().parse().unwrap());
        let written: Vec<u64> = numbers.take_while(|number| *number < LINES).collect();
        queue.flush(Duration::from_secs(30));
        let dropped = DROPPED.load(Ordering::Relaxed);
        assert!(dropped > 0 && written.is_sorted());
        assert_eq!(written.len() as u64 + dropped, LINES);
    }
}
