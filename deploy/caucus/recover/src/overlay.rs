//! A writable view of a read-only store. Changes go to a scratch engine, so a replay needs little memory.

use std::sync::Arc;

use bytes::Bytes;
use caucus_engine::{
    Direction, Engine, Error, Op, Reader, Scan, Snapshot, Space, SpaceState, Stats, SyncDone,
    WriteBatch, keys,
};

/// The last byte of a scratch record that holds a value. A deletion is an empty record.
const PRESENT: u8 = 1;

type Pair = (Bytes, Bytes);

/// The state space of a store, with the changes of one replay on top.
#[derive(Clone)]
pub(crate) struct Overlay {
    base: Arc<dyn Snapshot>,
    scratch: Arc<dyn Engine>,
    /// The prefix of this overlay's keys in the shared scratch engine.
    prefix: [u8; 4],
}

impl Overlay {
    /// Creates an empty overlay. `id` must be unique within the scratch engine.
    pub(crate) fn new(base: Arc<dyn Snapshot>, scratch: Arc<dyn Engine>, id: u32) -> Overlay {
        let prefix = id.to_be_bytes();
        Overlay {
            base,
            scratch,
            prefix,
        }
    }

    fn scratch_key(&self, key: &[u8]) -> Bytes {
        [&self.prefix, key].concat().into()
    }
}

fn value_of(record: Bytes) -> Option<Bytes> {
    Some(record.slice(..record.len().checked_sub(1)?))
}

impl Reader for Overlay {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, Error> {
        match self.scratch.get(space, &self.scratch_key(key))? {
            Some(record) => Ok(value_of(record)),
            None => self.base.get(space, key),
        }
    }

    fn scan<'a>(
        &'a self,
        space: Space,
        start: &[u8],
        end: &[u8],
        direction: Direction,
    ) -> Result<Box<dyn Scan + Send + 'a>, Error> {
        let until = match end.is_empty() {
            true => keys::prefix_end(&self.prefix),
            false => self.scratch_key(end),
        };
        let from = self.scratch_key(start);
        Ok(Box::new(OverlayScan {
            overlay: self,
            base: Lookahead::new(self.base.scan(space, start, end, direction)?, 0),
            changes: Lookahead::new(
                self.scratch.scan(space, &from, &until, direction)?,
                self.prefix.len(),
            ),
            direction,
        }))
    }
}

/// The snapshot of an overlay is the overlay itself, because its only user never reads during a write.
impl Snapshot for Overlay {}

impl Engine for Overlay {
    fn write(&self, batch: WriteBatch) -> Result<(), Error> {
        let mut changes = WriteBatch::with_capacity(batch.len());
        for op in batch.ops() {
            match op {
                Op::Put { space, key, value } => {
                    let record = [&value[..], &[PRESENT]].concat();
                    changes.put(*space, self.scratch_key(key), record);
                }
                Op::Delete { space, key } => {
                    changes.put(*space, self.scratch_key(key), Bytes::new());
                }
                Op::DeleteRange { .. } => unreachable!("state machines delete only single keys"),
            }
        }
        self.scratch.write(changes.essential().unlogged())
    }

    fn sync(&self, done: SyncDone) {
        self.scratch.sync(done);
    }

    fn flush(&self) -> Result<(), Error> {
        self.scratch.flush()
    }

    fn flushed(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.base.get(Space::State, key)
    }

    fn snapshot(&self) -> Arc<dyn Snapshot> {
        Arc::new(self.clone())
    }

    fn compact(&self) -> Result<bool, Error> {
        self.scratch.compact()
    }

    fn space(&self) -> SpaceState {
        self.scratch.space()
    }

    fn stats(&self) -> Stats {
        self.scratch.stats()
    }
}

/// A scan whose next pair can be inspected.
struct Lookahead<'a> {
    scan: Box<dyn Scan + Send + 'a>,
    /// The length of the prefix that is removed from each key.
    prefix_bytes: usize,
    next: Option<Option<Pair>>,
}

impl<'a> Lookahead<'a> {
    fn new(scan: Box<dyn Scan + Send + 'a>, prefix_bytes: usize) -> Lookahead<'a> {
        Lookahead {
            scan,
            prefix_bytes,
            next: None,
        }
    }

    fn peek(&mut self) -> Result<Option<&Bytes>, Error> {
        if self.next.is_none() {
            let strip = |(key, value): Pair| (key.slice(self.prefix_bytes..), value);
            self.next = Some(self.scan.next()?.map(strip));
        }
        Ok(self.next.iter().flatten().map(|(key, _)| key).next())
    }

    fn take(&mut self) -> Option<Pair> {
        self.next.take().flatten()
    }

    fn seek(&mut self, key: &[u8]) {
        self.scan.seek(key);
        self.next = None;
    }
}

struct OverlayScan<'a> {
    overlay: &'a Overlay,
    base: Lookahead<'a>,
    changes: Lookahead<'a>,
    direction: Direction,
}

impl Scan for OverlayScan<'_> {
    fn next(&mut self) -> Result<Option<Pair>, Error> {
        loop {
            let order = match (self.changes.peek()?, self.base.peek()?, self.direction) {
                (None, None, _) => return Ok(None),
                (None, Some(_), _) => std::cmp::Ordering::Greater,
                (Some(_), None, _) => std::cmp::Ordering::Less,
                (Some(changed), Some(stored), Direction::Forward) => changed.cmp(stored),
                (Some(changed), Some(stored), Direction::Reverse) => stored.cmp(changed),
            };
            if order.is_gt() {
                return Ok(self.base.take());
            }
            if order.is_eq() {
                self.base.take();
            }
            if let Some((key, record)) = self.changes.take()
                && let Some(value) = value_of(record)
            {
                return Ok(Some((key, value)));
            }
        }
    }

    fn seek(&mut self, key: &[u8]) {
        self.base.seek(key);
        self.changes.seek(&self.overlay.scratch_key(key));
    }
}
