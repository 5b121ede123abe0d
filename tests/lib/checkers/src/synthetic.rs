//! A builder of synthetic histories for the checkers' tests.

use serde_json::Value;

use crate::history::{History, Line, Position, Process, Type};
use crate::record::line;

/// An operation to add to a history.
#[derive(Debug, Clone)]
pub(crate) struct SyntheticOperation {
    begin: Line,
    end: Line,
}

fn piece(kind: Type, steps: &str) -> SyntheticOperation {
    let value: Value = serde_json::from_str(steps).expect("JSON");
    let of = |kind| line(kind, Process::Client(0), "txn", value.clone());
    SyntheticOperation {
        begin: of(Type::Invoke),
        end: of(kind),
    }
}

/// Returns an operation that succeeded at a revision.
pub(crate) fn ok(rev: u64, steps: &str) -> SyntheticOperation {
    let mut piece = piece(Type::Ok, steps);
    piece.end.rev = Some(rev);
    piece
}

/// Returns an operation that definitely did not take effect.
pub(crate) fn failed(steps: &str) -> SyntheticOperation {
    piece(Type::Fail, steps)
}

/// Returns an operation with an unknown outcome.
pub(crate) fn unknown(steps: &str) -> SyntheticOperation {
    piece(Type::Info, steps)
}

impl SyntheticOperation {
    fn each(mut self, change: impl Fn(&mut Line)) -> SyntheticOperation {
        change(&mut self.begin);
        change(&mut self.end);
        self
    }

    pub(crate) fn mods(self, mods: &[u64]) -> SyntheticOperation {
        self.each(|line| line.mods = mods.to_vec())
    }

    pub(crate) fn at_least(self, revision: u64) -> SyntheticOperation {
        self.each(|line| {
            line.rev = None;
            line.at_least = Some(revision);
        })
    }

    /// Sets the log position: group, epoch, term and index.
    pub(crate) fn at(self, [group, epoch, term, index]: [u64; 4]) -> SyntheticOperation {
        let group = u32::try_from(group).expect("the group id fits in a u32");
        self.each(|line| {
            line.at = Some(Position {
                group,
                epoch,
                term,
                index,
            });
        })
    }

    pub(crate) fn stale(self) -> SyntheticOperation {
        self.each(|line| line.stale = true)
    }

    pub(crate) fn idem(self, name: &str) -> SyntheticOperation {
        self.each(|line| line.idem = Some(name.to_owned()))
    }

    pub(crate) fn when(self, compares: &str, held: bool) -> SyntheticOperation {
        let compares: Vec<(String, Value)> = serde_json::from_str(compares).expect("JSON");
        self.each(|line| {
            line.compares = compares.clone();
            line.held = Some(held);
        })
    }
}

/// A history under construction.
#[derive(Debug, Clone, Default)]
pub(crate) struct HistoryBuilder {
    lines: Vec<Line>,
    clients: u64,
    /// The completion line and client of the pending operation.
    open: Option<(Line, u64)>,
}

impl HistoryBuilder {
    pub(crate) fn new() -> HistoryBuilder {
        HistoryBuilder::default()
    }

    fn push(&mut self, mut line: Line, client: u64) {
        line.index = self.lines.len() as u64;
        line.time = 10 * line.index;
        if line.process == Process::Client(0) {
            line.process = Process::Client(client);
        }
        self.lines.push(line);
    }

    /// Adds an operation that starts after all completed ones.
    pub(crate) fn then(self, piece: SyntheticOperation) -> HistoryBuilder {
        self.concurrent(vec![piece])
    }

    /// Adds concurrent operations.
    pub(crate) fn concurrent(mut self, pieces: Vec<SyntheticOperation>) -> HistoryBuilder {
        let first = self.clients + 1;
        self.clients += pieces.len() as u64;
        for (client, piece) in (first..).zip(&pieces) {
            self.push(piece.begin.clone(), client);
        }
        for (client, piece) in (first..).zip(pieces) {
            self.push(piece.end, client);
        }
        self
    }

    /// Starts an operation that stays pending until [`close`](Self::close).
    pub(crate) fn open(mut self, piece: SyntheticOperation) -> HistoryBuilder {
        self.clients += 1;
        self.push(piece.begin, self.clients);
        self.open = Some((piece.end, self.clients));
        self
    }

    pub(crate) fn close(mut self) -> HistoryBuilder {
        let (end, client) = self.open.take().expect("an operation is pending");
        self.push(end, client);
        self
    }

    /// Adds a line that is not a transaction.
    pub(crate) fn record_event(
        mut self,
        kind: Type,
        by: &str,
        f: &str,
        value: &str,
    ) -> HistoryBuilder {
        let value = serde_json::from_str(value).expect("JSON");
        self.push(line(kind, Process::Other(by.to_owned()), f, value), 0);
        self
    }

    pub(crate) fn history(&self) -> History {
        History::new(self.lines.clone())
    }
}
