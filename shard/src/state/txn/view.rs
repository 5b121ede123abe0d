//! A group's part of what a transaction sees: the state as of some moment, and over it what the
//! transaction itself has written.

use std::cell::Cell;
use std::collections::{BTreeMap, btree_map};

use bytes::Bytes;
use caucus_api::limits::{TXN_BYTES_MAX, TXN_KEYS_MAX};
use caucus_api::shard::{LeaseStep, LeaseStepped, Problem, Put, Record, Span};
use caucus_api::{ProblemKind, ZnodeRefusal};
use caucus_engine::{Error, Reader, keys};
use caucus_ring::{Vnode, VnodeSet};

use crate::state::directories;
use crate::state::known_records::KnownRecords;
use crate::state::leases::{self, LeaseChanges, LeaseTable};
use crate::state::range_scan::{FirstKeys, KeyRange, RangeScan};
use crate::state::record_cache::RecordCache;
use crate::state::replica_view::Routing;
use crate::state::values::Stored;
use crate::state::versions::{self, Needs, ReadAt};

/// The memory of a record beside what is in it.
const RECORD_BYTES: usize = 128;
/// The weight of each written key in a fork: its copy takes time, and a small request can ask for many.
const FORK_BYTES: usize = 1024;

/// A reason not to execute an operation.
#[derive(Debug)]
pub(crate) enum Trouble {
    /// The engine failed: the replica stops.
    Engine(Error),
    /// It asks for what can't be.
    Problem(Problem),
}

impl Trouble {
    /// Of an operation that isn't numbered yet.
    pub(super) fn problem(kind: ProblemKind) -> Trouble {
        Trouble::Problem(Problem {
            operation: 0,
            kind: kind as i32,
        })
    }

    /// The same, of the operation with a number.
    pub(super) fn of(self, operation: u32) -> Trouble {
        match self {
            Trouble::Problem(problem) => Trouble::Problem(Problem {
                operation,
                ..problem
            }),
            Trouble::Engine(_) => self,
        }
    }
}

impl From<Error> for Trouble {
    fn from(error: Error) -> Trouble {
        Trouble::Engine(error)
    }
}

/// The keys of this group, and the place where they are.
#[derive(Clone, Copy)]
pub(crate) struct LocalStore<'a> {
    pub(crate) reader: &'a dyn Reader,
    pub(crate) storage: keys::StorageId,
    pub(crate) routing: &'a Routing,
    /// The vnodes of the transaction in this group.
    pub(crate) vnodes: &'a VnodeSet,
    /// The vnodes that may hold anything.
    pub(crate) occupied: &'a VnodeSet,
    /// Replaced records are gone up to here.
    pub(crate) compacted: u64,
    /// Records used last, as they are in `reader`; `None` where nobody keeps them.
    pub(crate) cache: Option<&'a RecordCache>,
    /// The same as readers have them, for who reads the engine itself and no snapshot of it.
    pub(crate) records: Option<&'a KnownRecords>,
    /// Whether somebody waits for the answers: what is read for them alone needn't be read otherwise.
    pub(crate) is_asked: bool,
    /// The leases as they are; `None` where the past is read: what was done to them then was possible.
    pub(crate) leases: Option<&'a LeaseTable>,
}

impl LocalStore<'_> {
    fn find(&self, vnode: Vnode, key: &[u8], when: ReadAt) -> Result<Option<Stored>, Error> {
        let known = match when {
            ReadAt::Now => self.cache.and_then(|cache| cache.peek(key)),
            ReadAt::Revision(_) => None,
        };
        match known.map(|known| known.as_ref().map(|known| known.stored.as_ref())) {
            Some(None) => return Ok(None),
            Some(Some(Some(stored))) => return Stored::decode(vnode, stored.clone()).map(Some),
            // The cache omits the bytes of a large inline record.
            Some(Some(None)) | None => {}
        }
        let read = || versions::find(self.reader, self.storage, vnode, key, when);
        match self.records.filter(|_| when == ReadAt::Now) {
            Some(records) => records.get(self.storage, key, read),
            None => read(),
        }
    }

    fn load(&self, key: &[u8], stored: Stored, needs: Needs) -> Result<Record, Error> {
        match needs {
            Needs::Head => Ok(stored.record),
            Needs::Value => stored.load(self.reader, self.storage, key),
        }
    }
}

/// Where the records of a range come from, in the order of keys.
enum Source<'a> {
    Known(btree_map::IntoIter<Bytes, Record>),
    Engine(Box<RangeScan<'a>>),
}

impl Source<'_> {
    fn next(&mut self) -> Result<Option<(Bytes, Stored)>, Error> {
        match self {
            Source::Known(known) => Ok(known.next().map(|(key, record)| (key, record.into()))),
            Source::Engine(scan) => scan.next(),
        }
    }
}

/// The heads whose values have not been read.
pub(super) type Unread = BTreeMap<Bytes, Stored>;

/// The record without a separately stored value, which is noted as unread.
fn defer(unread: &mut Unread, key: &Bytes, stored: Stored) -> Record {
    if stored.is_separate() {
        unread.insert(key.clone(), stored.clone());
    }
    stored.record
}

/// The store as the transaction sees it.
pub(crate) struct View<'a> {
    pub(crate) store: LocalStore<'a>,
    pub(crate) when: ReadAt,
    /// The revision of what it writes.
    pub(crate) revision: u64,
    /// Its own writes: each key's record from then on.
    pub(crate) written: BTreeMap<Bytes, Option<Record>>,
    /// Its changes of leases.
    pub(crate) leases: LeaseChanges,
    /// Bytes of keys and values that it may still read.
    room: Cell<usize>,
}

impl<'a> View<'a> {
    pub(crate) fn new(store: LocalStore<'a>, when: ReadAt, revision: u64) -> View<'a> {
        View {
            store,
            when,
            revision,
            written: BTreeMap::new(),
            leases: LeaseChanges::default(),
            room: Cell::new(TXN_BYTES_MAX),
        }
    }

    /// The same with less room.
    #[must_use]
    pub(crate) fn within(self, bytes: usize) -> View<'a> {
        self.room.set(bytes);
        self
    }

    /// The same for what is decided: its limit was kept when it was prepared.
    pub(crate) fn decided(store: LocalStore<'a>, revision: u64) -> View<'a> {
        View {
            room: Cell::new(usize::MAX),
            ..View::new(store, ReadAt::Now, revision)
        }
    }

    /// Another one from here on, for a way that may not be taken; `None`: there is no room for that.
    pub(super) fn fork(&self) -> Option<View<'a>> {
        let room = self
            .room
            .get()
            .checked_sub(FORK_BYTES * self.written.len())?;
        Some(View {
            written: self.written.clone(),
            leases: self.leases.clone(),
            room: Cell::new(room),
            ..*self
        })
    }

    /// Reads in a fork count here too.
    pub(super) fn join(&self, fork: &View<'_>) {
        self.room.set(fork.room.get());
    }

    /// Reads something that doesn't count.
    pub(super) fn aside<T>(&self, read: impl FnOnce() -> T) -> T {
        let room = self.room.replace(TXN_BYTES_MAX);
        let read = read();
        self.room.set(room);
        read
    }

    /// Charges a record to the transaction's limit. The value counts even if it is not read: the limit is part of the replicated
    /// behaviour, so it must not depend on the layout.
    fn take(&self, key: &[u8], stored: &Stored) -> Result<(), Trouble> {
        let content_type = &stored.record.content_type;
        let bytes = RECORD_BYTES + key.len() + stored.value_bytes() + content_type.len();
        let rest = self.room.get().checked_sub(bytes);
        self.room.set(rest.unwrap_or(0));
        match rest {
            Some(_) => Ok(()),
            None => Err(Trouble::problem(ProblemKind::TooManyBytes)),
        }
    }

    /// The vnode of a key, if it is this group's part.
    pub(crate) fn mine(&self, key: &[u8]) -> Option<Vnode> {
        let vnode = self.store.routing.vnode(key);
        self.store.vnodes.contains(vnode).then_some(vnode)
    }

    /// The record of a key of this group, as the transaction sees it.
    pub(crate) fn get(&self, vnode: Vnode, key: &[u8]) -> Result<Option<Record>, Trouble> {
        self.get_needed(vnode, key, Needs::Value)
    }

    /// Like [`get`](Self::get), for an operation that may not need the value.
    pub(super) fn get_needed(
        &self,
        vnode: Vnode,
        key: &[u8],
        needs: Needs,
    ) -> Result<Option<Record>, Trouble> {
        let found = self.find(vnode, key, None)?;
        let found = found.map(|found| self.store.load(key, found, needs));
        Ok(found.transpose()?)
    }

    /// Finds and charges a record, as the transaction sees it or as it was.
    fn find(
        &self,
        vnode: Vnode,
        key: &[u8],
        was: Option<ReadAt>,
    ) -> Result<Option<Stored>, Trouble> {
        let found = match (was, self.written.get(key)) {
            (None, Some(written)) => written.clone().map(Stored::from),
            (was, _) => self.store.find(vnode, key, was.unwrap_or(self.when))?,
        };
        if let Some(found) = &found {
            self.take(key, found)?;
        }
        Ok(found)
    }

    /// The record of a key, for nothing but the answer: nothing that is decided may depend on it, not even on its size.
    pub(super) fn get_to_tell(&self, key: &[u8]) -> Result<Option<Record>, Error> {
        let vnode = self.mine(key).filter(|_| self.store.is_asked);
        match (vnode, self.written.get(key)) {
            (None, _) => Ok(None),
            (_, Some(written)) => Ok(written.clone()),
            (Some(vnode), None) => {
                let found = self.store.find(vnode, key, self.when)?;
                let found = found.map(|found| self.store.load(key, found, Needs::Value));
                found.transpose()
            }
        }
    }

    /// As of when a read is that names a revision, or none.
    fn moment(&self, at: Option<i64>) -> Result<(Option<u64>, ReadAt), Trouble> {
        let at = match at.map(u64::try_from) {
            Some(Ok(at)) => Some(at),
            Some(Err(_)) if self.store.compacted > 0 => {
                return Err(Trouble::problem(ProblemKind::Compacted));
            }
            Some(Err(_)) | None => None,
        };
        match at {
            Some(at) if at < self.store.compacted => Err(Trouble::problem(ProblemKind::Compacted)),
            Some(at) if at >= self.revision => Err(Trouble::problem(ProblemKind::FutureRevision)),
            Some(at) => Ok((Some(at), ReadAt::Revision(at))),
            None => Ok((None, self.when)),
        }
    }

    /// The records of a span in this group, as the transaction sees them or as of a revision; no more than the
    /// first `enough`.
    pub(crate) fn collect(
        &self,
        span: &Span,
        at: Option<i64>,
        enough: Option<usize>,
        needs: Needs,
    ) -> Result<BTreeMap<Bytes, Record>, Trouble> {
        let (mut found, mut unread) = self.collect_heads(span, at, enough)?;
        if needs == Needs::Value {
            for (key, record) in &mut found {
                self.add_value(&mut unread, key, record)?;
            }
        }
        Ok(found)
    }

    /// Completes a record of [`collect_heads`](Self::collect_heads).
    pub(super) fn add_value(
        &self,
        unread: &mut Unread,
        key: &[u8],
        record: &mut Record,
    ) -> Result<(), Error> {
        if let Some(stored) = unread.remove(key) {
            *record = self.store.load(key, stored, Needs::Value)?;
        }
        Ok(())
    }

    /// Like [`collect`](Self::collect), but separately stored values are left empty.
    pub(super) fn collect_heads(
        &self,
        span: &Span,
        at: Option<i64>,
        enough: Option<usize>,
    ) -> Result<(BTreeMap<Bytes, Record>, Unread), Trouble> {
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
    ) -> Result<(BTreeMap<Bytes, Record>, Unread), Trouble> {
        let (mut found, mut unread) = (BTreeMap::new(), Unread::new());
        let named = VnodeSet::from_packed(&span.vnodes).unwrap_or_default();
        let vnodes = named
            .intersection(self.store.vnodes)
            .intersection(self.store.occupied);
        // What is written may remove as many of those that are found.
        let enough = enough.unwrap_or(usize::MAX);
        let wanted = enough.saturating_add(self.written.len());
        let directory = self.directory(span, at, &named);
        let known = directory.and_then(|(cache, name)| cache.directory(name));
        let is_known = known.is_some();
        let mut source = match known {
            Some(known) => Source::Known(known.into_iter()),
            None => {
                let range = self.range(span, &vnodes, when);
                Source::Engine(range.scan(wanted, &FirstKeys::new())?.into())
            }
        };
        let mut last = None;
        while let Some((key, stored)) = source.next()? {
            if found.len() >= TXN_KEYS_MAX {
                return Err(Trouble::problem(ProblemKind::TooManyKeys));
            }
            self.take(&key, &stored)?;
            let record = defer(&mut unread, &key, stored);
            let cut = found.len() + 1 == wanted;
            last = cut.then(|| key.clone());
            found.insert(key, record);
            if cut {
                break;
            }
        }
        let is_whole = last.is_none() && unread.is_empty();
        if let Some((cache, name)) = directory.filter(|_| !is_known && is_whole) {
            cache.keep_directory(name, &found);
        }
        if at.is_none() {
            self.overlay(span, &mut found)?;
            unread.retain(|key, _| !self.written.contains_key(key));
        }
        if let Some(last) = last {
            // Behind it there may be others before what is written.
            found.retain(|key, _| *key <= last);
        }
        while found.len() > enough {
            found.pop_last();
        }
        Ok((found, unread))
    }

    fn range<'r>(&'r self, span: &'r Span, vnodes: &'r VnodeSet, when: ReadAt) -> KeyRange<'r> {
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

    /// The directory that a span is, where the state machine itself reads all of it as it is.
    fn directory<'s>(
        &self,
        span: &'s Span,
        at: Option<u64>,
        named: &VnodeSet,
    ) -> Option<(&'a RecordCache, &'s Bytes)> {
        let is_now = at.is_none() && matches!(self.when, ReadAt::Now);
        // In one vnode, so all of its keys are here.
        let is_here = named.len() == 1 && named.is_subset(self.store.vnodes);
        let cache = self.store.cache.filter(|_| is_now && is_here)?;
        Some((cache, directories::directory(span)?))
    }

    /// The grant of the lease that a put attaches its key to.
    pub(super) fn may_attach(&self, put: &Put) -> Result<u64, Trouble> {
        match self.store.leases {
            Some(table) => self.leases.may_attach(table, put).map_err(Trouble::problem),
            None => Ok(put.lease_grant),
        }
    }

    /// When the lease of a session was granted, for which the connection with this number speaks.
    pub(super) fn session(&self, id: u64, attach: u64) -> Result<u64, ZnodeRefusal> {
        match self.store.leases {
            Some(table) if id != 0 => self.leases.session(table, id, attach),
            Some(_) | None => Ok(0),
        }
    }

    /// Executes a step of a lease; `None`: it is another group's.
    pub(super) fn lease(&mut self, step: &LeaseStep) -> Result<Option<LeaseStepped>, Trouble> {
        let mine = |vnode| self.store.vnodes.contains(vnode);
        if leases::is_at_home(step) && !mine(self.store.routing.ring.lease_vnode(step.id)) {
            return Ok(None);
        }
        let Some(table) = self.store.leases else {
            return Ok(Some(leases::answered_before(step, self.revision)));
        };
        let (store, written) = (&self.store, &self.written);
        let has_keys = || has_keys(store, written, step.id, table.keys(step.id));
        let stepped = self.leases.step(table, step, self.revision, has_keys)?;
        let (lease, open) = stepped.map_err(Trouble::problem)?;
        Ok(Some(LeaseStepped {
            grant: lease.grant,
            ttl_s: lease.ttl_s,
            open,
        }))
    }

    fn overlay(&self, span: &Span, found: &mut BTreeMap<Bytes, Record>) -> Result<(), Trouble> {
        for (key, record) in self.written.range(span.start.clone()..) {
            if !span.end.is_empty() && key >= &span.end {
                break;
            }
            match record {
                Some(record) => {
                    let stored = Stored::from(record.clone());
                    self.take(key, &stored)?;
                    found.insert(key.clone(), stored.record);
                }
                None => _ = found.remove(key),
            }
        }
        Ok(())
    }
}

/// Whether keys of this group are attached to a lease when what is written has taken the place of what was. `attached`: so
/// many were before.
fn has_keys(
    store: &LocalStore<'_>,
    written: &BTreeMap<Bytes, Option<Record>>,
    lease: u64,
    attached: u64,
) -> Result<bool, Error> {
    let names = |record: &Option<Record>| record.as_ref().is_some_and(|r| r.lease == lease);
    if written.values().any(names) {
        return Ok(true);
    }
    let mut left = 0;
    for key in written.keys() {
        if left == attached {
            break;
        }
        let before = store.find(store.routing.vnode(key), key, ReadAt::Now)?;
        left += u64::from(before.is_some_and(|before| before.record.lease == lease));
    }
    Ok(left < attached)
}
