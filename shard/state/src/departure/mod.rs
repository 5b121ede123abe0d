//! Reads the contents of departing vnodes in parts of bounded size.
//!
//! ```text
//!   first pass    current records, changes, history, requests    from a snapshot
//!   later passes  changes since the previous pass, from the change index
//!   last pass     the same, plus sessions and leases             the vnodes are frozen
//! ```
//!
//! Parts carry state, not operations, so sending an item twice is harmless. A pass starts with the changes above the
//! feed's position at the previous pass, because everything applied later lies above that position. The copy omits
//! the changes that are compacted by the time it reads them, because the destination could not serve them.

mod checkpoint;
mod index;
mod part;
mod requests;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use caucus_api::shard::{Content, Lease, MovedChange, MovedKey, MovedLease, MovedVersion};
use caucus_engine::keys::{self, state_kind};
use caucus_engine::{Direction, Error, Snapshot, Space};
use caucus_planted as planted;
use caucus_ring::{Vnode, VnodeRanges};
use prost::Message;

pub use self::checkpoint::CopyCheckpoint;
use self::index::IndexAccess;
use self::part::{ITEM_BYTES, MovePart};
pub use self::part::{has_many_records, unpacked_bytes};
use super::ReplicaView;
use super::changes;
use super::idempotency::{IdempotencyKeys, is_indexed};
use super::record::{self, corrupt};
use super::scope::Routing;
use super::values::StoredRecord;

/// A part holds at most this multiple of its target size in unpacked values, which the rate limit counts.
const COMPRESSION_MAX: usize = 4;
/// The charge for a record that the first pass reads, but may not send.
const SCANNED_RECORD_BYTES: usize = 4;
/// The maximum memory for the keys that a later pass has sent.
const SENT_KEYS_BYTES_MAX: usize = 8 << 20;

/// A lease id and its grant revision, because an id may be granted again.
pub type LeaseGrantId = (u64, u64);

/// The snapshot that a pass reads.
struct PassSnapshot {
    /// The snapshot contains all changes up to this revision.
    through: u64,
    /// The group's time in the snapshot.
    time: u64,
    storage: keys::StorageId,
    snapshot: Arc<dyn Snapshot>,
    /// Recent keys whose current record was sent for a change, and their memory.
    sent_keys: HashSet<Box<[u8]>>,
    sent_keys_bytes: usize,
}

impl PassSnapshot {
    fn now(view: &ReplicaView) -> PassSnapshot {
        PassSnapshot {
            through: view.resolved,
            time: view.idempotency.time,
            storage: view.storage,
            snapshot: view.engine.snapshot(),
            sent_keys: HashSet::new(),
            sent_keys_bytes: 0,
        }
    }

    /// Notes that a key's current record is sent. Returns `false` if this pass is known to have sent it before.
    fn mark_sent(&mut self, key: &[u8]) -> bool {
        if self.sent_keys.contains(key) {
            return false;
        }
        if self.sent_keys_bytes >= SENT_KEYS_BYTES_MAX {
            (self.sent_keys, self.sent_keys_bytes) = (HashSet::new(), 0);
        }
        self.sent_keys_bytes += key.len() + 2 * size_of::<Box<[u8]>>();
        self.sent_keys.insert(Box::from(key))
    }
}

/// Reads the vnodes of one move, pass by pass.
pub struct Departure {
    vnodes: VnodeRanges,
    routing: Routing,
    /// The source and destination groups.
    groups: (u32, u32),
    moment: PassSnapshot,
    /// The revision up to which earlier passes sent changes; `None` in the first pass.
    after: Option<u64>,
    /// The revisions whose history this pass sends. A resumed pass leaves the newer ones to the next pass.
    history: RangeInclusive<u64>,
    /// The position of the parts read so far.
    progress: CopyCheckpoint,
    /// The next log entry whose requests must be sent. `time` is the timestamp of the last idempotency key read.
    entry: u64,
    time: u64,
    /// Provides the time from which the ages of idempotency records count.
    names: IdempotencyKeys,
    /// The engine ranges that remain to be read.
    ranges: VecDeque<Range<Bytes>>,
    index: IndexAccess,
    changes: VecDeque<MovedChange>,
    /// The highest revision of a compacted change that this sender or an earlier one may have omitted.
    omitted_through: u64,
    /// The lease of each key that has one. The keys are copies, because slices would pin all scanned records.
    leased: HashMap<Box<[u8]>, LeaseGrantId>,
    /// The number of those keys by lease, so that the work during the freeze does not grow with the keys.
    lease_keys: BTreeMap<LeaseGrantId, usize>,
}

impl Departure {
    /// Starts the first pass.
    pub fn new(
        vnodes: VnodeRanges,
        routing: Routing,
        groups: (u32, u32),
        view: &ReplicaView,
    ) -> Departure {
        let moment = PassSnapshot::now(view);
        let storage = moment.storage;
        let of = |between: fn(keys::StorageId, u16, &[u8], &[u8]) -> Range<Bytes>| {
            let ranges = vnodes.iter();
            ranges.map(move |(vnode, start, end)| between(storage, vnode.0, start, end))
        };
        // Compaction finds history only through the change index, so the index must arrive first: the move may be
        // aborted, or the destination may compact, between any two parts.
        let index = keys::changes(storage, 1)..keys::kind_range(storage, state_kind::CHANGES).end;
        let ranges = of(keys::current_between).chain(std::iter::once(index));
        let ranges = ranges.chain(of(keys::history_between)).chain([
            keys::kind_range(storage, state_kind::DEDUP),
            keys::kind_range(storage, state_kind::IDEMPOTENT),
        ]);
        Departure {
            ranges: ranges.collect(),
            vnodes,
            routing,
            groups,
            progress: CopyCheckpoint {
                revision: moment.through,
                compacted: view.compacted,
                key: Bytes::from_static(&[state_kind::CURRENT]),
                ..CopyCheckpoint::default()
            },
            history: 0..=u64::MAX,
            moment,
            after: None,
            entry: 0,
            time: 0,
            names: view.idempotency,
            index: IndexAccess::Undecided,
            changes: VecDeque::new(),
            omitted_through: 0,
            leased: HashMap::new(),
            lease_keys: BTreeMap::new(),
        }
    }

    /// Limits the unread first pass to what a checkpoint lacks. Returns `false` if the copy must restart, because the
    /// changes since the checkpoint were compacted.
    pub fn resume(&mut self, mut checkpoint: CopyCheckpoint) -> Result<bool, Error> {
        let (storage, reader) = (self.moment.storage, &*self.moment.snapshot);
        // The earlier sender may have applied more entries than this replica.
        checkpoint.revision = checkpoint.revision.min(self.moment.through);
        if changes::removed_through(reader, storage)? > checkpoint.revision {
            return Ok(false);
        }
        let mut ranges = VecDeque::from([keys::kind_range(storage, state_kind::ATTACHED)]);
        for range in self.ranges.drain(..) {
            let remainder = checkpoint.remainder(reader, storage, range)?;
            ranges.extend(Some(remainder).filter(|it| !it.is_empty()));
        }
        checkpoint.compacted = checkpoint.compacted.max(self.progress.compacted);
        self.omitted_through = checkpoint.compacted.saturating_sub(1);
        self.history = checkpoint.compacted..=checkpoint.revision;
        (self.moment.through, self.time) = (checkpoint.revision, checkpoint.time);
        (self.ranges, self.progress) = (ranges, checkpoint);
        Ok(true)
    }

    /// Whether this sender or an earlier one has finished the first pass.
    pub fn is_catching_up(&self) -> bool {
        self.progress.key.is_empty()
    }

    /// Returns the checkpoint that holds once all parts read so far have arrived.
    pub fn checkpoint(&self, voters: Vec<u64>) -> CopyCheckpoint {
        CopyCheckpoint {
            time: self.time,
            voters,
            ..self.progress.clone()
        }
    }

    /// Starts the next pass. Returns `false` if the copy must restart, because the required changes were compacted or
    /// the previous pass was not read to its end.
    pub fn start_next_pass(&mut self, is_last: bool, view: &ReplicaView) -> Result<bool, Error> {
        if !self.ranges.is_empty() || !self.changes.is_empty() {
            return Ok(false);
        }
        let after = self.moment.through;
        if is_indexed(self.moment.time) {
            // Later records cannot be older, so the pass skips the tombstones of expired ones.
            self.time = self.moment.time;
        }
        (self.moment, self.index) = (PassSnapshot::now(view), IndexAccess::Scan);
        (self.after, self.history) = (Some(after), after + 1..=u64::MAX);
        (self.progress.revision, self.progress.key) = (after, Bytes::new());
        let (storage, reader) = (self.moment.storage, &*self.moment.snapshot);
        if changes::removed_through(reader, storage)? > after {
            return Ok(false);
        }
        let first = changes::record_start(reader, storage, after + 1)?.max(1);
        self.ranges = VecDeque::from([
            keys::changes(storage, first)..keys::kind_range(storage, state_kind::CHANGES).end,
            keys::dedup(storage, self.entry)..keys::kind_range(storage, state_kind::DEDUP).end,
            keys::idempotent(storage, self.time, 0, 0)
                ..keys::kind_range(storage, state_kind::IDEMPOTENT).end,
        ]);
        if is_last {
            let homes = self.vnodes.homes();
            let leases = homes.iter();
            let leases = leases.map(|vnode| keys::vnode_range(storage, state_kind::LEASE, vnode.0));
            self.ranges.extend(leases);
            self.ranges
                .push_back(keys::kind_range(storage, state_kind::SESSION));
        }
        Ok(true)
    }

    /// Updates the compacted revision and the time from which ages count, so that a long pass prolongs the retention of
    /// neither history nor idempotency records.
    pub fn advance_time(&mut self, view: &ReplicaView) {
        self.names = view.idempotency;
        self.progress.compacted = self.progress.compacted.max(view.compacted);
    }

    /// Returns whether the copy includes a change and the record that it replaced, and otherwise notes the omission.
    fn admit_change(&mut self, revision: u64) -> bool {
        let is_compacted = revision < self.progress.compacted;
        if is_compacted {
            self.omitted_through = self.omitted_through.max(revision);
        }
        !is_compacted
    }

    /// Returns the next part, or `None` at the end of the pass. A gentle part holds fewer small records, so that its
    /// import delays the writes of clients less.
    pub fn read(&mut self, is_gentle: bool) -> Result<Option<Content>, Error> {
        let mut part = MovePart {
            is_gentle,
            ..MovePart::default()
        };
        self.read_changes(&mut part)?;
        while !part.is_full()
            && let Some(range) = self.ranges.front().cloned()
        {
            if self.look_up_changes(&mut part, &range)? {
                continue;
            }
            let snapshot = self.moment.snapshot.clone();
            let mut scan =
                snapshot.scan(Space::State, &range.start, &range.end, Direction::Forward)?;
            loop {
                let Some((key, value)) = scan.next()? else {
                    self.ranges.pop_front();
                    break;
                };
                self.record(&mut part, &key, value)?;
                self.read_changes(&mut part)?;
                if part.is_full() {
                    self.ranges[0].start = keys::successor(&key);
                    break;
                }
            }
        }
        part.content.omitted_through = Some(self.omitted_through);
        Ok((part.bytes > 0).then_some(part.content))
    }

    /// Returns the final part, which marks the copy as complete.
    pub fn end(&self) -> Result<Content, Error> {
        caucus_sync::invariant!(
            self.ranges.is_empty() && self.changes.is_empty(),
            "a copy is complete only when its last pass was read to the end (shard/protocols/moves.md)"
        );
        let (storage, reader) = (self.moment.storage, &*self.moment.snapshot);
        let position = record::position(reader, storage)?;
        let removed = changes::removed_through(reader, storage)?;
        Ok(Content {
            compacted: position.compacted.max(self.progress.compacted),
            omitted_through: Some(removed.max(self.omitted_through)),
            history_floor: position.history_floor,
            request_floor: position.floor,
            complete: true,
            ..Content::default()
        })
    }

    /// Returns the leases that have keys in the moving vnodes but are homed in other vnodes.
    pub fn leases(&self) -> BTreeSet<LeaseGrantId> {
        let home = |id| self.routing.ring.lease_vnode(id);
        let is_elsewhere = |(id, _): &LeaseGrantId| !self.vnodes.has_leases(home(*id));
        let in_use = self.lease_keys.iter().filter(|(_, keys)| **keys > 0);
        in_use
            .map(|(lease, _)| *lease)
            .filter(is_elsewhere)
            .collect()
    }

    fn read_changes(&mut self, part: &mut MovePart) -> Result<(), Error> {
        while !part.is_full()
            && let Some(change) = self.changes.pop_front()
        {
            self.change(part, change)?;
        }
        Ok(())
    }

    fn change(&mut self, part: &mut MovePart, change: MovedChange) -> Result<(), Error> {
        let (revision, key) = (change.revision, &change.key);
        let is_included = self.admit_change(revision);
        // The first pass reads the records directly.
        if self.after.is_some() {
            let storage = self.moment.storage;
            let vnode = self.routing.vnode(key);
            let snapshot = self.moment.snapshot.clone();
            if self.moment.mark_sent(key) {
                let now = snapshot.get(Space::State, &keys::current(storage, vnode.0, key))?;
                self.current(part, (vnode, key.clone()), now.unwrap_or_default())?;
            }
            let past = keys::history(storage, vnode.0, key, revision);
            if is_included
                && change.replaces
                && let Some(record) = snapshot.get(Space::State, &past)?
            {
                self.past(part, (vnode, key.clone(), revision), record)?;
            }
        }
        if is_included {
            let commit_bytes = change.commit.as_ref().map_or(0, |it| it.encoded_len());
            part.add_history(key.len() + commit_bytes);
            part.content.changes.push(change);
        }
        Ok(())
    }

    /// Adds a current record in its stored form, which is empty for a deleted key.
    fn current(
        &mut self,
        part: &mut MovePart,
        (vnode, key): (Vnode, Bytes),
        record: Bytes,
    ) -> Result<(), Error> {
        let stored = StoredRecord::decode(vnode, record.clone())?;
        self.note_lease(&key, &stored);
        part.add(key.len() + record.len());
        let packed_value = self.packed_value(part, &key, &stored)?;
        part.content.keys.push(MovedKey {
            key,
            record,
            packed_value,
        });
        Ok(())
    }

    fn note_lease(&mut self, key: &[u8], stored: &StoredRecord) {
        let previous = match (stored.record.lease, stored.record.lease_grant) {
            (0, _) => self.leased.remove(key),
            lease => {
                *self.lease_keys.entry(lease).or_default() += 1;
                self.leased.insert(Box::from(key), lease)
            }
        };
        if let Some(keys) = previous.and_then(|lease| self.lease_keys.get_mut(&lease)) {
            *keys -= 1;
        }
    }

    /// Notes the lease of a key that an earlier sender may have copied.
    fn recall_lease(&mut self, part: &mut MovePart, attachment: &[u8]) -> Result<(), Error> {
        let storage = self.moment.storage;
        let (_, key) = super::leases::parse_attached(storage, attachment)?;
        let vnode = self.routing.vnode(key);
        part.bytes += SCANNED_RECORD_BYTES;
        if self.vnodes.contains(vnode, key) {
            part.bytes += ITEM_BYTES / 8;
            let at = keys::current(storage, vnode.0, key);
            let record = self.moment.snapshot.get(Space::State, &at)?;
            self.note_lease(
                key,
                &StoredRecord::decode(vnode, record.unwrap_or_default())?,
            );
        }
        Ok(())
    }

    fn past(
        &mut self,
        part: &mut MovePart,
        (vnode, key, until): (Vnode, Bytes, u64),
        record: Bytes,
    ) -> Result<(), Error> {
        if !self.admit_change(until) || !self.history.contains(&until) {
            part.bytes += SCANNED_RECORD_BYTES;
            return Ok(());
        }
        part.add_history(key.len() + record.len());
        let stored = StoredRecord::decode(vnode, record.clone())?;
        let packed_value = self.packed_value(part, &key, &stored)?;
        part.content.past.push(MovedVersion {
            key,
            until,
            record,
            packed_value,
        });
        Ok(())
    }

    /// Returns a record's separately stored value; empty for an inline record.
    fn packed_value(
        &self,
        part: &mut MovePart,
        key: &[u8],
        stored: &StoredRecord,
    ) -> Result<Bytes, Error> {
        let packed = stored.packed(&*self.moment.snapshot, self.moment.storage, key)?;
        if let Some(packed) = &packed {
            part.bytes += packed.len().max(stored.value_bytes() / COMPRESSION_MAX);
        }
        Ok(packed.unwrap_or_default())
    }

    fn record(&mut self, part: &mut MovePart, key: &Bytes, value: Bytes) -> Result<(), Error> {
        let storage = self.moment.storage;
        let kind = key[size_of::<keys::StorageId>()];
        if self.after.is_none() && kind != state_kind::ATTACHED && !self.is_catching_up() {
            self.progress.key = key.slice(size_of::<keys::StorageId>()..);
        }
        match kind {
            state_kind::ATTACHED => self.recall_lease(part, key),
            state_kind::CURRENT => {
                let named = keys::parse_current(storage, key);
                let (vnode, named) = named.ok_or_else(|| corrupt("the key of a record"))?;
                self.current(part, (Vnode(vnode), key.slice_ref(named)), value)
            }
            state_kind::HISTORY => {
                let named = keys::parse_history(storage, key);
                let (vnode, named, until) =
                    named.ok_or_else(|| corrupt("the key of a history record"))?;
                self.past(part, (Vnode(vnode), named.into(), until), value)
            }
            state_kind::CHANGES => self.note_changes(key, value),
            state_kind::DEDUP => self.requests(part, key, value),
            state_kind::IDEMPOTENT => self.keyed_request(part, key, value),
            state_kind::LEASE => self.lease(part, key, value),
            state_kind::SESSION => requests::session(part, storage, key, value),
            _ => Ok(()),
        }
    }

    /// Adds a lease whose home is moving. Its keys that stay behind are then in a group other than its home.
    fn lease(&mut self, part: &mut MovePart, key: &[u8], value: Bytes) -> Result<(), Error> {
        let (own, to) = self.groups;
        let id = keys::parse_lease(self.moment.storage, key);
        let (_, id) = id.ok_or_else(|| corrupt("the key of a lease"))?;
        let mut lease = Lease::decode(value).map_err(|_| corrupt("a lease"))?;
        lease.groups.retain(|group| *group != to && *group != own);
        if self.keeps_keys_of(id)? && !planted::is(planted::HOME_LEAVES_KEYS) {
            lease.groups.push(own);
        }
        part.add(4 * lease.groups.len());
        part.content.leases.push(MovedLease {
            id,
            lease: Some(lease),
        });
        Ok(())
    }

    fn keeps_keys_of(&self, id: u64) -> Result<bool, Error> {
        let storage = self.moment.storage;
        let range = keys::attached_from(storage, id, b"");
        let snapshot = &*self.moment.snapshot;
        let mut scan = snapshot.scan(Space::State, &range.start, &range.end, Direction::Forward)?;
        while let Some((stored, _)) = scan.next()? {
            let (_, key) = super::leases::parse_attached(storage, &stored)?;
            if !self.vnodes.contains(self.routing.vnode(key), key) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
