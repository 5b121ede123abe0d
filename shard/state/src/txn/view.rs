//! A transaction's view of one group: the state at some point, overlaid with the transaction's own writes.

use std::cell::Cell;
use std::collections::{BTreeMap, btree_map};

use bytes::Bytes;
use caucus_api::limits::{SERIES_BYTES_MAX, TXN_BYTES_MAX, TXN_KEYS_MAX};
use caucus_api::shard::{LeaseStep, LeaseStepped, Problem, Put, Record, Span};
use caucus_api::{ProblemKind, ZnodeRefusal, scan_cost, znode};
use caucus_engine::{Error, Reader, keys};
use caucus_ring::{Vnode, VnodeRanges, VnodeSet};

use super::lease_keys::has_keys;
use super::long_reads::repeat;
use crate::directories;
use crate::leases::{self, LeaseChanges, LeaseTable};
use crate::ownership::Ownership;
use crate::packing::SEPARATE_BYTES_MIN;
use crate::range_scan::{FirstKeys, KeyRange, RangeScan};
use crate::read_cache::CachedRecords;
use crate::scope::Routing;
use crate::values::StoredRecord;
use crate::versions::{self, Needs, ReadAt};
use crate::write_cache::WriteCache;

/// The memory overhead of a record in addition to its contents.
const RECORD_BYTES: usize = 128;
/// The charge for each written key in a fork. Copying takes time, and a small request can cause many forks.
const FORK_BYTES: usize = 1024;

/// The reason an operation was not executed.
#[derive(Debug)]
pub enum ExecError {
    /// The engine failed, which stops the replica.
    Engine(Error),
    /// The operation is invalid in the current state.
    Problem(Problem),
}

impl ExecError {
    /// Creates a problem without an operation number.
    pub(super) fn problem(kind: ProblemKind) -> ExecError {
        ExecError::Problem(Problem {
            operation: 0,
            kind: kind as i32,
        })
    }

    /// Sets the operation number of a problem.
    pub(super) fn of(self, operation: u32) -> ExecError {
        match self {
            ExecError::Problem(problem) => ExecError::Problem(Problem {
                operation,
                ..problem
            }),
            ExecError::Engine(_) => self,
        }
    }
}

impl From<Error> for ExecError {
    fn from(error: Error) -> ExecError {
        ExecError::Engine(error)
    }
}

/// The local keys of a transaction and the means to read them.
#[derive(Clone, Copy)]
pub struct LocalStore<'a> {
    /// The engine or snapshot to read.
    pub reader: &'a dyn Reader,
    /// The replica's storage ID.
    pub storage: keys::StorageId,
    /// The mapping from keys to vnodes.
    pub routing: &'a Routing,
    /// The vnodes of the transaction in this group.
    pub vnodes: &'a VnodeRanges,
    /// The vnodes that may hold data.
    pub occupied: &'a VnodeSet,
    /// The history floor, below which a transaction cannot read.
    pub compacted: u64,
    /// The write cache, consistent with `reader`; `None` outside the state machine.
    pub cache: Option<&'a WriteCache>,
    /// The read cache of the view that `reader` belongs to.
    pub records: Option<CachedRecords<'a>>,
    /// Whether a caller is waiting for the responses. If not, reads that only serve the responses are skipped.
    pub needs_response: bool,
    /// Whether the budget also counts the values that a read or a compare does not use.
    pub charges_unused_values: bool,
    /// Whether the budget counts the metadata of znodes.
    pub charges_metadata: bool,
    /// The `mtime` of the znodes that puts change; `None` in entries of earlier releases and outside the state machine.
    pub unix_ms: Option<u64>,
    /// Whether `setData` clears a znode's content type.
    pub clears_content_type: bool,
    /// The current leases; `None` for historical reads, whose lease operations are known to have succeeded.
    pub leases: Option<&'a LeaseTable>,
    /// Distinguishes a lease's keys from the copies of a move; `None` in entries of earlier releases and outside the state
    /// machine.
    pub ownership: Option<&'a Ownership>,
}

impl LocalStore<'_> {
    pub(super) fn find(
        &self,
        vnode: Vnode,
        key: &[u8],
        when: ReadAt,
    ) -> Result<Option<StoredRecord>, Error> {
        let known = match when {
            ReadAt::Now => self.cache.and_then(|cache| cache.peek(key)),
            ReadAt::Revision(_) => None,
        };
        match known.map(|known| known.as_ref().map(|known| known.stored.as_ref())) {
            Some(None) => return Ok(None),
            Some(Some(Some(stored))) => {
                return StoredRecord::decode(vnode, stored.clone()).map(Some);
            }
            // The cache omits the bytes of a large inline record.
            Some(Some(None)) | None => {}
        }
        let read = || versions::find(self.reader, self.storage, vnode, key, when);
        match self.records.filter(|_| when == ReadAt::Now) {
            Some(records) => records.get(key, read),
            None => read(),
        }
    }
}

/// The source of a range's records, in key order.
enum RecordSource<'a> {
    Cached(btree_map::IntoIter<Bytes, Record>),
    Engine(Box<RangeScan<'a>>),
}

impl RecordSource<'_> {
    fn next(&mut self) -> Result<Option<(Bytes, StoredRecord)>, Error> {
        match self {
            RecordSource::Cached(known) => {
                Ok(known.next().map(|(key, record)| (key, record.into())))
            }
            RecordSource::Engine(scan) => scan.next_record(),
        }
    }
}

/// The heads whose values have not been read.
pub(super) type Unread = BTreeMap<Bytes, StoredRecord>;

/// Returns the record without its separately stored value, and adds it to `unread`.
fn defer(unread: &mut Unread, key: &Bytes, stored: StoredRecord) -> Record {
    if stored.is_separate() {
        unread.insert(key.clone(), stored.clone());
    }
    stored.record
}

/// The store as the transaction sees it.
pub struct View<'a> {
    /// The underlying state.
    pub store: LocalStore<'a>,
    /// The revision to read at.
    pub when: ReadAt,
    /// The revision of the transaction's writes.
    pub revision: u64,
    /// The transaction's writes: the new record of each key.
    pub written: BTreeMap<Bytes, Option<Record>>,
    /// The event order of each written key, unless it is 0.
    pub(crate) event_orders: BTreeMap<Bytes, u32>,
    /// The writes of each operation, if the transaction is a series of several.
    pub(crate) layers: Option<Vec<BTreeMap<Bytes, Option<Record>>>>,
    /// The stored records that only the response needs. They are not charged, so each is read once.
    stats: BTreeMap<Bytes, Option<Record>>,
    /// The transaction's lease changes.
    pub leases: LeaseChanges,
    /// The remaining read budget, in bytes of keys and values.
    pub(super) room: Cell<usize>,
    /// The cost of the reads so far. It differs between replicas, so no decision may depend on it.
    pub scanned_bytes: Cell<u64>,
    /// Whether the current read neither charges values nor retains large ones.
    skips_values: Cell<bool>,
    /// Whether a result depends on a read that only the responding replica executes.
    pub(super) is_response_local: Cell<bool>,
}

impl<'a> View<'a> {
    /// Creates a view that reads at `when` and writes at `revision`.
    pub fn new(store: LocalStore<'a>, when: ReadAt, revision: u64) -> View<'a> {
        View {
            store,
            when,
            revision,
            written: BTreeMap::new(),
            event_orders: BTreeMap::new(),
            layers: None,
            stats: BTreeMap::new(),
            leases: LeaseChanges::default(),
            room: Cell::new(TXN_BYTES_MAX),
            scanned_bytes: Cell::new(0),
            skips_values: Cell::new(false),
            is_response_local: Cell::new(false),
        }
    }

    /// Sets a smaller read budget.
    #[must_use]
    pub fn within(self, bytes: usize) -> View<'a> {
        self.room.set(bytes);
        self
    }

    /// Creates an unlimited view for a decided transaction, whose limit was enforced at Prepare.
    pub fn decided(store: LocalStore<'a>, revision: u64) -> View<'a> {
        View {
            room: Cell::new(usize::MAX),
            ..View::new(store, ReadAt::Now, revision)
        }
    }

    /// Prepares the view for a series of `count` operations. A budget that low disk space has reduced stays as it is.
    pub(super) fn begin_series(&mut self, count: usize) {
        self.layers = (count > 1).then(|| Vec::with_capacity(count));
        if self.room.get() == TXN_BYTES_MAX {
            self.room.set(SERIES_BYTES_MAX);
        }
    }

    /// Forks the view for a branch that may not be taken. Returns `None` if the budget does not cover the copy.
    pub(super) fn fork(&self) -> Option<View<'a>> {
        let room = self
            .room
            .get()
            .checked_sub(FORK_BYTES * self.written.len())?;
        Some(View {
            written: self.written.clone(),
            // A fork's writes are never installed.
            event_orders: BTreeMap::new(),
            layers: self.layers.clone(),
            stats: BTreeMap::new(),
            leases: self.leases.clone(),
            room: Cell::new(room),
            scanned_bytes: Cell::new(0),
            skips_values: Cell::new(false),
            is_response_local: Cell::new(false),
            ..*self
        })
    }

    /// Buffers the write of an operation.
    pub(super) fn write(&mut self, key: &Bytes, record: Option<Record>, event_order: u32) {
        if event_order > 0 {
            self.event_orders.insert(key.clone(), event_order);
        }
        self.written.insert(key.clone(), record);
    }

    /// Charges a fork's reads to this view.
    pub(super) fn join(&self, fork: &View<'_>) {
        self.room.set(fork.room.get());
        self.add_cost(fork.scanned_bytes.get());
    }

    fn add_cost(&self, bytes: u64) {
        self.scanned_bytes.set(self.scanned_bytes.get() + bytes);
    }

    fn load(&self, key: &[u8], stored: StoredRecord, needs: Needs) -> Result<Record, Error> {
        if needs == Needs::Head {
            return Ok(stored.record);
        }
        if stored.is_separate() {
            self.add_cost(scan_cost::of_record(stored.value_bytes()));
        }
        stored.load(self.store.reader, self.store.storage, key)
    }

    /// Runs a read that is not charged to the budget.
    pub(super) fn aside<T>(&self, read: impl FnOnce() -> T) -> T {
        let room = self.room.replace(TXN_BYTES_MAX);
        let was_local = self.is_response_local.get();
        let read = read();
        self.room.set(room);
        self.is_response_local.set(was_local);
        read
    }

    /// Runs a read that is charged for values only if it needs them.
    pub(super) fn charging<T>(&self, needs: Needs, read: impl FnOnce() -> T) -> T {
        let skips = needs == Needs::Head && !self.store.charges_unused_values;
        self.skips_values.set(skips);
        let read = read();
        self.skips_values.set(false);
        read
    }

    /// Whether all replicas compute the same results, apart from the reads that are executed aside.
    pub(crate) fn is_response_replicated(&self) -> bool {
        !self.is_response_local.get()
    }

    /// Charges a record to the transaction's budget. A separately stored value counts like an inline one: the limit is
    /// part of the replicated behaviour, so it must not depend on the layout.
    fn take(&self, key: &[u8], stored: &StoredRecord) -> Result<(), ExecError> {
        self.add_cost(scan_cost::of_record(key.len() + stored.record.value.len()));
        let content_type = &stored.record.content_type;
        let value_bytes = usize::from(!self.skips_values.get()) * stored.value_bytes();
        let mut bytes = RECORD_BYTES + key.len() + value_bytes + content_type.len();
        if self.store.charges_metadata {
            bytes = bytes.max(znode::metadata_charge(&stored.record));
        }
        let rest = self.room.get().checked_sub(bytes);
        self.room.set(rest.unwrap_or(0));
        match rest {
            Some(_) => Ok(()),
            None => Err(ExecError::problem(ProblemKind::TooManyBytes)),
        }
    }

    /// Returns the vnode of a key if it is in this group's share.
    pub fn mine(&self, key: &[u8]) -> Option<Vnode> {
        let vnode = self.store.routing.vnode(key);
        self.store.vnodes.contains(vnode, key).then_some(vnode)
    }

    /// Returns the record of a local key, as the transaction sees it.
    pub fn get(&self, vnode: Vnode, key: &[u8]) -> Result<Option<Record>, ExecError> {
        self.get_needed(vnode, key, Needs::Value)
    }

    /// Like [`get`](Self::get), for an operation that may not need the value.
    pub(super) fn get_needed(
        &self,
        vnode: Vnode,
        key: &[u8],
        needs: Needs,
    ) -> Result<Option<Record>, ExecError> {
        let found = self.find(vnode, key, None)?;
        let found = found.map(|found| self.load(key, found, needs));
        Ok(found.transpose()?)
    }

    /// Finds and charges a record, either as the transaction sees it or at an earlier revision.
    fn find(
        &self,
        vnode: Vnode,
        key: &[u8],
        was: Option<ReadAt>,
    ) -> Result<Option<StoredRecord>, ExecError> {
        let found = match (was, self.written.get(key)) {
            (None, Some(written)) => written.clone().map(StoredRecord::from),
            (was, _) => self.store.find(vnode, key, was.unwrap_or(self.when))?,
        };
        if let Some(found) = &found {
            self.take(key, found)?;
        }
        Ok(found)
    }

    /// Returns the fixed-size fields of a record, for the response only. No decision may depend on them.
    pub(super) fn stat_for_response(&mut self, key: &Bytes) -> Result<Option<Record>, Error> {
        self.is_response_local.set(true);
        let Some(vnode) = self.mine(key).filter(|_| self.store.needs_response) else {
            return Ok(None);
        };
        if let Some(known) = self.written.get(key).or(self.stats.get(key)) {
            return Ok(known.as_ref().map(znode::stat_fields));
        }
        let found = self.store.find(vnode, key, self.when)?;
        let stat = found.map(|found| znode::stat_fields(&found.record));
        self.stats.insert(key.clone(), stat.clone());
        Ok(stat)
    }

    /// Resolves the optional revision of a read to a point in time.
    fn moment(&self, at: Option<i64>) -> Result<(Option<u64>, ReadAt), ExecError> {
        let at = match at.map(u64::try_from) {
            Some(Ok(at)) => Some(at),
            Some(Err(_)) if self.store.compacted > 0 => {
                return Err(ExecError::problem(ProblemKind::Compacted));
            }
            Some(Err(_)) | None => None,
        };
        match at {
            Some(at) if at < self.store.compacted => {
                Err(ExecError::problem(ProblemKind::Compacted))
            }
            Some(at) if at >= self.revision => Err(ExecError::problem(ProblemKind::FutureRevision)),
            Some(at) => Ok((Some(at), ReadAt::Revision(at))),
            None => Ok((None, self.when)),
        }
    }

    /// Returns at most the first `enough` local records of a span, as the transaction sees them or at a revision.
    pub fn collect(
        &self,
        span: &Span,
        at: Option<i64>,
        enough: Option<usize>,
        needs: Needs,
    ) -> Result<BTreeMap<Bytes, Record>, ExecError> {
        let (mut found, mut unread) = self.collect_heads(span, at, enough)?;
        if needs == Needs::Value {
            self.add_values(&mut unread, found.iter_mut())?;
        }
        Ok(found)
    }

    /// Loads the values of records from [`collect_heads`](Self::collect_heads).
    pub(super) fn add_values<'r>(
        &self,
        unread: &mut Unread,
        mut records: impl Iterator<Item = (&'r Bytes, &'r mut Record)>,
    ) -> Result<(), Error> {
        repeat(&self.scanned_bytes, || {
            let Some((key, record)) = records.next() else {
                return Ok(false);
            };
            if let Some(stored) = unread.remove(key) {
                *record = self.load(key, stored, Needs::Value)?;
            }
            Ok(!unread.is_empty())
        })
    }

    /// Like [`collect`](Self::collect), but separately stored values are left empty.
    pub(super) fn collect_heads(
        &self,
        span: &Span,
        at: Option<i64>,
        enough: Option<usize>,
    ) -> Result<(BTreeMap<Bytes, Record>, Unread), ExecError> {
        let (at, when) = self.moment(at)?;
        if span.range {
            return self.collect_range(span, (at, when), enough);
        }
        let (mut found, mut unread) = (BTreeMap::new(), Unread::new());
        if let Some(vnode) = self.mine(&span.start)
            && let Some(stored) = self.find(vnode, &span.start, at.map(|_| when))?
        {
            found.insert(span.start.clone(), defer(&mut unread, &span.start, stored));
        }
        Ok((found, unread))
    }

    fn collect_range(
        &self,
        span: &Span,
        (at, when): (Option<u64>, ReadAt),
        enough: Option<usize>,
    ) -> Result<(BTreeMap<Bytes, Record>, Unread), ExecError> {
        let (mut found, mut unread) = (BTreeMap::new(), Unread::new());
        let named = VnodeRanges::from_packed(&span.vnodes).unwrap_or_default();
        let vnodes = named
            .intersection(self.store.vnodes)
            .within(self.store.occupied);
        // Read extra records, because each buffered write may delete one of them.
        let enough = enough.unwrap_or(usize::MAX);
        let wanted = enough.saturating_add(self.written.len());
        let directory = self.directory(span, at, &named);
        let known = directory.and_then(|(cache, name)| cache.directory(name));
        let is_known = known.is_some();
        let mut source = match known {
            Some(known) => RecordSource::Cached(known.into_iter()),
            None => {
                let range = self.range(span, &vnodes, when);
                RecordSource::Engine(range.scan(wanted, &FirstKeys::new())?.into())
            }
        };
        let (mut last, mut has_values) = (None, true);
        repeat::<ExecError>(&self.scanned_bytes, || {
            let Some((key, stored)) = source.next()? else {
                return Ok(false);
            };
            if found.len() >= TXN_KEYS_MAX {
                return Err(ExecError::problem(ProblemKind::TooManyKeys));
            }
            self.take(&key, &stored)?;
            let mut record = defer(&mut unread, &key, stored);
            if self.skips_values.get() && record.value.len() >= SEPARATE_BYTES_MIN {
                // The value awaits its conversion, and the budget does not bound its memory.
                (record.value, has_values) = (Bytes::new(), false);
            }
            let cut = found.len() + 1 == wanted;
            last = cut.then(|| key.clone());
            found.insert(key, record);
            Ok(!cut)
        })?;
        let is_whole = last.is_none() && unread.is_empty() && has_values;
        if let Some((cache, name)) = directory.filter(|_| !is_known && is_whole) {
            cache.keep_directory(name, &found);
        }
        if at.is_none() {
            self.overlay(span, &mut found)?;
            unread.retain(|key, _| !self.written.contains_key(key));
        }
        if let Some(last) = last {
            // Beyond the last key read, unread records may precede the buffered writes.
            found.retain(|key, _| *key <= last);
        }
        while found.len() > enough {
            found.pop_last();
        }
        Ok((found, unread))
    }

    fn range<'r>(&'r self, span: &'r Span, vnodes: &'r VnodeRanges, when: ReadAt) -> KeyRange<'r> {
        let is_apply = self.store.cache.is_some();
        KeyRange {
            reader: self.store.reader,
            storage: self.store.storage,
            vnodes,
            start: &span.start,
            end: &span.end,
            when,
            routing: (!is_apply).then_some(self.store.routing),
        }
    }

    /// Returns the cache and directory name if the state machine is reading one whole directory in the current state.
    fn directory<'s>(
        &self,
        span: &'s Span,
        at: Option<u64>,
        named: &VnodeRanges,
    ) -> Option<(&'a WriteCache, &'s Bytes)> {
        let is_now = at.is_none() && matches!(self.when, ReadAt::Now);
        let cache = self.store.cache.filter(|_| is_now)?;
        let name = directories::directory(span)?;
        let is_whole = directories::is_whole(span, named, self.store.routing);
        (is_whole && named.is_subset(self.store.vnodes)).then_some((cache, name))
    }

    /// Checks that a put may attach its key, and returns the grant revision of its lease.
    pub(super) fn may_attach(&self, put: &Put) -> Result<u64, ExecError> {
        match self.store.leases {
            Some(table) => self
                .leases
                .may_attach(table, put)
                .map_err(ExecError::problem),
            None => Ok(put.lease_grant),
        }
    }

    /// Returns the grant revision of a session's lease, if `attach` identifies its current connection.
    pub(super) fn session(&self, id: u64, attach: u64) -> Result<u64, ZnodeRefusal> {
        match self.store.leases {
            Some(table) if id != 0 => self.leases.session(table, id, attach),
            Some(_) | None => Ok(0),
        }
    }

    /// Executes a lease step. Returns `None` if it belongs to another group.
    pub(super) fn lease(&mut self, step: &LeaseStep) -> Result<Option<LeaseStepped>, ExecError> {
        let mine = |vnode| self.store.vnodes.has_leases(vnode);
        if leases::is_at_home(step) && !mine(self.store.routing.ring.lease_vnode(step.id)) {
            return Ok(None);
        }
        let Some(table) = self.store.leases else {
            return Ok(Some(leases::answered_before(step, self.revision)));
        };
        let (store, written) = (&self.store, &self.written);
        let has_keys = || has_keys(store, written, step.id, table.keys(step.id));
        let stepped = self.leases.step(table, step, self.revision, has_keys)?;
        let (lease, open) = stepped.map_err(ExecError::problem)?;
        Ok(Some(LeaseStepped {
            grant: lease.grant,
            ttl_s: lease.ttl_s,
            open,
        }))
    }

    fn overlay(&self, span: &Span, found: &mut BTreeMap<Bytes, Record>) -> Result<(), ExecError> {
        for (key, record) in self.written.range(span.start.clone()..) {
            if !span.end.is_empty() && key >= &span.end {
                break;
            }
            match record {
                Some(record) => {
                    let stored = StoredRecord::from(record.clone());
                    self.take(key, &stored)?;
                    found.insert(key.clone(), stored.record);
                }
                None => _ = found.remove(key),
            }
        }
        Ok(())
    }
}
