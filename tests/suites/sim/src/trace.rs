//! The event trace of a run, used to compare two runs or to debug one.

use std::cell::Cell;
use std::fmt::{self, Display};
use std::sync::{Arc, Mutex};

use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use crate::wire::HostId;

thread_local! {
    /// The simulated time in ms, and the currently running host.
    static TURN: Cell<(u64, HostId)> = const { Cell::new((0, 0)) };
}

/// Sets the time and host for subsequent log lines.
pub(crate) fn begin_turn(now: u64, host: HostId) {
    TURN.set((now, host));
}

/// Prefixes each log line with the simulated time, as in the trace, and the host.
pub(crate) struct LogTime;

impl FormatTime for LogTime {
    fn format_time(&self, line: &mut Writer<'_>) -> fmt::Result {
        let (now, host) = TURN.get();
        write!(line, "{now:>8} {host}")
    }
}

/// Hashes all events of a run. Cloning is cheap.
#[derive(Clone)]
pub(crate) struct Trace {
    inner: Arc<Mutex<Inner>>,
    prints: bool,
}

struct Inner {
    hash: Xxh3,
    packets: u64,
}

impl Trace {
    /// Creates a trace. If `prints` is set, every line is also written to standard output.
    pub(crate) fn new(prints: bool) -> Trace {
        Trace {
            inner: Arc::new(Mutex::new(Inner {
                hash: Xxh3::new(),
                packets: 0,
            })),
            prints,
        }
    }

    /// Records an event other than a packet.
    pub(crate) fn record_event(&self, now: u64, what: impl Display) {
        let line = format!("{now:>8} {what}\n");
        let mut inner = self.inner.lock().expect("the mutex is not poisoned");
        inner.hash.update(line.as_bytes());
        if self.prints {
            print!("{line}");
        }
    }

    /// Records the arrival of a packet.
    pub(crate) fn packet(&self, now: u64, from: HostId, to: HostId, data: &[u8]) {
        let content = xxh3_64(data);
        let mut inner = self.inner.lock().expect("the mutex is not poisoned");
        inner.packets += 1;
        for number in [now, from as u64, to as u64, data.len() as u64, content] {
            inner.hash.update(&number.to_le_bytes());
        }
        if self.prints {
            println!("{now:>8} {from} > {to} {} {content:016x}", data.len());
        }
    }

    /// Returns the hash of all events in order, and the number of packets.
    pub(crate) fn digest(&self) -> (u64, u64) {
        let inner = self.inner.lock().expect("the mutex is not poisoned");
        (inner.hash.digest(), inner.packets)
    }
}
