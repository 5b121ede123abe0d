//! The standard error of a server or a lease holder. One thread writes it, so a stalled reader blocks nothing else.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The backlog at which ordinary lines are dropped. Urgent lines may use as much again.
const BACKLOG_BYTES_MAX: usize = 1 << 20;
/// The timeout of one wait for the reader.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of the wait of a process that may continue.
const STALL_AFTER: Duration = Duration::from_millis(250);

/// The queue of the process's standard error.
pub static STDERR: LogQueue = LogQueue::new();

/// A bounded queue of log lines.
#[derive(Debug)]
pub struct LogQueue {
    backlog: Mutex<LogBacklog>,
    changed: Condvar,
}

#[derive(Debug)]
struct LogBacklog {
    /// The lines, and whether each is urgent.
    lines: VecDeque<(Vec<u8>, bool)>,
    /// The size of the lines, including the one that is being written.
    bytes: usize,
    dropped: u64,
    /// Whether a short wait has timed out since the backlog was last empty.
    is_stalled: bool,
    /// Whether the last message of the process is queued.
    is_closed: bool,
}

impl LogQueue {
    const fn new() -> LogQueue {
        LogQueue {
            backlog: Mutex::new(LogBacklog {
                lines: VecDeque::new(),
                bytes: 0,
                dropped: 0,
                is_stalled: false,
                is_closed: false,
            }),
            changed: Condvar::new(),
        }
    }

    /// Starts the thread that writes to `output`; called once. `on_gap` receives the number of dropped lines when the reader
    /// has caught up.
    pub fn start(
        &'static self,
        output: impl Write + Send + 'static,
        on_gap: fn(u64),
    ) -> io::Result<()> {
        let thread = std::thread::Builder::new().name("log".to_owned());
        thread.spawn(move || self.run(output, on_gap)).map(drop)
    }

    /// Queues a line, or drops it if the backlog is full.
    pub fn line(&self, text: &str) {
        self.offer(format!("{text}\n").into_bytes(), false);
    }

    /// Queues a line about a crash or an exit, for which the backlog has a reserve.
    pub fn urgent_line(&self, text: &str) {
        self.offer(format!("{text}\n").into_bytes(), true);
    }

    /// Returns the number of lines that found the backlog full, or whose write failed.
    pub fn dropped(&self) -> u64 {
        self.lock().dropped
    }

    /// Waits for a bounded time until the backlog is written.
    pub fn settle(&self) {
        let (backlog, is_busy) = (self.lock(), |it: &mut LogBacklog| it.bytes > 0);
        // The caller continues after a timeout too.
        drop(
            self.changed
                .wait_timeout_while(backlog, FLUSH_TIMEOUT, is_busy),
        );
    }

    /// Like [`settle`](Self::settle), but the wait is short, and is omitted while the reader has not recovered from an
    /// earlier timeout. A repeated panic therefore cannot keep blocking threads.
    pub fn settle_unless_stalled(&self) {
        let is_busy = |it: &mut LogBacklog| it.bytes > 0 && !it.is_stalled;
        let waited = self
            .changed
            .wait_timeout_while(self.lock(), STALL_AFTER, is_busy);
        let (mut backlog, _) = waited.unwrap_or_else(PoisonError::into_inner);
        backlog.is_stalled = backlog.bytes > 0;
    }

    /// Writes the backlog and the last message of the process, within a bounded time. A slow reader loses the ordinary
    /// lines first.
    pub fn finish(&self, last: Option<&str>) {
        let mut backlog = self.lock();
        backlog.is_closed = true;
        if let Some(text) = last {
            backlog.push(format!("{text}\n").into_bytes(), true);
        }
        drop(backlog);
        self.changed.notify_all();
        self.settle();
        self.lock().keep_urgent();
        self.settle();
    }

    fn offer(&self, line: Vec<u8>, is_urgent: bool) {
        let limit = BACKLOG_BYTES_MAX * (1 + usize::from(is_urgent));
        let mut backlog = self.lock();
        if backlog.is_closed || backlog.bytes >= limit {
            backlog.dropped += 1;
        } else {
            backlog.push(line, is_urgent);
            self.changed.notify_all();
        }
    }

    fn run(&self, mut output: impl Write, on_gap: fn(u64)) {
        let mut reported = 0;
        loop {
            let line = self.next_line();
            let is_written = output.write_all(&line).is_ok();
            let mut backlog = self.lock();
            backlog.bytes -= line.len();
            backlog.dropped += u64::from(!is_written);
            let (is_empty, dropped) = (backlog.bytes == 0, backlog.dropped);
            backlog.is_stalled &= !is_empty;
            drop(backlog);
            self.changed.notify_all();
            if is_written && is_empty && dropped > reported {
                on_gap(dropped - reported);
                reported = dropped;
            }
        }
    }

    fn next_line(&self) -> Vec<u8> {
        let mut backlog = self.lock();
        loop {
            if let Some((line, _)) = backlog.lines.pop_front() {
                return line;
            }
            let woken = self.changed.wait(backlog);
            backlog = woken.unwrap_or_else(PoisonError::into_inner);
        }
    }

    fn lock(&self) -> MutexGuard<'_, LogBacklog> {
        // No code that can panic runs under this lock.
        self.backlog.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LogBacklog {
    fn push(&mut self, line: Vec<u8>, is_urgent: bool) {
        self.bytes += line.len();
        self.lines.push_back((line, is_urgent));
    }

    fn keep_urgent(&mut self) {
        self.lines.retain(|(line, is_urgent)| {
            if !is_urgent {
                self.bytes -= line.len();
                self.dropped += 1;
            }
            *is_urgent
        });
    }
}

/// Each write must be a whole line.
impl Write for &LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.offer(line.to_vec(), false);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    /// Fills the backlog with 1,024 lines, and offers three more and an urgent one.
    fn overflow(queue: &LogQueue) {
        for _ in 0..1027 {
            queue.line(&"x".repeat(1023));
        }
        queue.urgent_line("panic");
        assert_eq!(queue.dropped(), 3);
    }

    fn read(queue: &'static LogQueue, on_gap: fn(u64), count: usize) -> Vec<String> {
        let (reader, writer) = io::pipe().unwrap();
        queue.start(writer, on_gap).unwrap();
        let lines = BufReader::new(reader).lines().take(count);
        lines.map(Result::unwrap).collect()
    }

    #[test]
    fn a_full_backlog_drops_only_ordinary_lines_and_reports_the_gap() {
        static QUEUE: LogQueue = LogQueue::new();
        overflow(&QUEUE);
        let lines = read(&QUEUE, |lines| QUEUE.line(&lines.to_string()), 1026);
        assert_eq!(lines[1024..], ["panic", "3"]);
    }

    #[test]
    fn the_last_message_overtakes_the_backlog_of_a_slow_reader() {
        static QUEUE: LogQueue = LogQueue::new();
        overflow(&QUEUE);
        QUEUE.finish(Some("error"));
        assert_eq!(read(&QUEUE, drop, 2), ["panic", "error"]);
    }
}
