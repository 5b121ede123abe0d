//! The layout of every key on disk. The encoding is permanent: golden tests pin it, and a retired number stays
//! reserved.
//!
//! ```text
//! every key    storage id u32 | kind u8 | rest                          integers are big endian
//!
//! Space::State, storage id > 0
//!   1 META     record u8                                     applied index, membership, ...
//!   2 CURRENT  vnode u16 | key                               current value of a key
//!   3 HISTORY  vnode u16 | escaped key | until u64           old values, by superseding revision
//!   4 DEDUP    log index u64                                 outcomes by request id
//!   5 LEASE    vnode u16 | lease u64                         leases whose home is this group
//!   6 TXN      attempt u64                                   prepared transactions
//!   7 VNODE    vnode u16                                     one record per vnode
//!   8 SESSION  session u64                                   progress of a client session
//!   9 JOURNAL  log index u64                                 changes of vnode records
//!  10 IDEMPOTENT  time u64 | session u64 | sequence u64      requests with an idempotency key
//!  11 CHANGES  revision u64                                  keys changed from that revision
//!  12 ATTACHED lease u64 | key                               keys attached to a lease
//!  13 OPEN     lease u64                                     remote leases open for attachment
//!  14 VALUE    vnode u16 | escaped key | mod revision u64    large values, stored separately
//!  15 IDEMPOTENCY_INDEX  session u64 | sequence u64          time of an IDEMPOTENT record
//! Space::Log, storage id > 0
//!   1 LOG_META record u8                                     vote, purged, ...
//!   2 ENTRY    index u64                                     one log entry
//! Space::State, storage id 0: the node itself
//!   1 NODE     record u8                                     identity, ...
//!   2 POINTER  group u64 | replica u64                       storage id of a replica
//!   3 WIPED    group u64 | replica u64                       tombstone of a removed replica
//! ```
//!
//! A storage id is local to the node and never reused. Installing, wiping or swapping a replica therefore writes one
//! pointer, and the old id's range is deleted later. [`STORAGE_ID_MAX`] bounds the id so that every range has an end.
//!
//! A user key may contain any byte. In CURRENT it is the last component and is stored raw. In HISTORY a revision
//! follows, so the key is escaped ([`escape`]); otherwise key `a` at one revision could sort between two revisions of
//! `a\0`.

use bytes::Bytes;
use std::ops::Range;

/// The node-local id of a replica's storage.
pub type StorageId = u32;

/// The storage id of the node's own records.
pub const NODE_STORAGE: StorageId = 0;
/// The largest storage id that is allocated.
pub const STORAGE_ID_MAX: StorageId = u32::MAX - 1;

/// The kind bytes of keys in [`Space::State`](crate::Space::State).
pub mod state_kind {
    /// Replica metadata.
    pub const META: u8 = 1;
    /// Current values.
    pub const CURRENT: u8 = 2;
    /// Old values, by the revision that replaced them.
    pub const HISTORY: u8 = 3;
    /// Deduplication records: outcomes by request id.
    pub const DEDUP: u8 = 4;
    /// Leases.
    pub const LEASE: u8 = 5;
    /// Prepared transactions.
    pub const TXN: u8 = 6;
    /// Records of vnodes.
    pub const VNODE: u8 = 7;
    /// The progress of client sessions.
    pub const SESSION: u8 = 8;
    /// Changes to vnode records since the records were last written.
    pub const JOURNAL: u8 = 9;
    /// Requests with an idempotency key, and their outcomes.
    pub const IDEMPOTENT: u8 = 10;
    /// The keys that changed, by revision.
    pub const CHANGES: u8 = 11;
    /// The keys that are attached to a lease.
    pub const ATTACHED: u8 = 12;
    /// Leases of other groups that keys may be attached to.
    pub const OPEN: u8 = 13;
    /// Large values, by the revision that wrote them.
    pub const VALUE: u8 = 14;
    /// The timestamps of idempotency records, by request id.
    pub const IDEMPOTENCY_INDEX: u8 = 15;
}

/// The kind bytes of keys in [`Space::Log`](crate::Space::Log).
pub mod log_kind {
    /// Log metadata, such as the vote and the last purged entry.
    pub const META: u8 = 1;
    /// Log entries.
    pub const ENTRY: u8 = 2;
}

/// Kinds under [`NODE_STORAGE`] in [`Space::State`](crate::Space::State).
pub mod node_kind {
    /// Records of the node.
    pub const NODE: u8 = 1;
    /// The pointer to a replica's storage.
    pub const POINTER: u8 = 2;
    /// The tombstone of a replica that was removed from this node.
    pub const WIPED: u8 = 3;
}

/// Inlining turns the copy of each fixed-size part into a store.
#[inline(always)]
fn key(storage: StorageId, kind: u8, parts: &[&[u8]]) -> Bytes {
    let len = parts.iter().map(|part| part.len()).sum::<usize>();
    let mut key = Vec::with_capacity(5 + len);
    key.extend_from_slice(&storage.to_be_bytes());
    key.push(kind);
    for part in parts {
        key.extend_from_slice(part);
    }
    key.into()
}

/// The node records of all crates, in one enum so that the compiler rejects a duplicate number.
#[derive(Debug, Clone, Copy)]
pub enum NodeRecordId {
    /// The next storage id.
    NextStorage = 1,
    /// The addresses of the last map.
    KnownNodes = 2,
    /// The protected replicas, and the copies that are set aside.
    Retention = 3,
    /// The generation and the lost nodes.
    Fence = 50,
    /// The last map.
    Map = 70,
    /// The resolved revisions of the replicas.
    Resolved = 71,
    /// The results of consistency checks.
    Checks = 72,
    /// The last completed erasure of secrets.
    Erased = 73,
    /// The first record of the accounts, which also use the higher numbers.
    Accounts = 128,
}

/// Returns the key of a node record. `record` comes from [`NodeRecordId`].
pub fn node(record: u8) -> Bytes {
    key(NODE_STORAGE, node_kind::NODE, &[&[record]])
}

/// Returns the key of the pointer from a replica to its storage id.
pub fn pointer(group: u64, replica: u64) -> Bytes {
    let (group, replica) = (group.to_be_bytes(), replica.to_be_bytes());
    key(NODE_STORAGE, node_kind::POINTER, &[&group, &replica])
}

/// Returns the key of a removed replica's tombstone.
pub fn wiped(group: u64, replica: u64) -> Bytes {
    let (group, replica) = (group.to_be_bytes(), replica.to_be_bytes());
    key(NODE_STORAGE, node_kind::WIPED, &[&group, &replica])
}

/// Parses a [`pointer()`] key into group and replica. Returns `None` for any other key.
pub fn parse_pointer(key: &[u8]) -> Option<(u64, u64)> {
    let rest = rest(key, NODE_STORAGE, node_kind::POINTER)?;
    let (group, replica) = rest.split_first_chunk::<8>()?;
    let replica: &[u8; 8] = replica.try_into().ok()?;
    Some((u64::from_be_bytes(*group), u64::from_be_bytes(*replica)))
}

/// Returns the key of a log metadata record, such as the vote. `record` selects the record.
pub fn log_meta(storage: StorageId, record: u8) -> Bytes {
    key(storage, log_kind::META, &[&[record]])
}

/// Returns the key of a log entry.
pub fn entry(storage: StorageId, index: u64) -> Bytes {
    key(storage, log_kind::ENTRY, &[&index.to_be_bytes()])
}

/// Returns the key range of the entries with an index in `range`.
pub fn entry_range(storage: StorageId, range: Range<u64>) -> Range<Bytes> {
    entry(storage, range.start)..entry(storage, range.end)
}

/// Returns the key range of the entries starting at `index`.
pub fn entries_from(storage: StorageId, index: u64) -> Range<Bytes> {
    entry(storage, index)..kind_range(storage, log_kind::ENTRY).end
}

/// Parses an [`entry`] key of this storage into its index. Returns `None` for any other key.
pub fn parse_entry(storage: StorageId, key: &[u8]) -> Option<u64> {
    let index = rest(key, storage, log_kind::ENTRY)?;
    Some(u64::from_be_bytes(index.try_into().ok()?))
}

/// Returns the key of a state metadata record, such as the applied index. `record` selects the record.
pub fn meta(storage: StorageId, record: u8) -> Bytes {
    key(storage, state_kind::META, &[&[record]])
}

/// Returns the key of a user key's current value.
pub fn current(storage: StorageId, vnode: u16, user_key: &[u8]) -> Bytes {
    let vnode = vnode.to_be_bytes();
    key(storage, state_kind::CURRENT, &[&vnode, user_key])
}

/// Parses a [`current`] key into vnode and user key. Returns `None` for any other key.
pub fn parse_current(storage: StorageId, key: &[u8]) -> Option<(u16, &[u8])> {
    let (vnode, user_key) = rest(key, storage, state_kind::CURRENT)?.split_first_chunk::<2>()?;
    Some((u16::from_be_bytes(*vnode), user_key))
}

/// Returns the key of the vnode record changes made by the apply round that ended at `index`.
pub fn journal(storage: StorageId, index: u64) -> Bytes {
    key(storage, state_kind::JOURNAL, &[&index.to_be_bytes()])
}

/// Returns the key of a lease whose home is a vnode of this group.
pub fn lease(storage: StorageId, vnode: u16, lease: u64) -> Bytes {
    let (vnode, lease) = (vnode.to_be_bytes(), lease.to_be_bytes());
    key(storage, state_kind::LEASE, &[&vnode, &lease])
}

/// Parses a [`lease`] key into vnode and lease id. Returns `None` for any other key.
pub fn parse_lease(storage: StorageId, key: &[u8]) -> Option<(u16, u64)> {
    let rest = rest(key, storage, state_kind::LEASE)?;
    let (vnode, lease) = rest.split_first_chunk::<2>()?;
    let lease: &[u8; 8] = lease.try_into().ok()?;
    Some((u16::from_be_bytes(*vnode), u64::from_be_bytes(*lease)))
}

/// Returns the key that records the attachment of a user key to a lease.
pub fn attached(storage: StorageId, lease: u64, user_key: &[u8]) -> Bytes {
    key(
        storage,
        state_kind::ATTACHED,
        &[&lease.to_be_bytes(), user_key],
    )
}

/// Returns the range of a lease's [`attached`] keys, starting at `user_key`.
pub fn attached_from(storage: StorageId, lease: u64, user_key: &[u8]) -> Range<Bytes> {
    let end = match lease.checked_add(1) {
        Some(next) => attached(storage, next, b""),
        None => kind_range(storage, state_kind::ATTACHED).end,
    };
    attached(storage, lease, user_key)..end
}

/// Parses an [`attached`] key into lease id and user key. Returns `None` for any other key.
pub fn parse_attached(storage: StorageId, key: &[u8]) -> Option<(u64, &[u8])> {
    let (lease, user_key) = rest(key, storage, state_kind::ATTACHED)?.split_first_chunk::<8>()?;
    Some((u64::from_be_bytes(*lease), user_key))
}

/// Returns the key of another group's lease that is open for attachment in this group.
pub fn open_lease(storage: StorageId, lease: u64) -> Bytes {
    key(storage, state_kind::OPEN, &[&lease.to_be_bytes()])
}

/// Parses an [`open_lease`] key into its lease id. Returns `None` for any other key.
pub fn parse_open_lease(storage: StorageId, key: &[u8]) -> Option<u64> {
    let lease = rest(key, storage, state_kind::OPEN)?;
    Some(u64::from_be_bytes(lease.try_into().ok()?))
}

/// Returns the key of a client session's progress.
pub fn session(storage: StorageId, session: u64) -> Bytes {
    key(storage, state_kind::SESSION, &[&session.to_be_bytes()])
}

/// Returns the key of the value that was replaced at `revision`. Sorts by vnode, key and revision.
pub fn history(storage: StorageId, vnode: u16, user_key: &[u8], revision: u64) -> Bytes {
    versioned(storage, state_kind::HISTORY, vnode, user_key, revision)
}

/// Returns the key of the large value that was written at `revision`. Sorts by vnode, key and revision.
pub fn value(storage: StorageId, vnode: u16, user_key: &[u8], revision: u64) -> Bytes {
    versioned(storage, state_kind::VALUE, vnode, user_key, revision)
}

fn versioned(storage: StorageId, kind: u8, vnode: u16, user_key: &[u8], revision: u64) -> Bytes {
    let (vnode, revision) = (vnode.to_be_bytes(), revision.to_be_bytes());
    let key = |parts: &[&[u8]]| key(storage, kind, parts);
    match user_key.contains(&0) {
        true => key(&[&vnode, &escape(user_key), &revision]),
        // The key needs no escaping, only the terminator.
        false => key(&[&vnode, user_key, &[0, 1], &revision]),
    }
}

/// Parses a [`history`] key into vnode, user key and revision. Returns `None` for any other key.
pub fn parse_history(storage: StorageId, key: &[u8]) -> Option<(u16, Vec<u8>, u64)> {
    let (vnode, rest) = rest(key, storage, state_kind::HISTORY)?.split_first_chunk::<2>()?;
    let (user_key, rest) = unescape(rest)?;
    let revision: &[u8; 8] = rest.try_into().ok()?;
    Some((
        u16::from_be_bytes(*vnode),
        user_key,
        u64::from_be_bytes(*revision),
    ))
}

/// Returns the key of a request with an idempotency key. Sorts by execution time.
pub fn idempotent(storage: StorageId, time: u64, session: u64, sequence: u64) -> Bytes {
    let (time, session, sequence) = (
        time.to_be_bytes(),
        session.to_be_bytes(),
        sequence.to_be_bytes(),
    );
    key(
        storage,
        state_kind::IDEMPOTENT,
        &[&time, &session, &sequence],
    )
}

/// Returns the key under which the time of an [`idempotent`] key is stored.
pub fn idempotency_index(storage: StorageId, session: u64, sequence: u64) -> Bytes {
    let (session, sequence) = (session.to_be_bytes(), sequence.to_be_bytes());
    key(
        storage,
        state_kind::IDEMPOTENCY_INDEX,
        &[&session, &sequence],
    )
}

/// Returns the key of the list of user keys that one log entry changed. `revision` is the entry's first revision.
pub fn changes(storage: StorageId, revision: u64) -> Bytes {
    key(storage, state_kind::CHANGES, &[&revision.to_be_bytes()])
}

/// Parses a [`changes`] key into its revision. Returns `None` for any other key.
pub fn parse_changes(storage: StorageId, key: &[u8]) -> Option<u64> {
    let revision = rest(key, storage, state_kind::CHANGES)?;
    Some(u64::from_be_bytes(revision.try_into().ok()?))
}

/// Parses an [`idempotent`] key into time, session and sequence. Returns `None` for any other key.
pub fn parse_idempotent(storage: StorageId, key: &[u8]) -> Option<(u64, u64, u64)> {
    let (time, rest) = rest(key, storage, state_kind::IDEMPOTENT)?.split_first_chunk()?;
    let (session, sequence) = rest.split_first_chunk()?;
    Some((
        u64::from_be_bytes(*time),
        u64::from_be_bytes(*session),
        u64::from_be_bytes(sequence.try_into().ok()?),
    ))
}

/// Returns the history range of one user key, oldest revision first.
pub fn history_range(storage: StorageId, vnode: u16, user_key: &[u8]) -> Range<Bytes> {
    let (vnode, escaped) = (vnode.to_be_bytes(), escape(user_key));
    between_prefix(key(storage, state_kind::HISTORY, &[&vnode, &escaped]))
}

/// Returns the current records of the user keys in `[start, end)`. An empty `end` means unbounded.
pub fn current_between(storage: StorageId, vnode: u16, start: &[u8], end: &[u8]) -> Range<Bytes> {
    let end = match end.is_empty() {
        true => vnode_range(storage, state_kind::CURRENT, vnode).end,
        false => current(storage, vnode, end),
    };
    current(storage, vnode, start)..end
}

/// Like [`current_between`], for the history.
pub fn history_between(storage: StorageId, vnode: u16, start: &[u8], end: &[u8]) -> Range<Bytes> {
    let end = match end.is_empty() {
        true => vnode_range(storage, state_kind::HISTORY, vnode).end,
        false => history_range(storage, vnode, end).start,
    };
    history_range(storage, vnode, start).start..end
}

/// Returns the history range of all user keys with a prefix.
pub fn history_under(storage: StorageId, vnode: u16, prefix: &[u8]) -> Range<Bytes> {
    let (vnode, escaped) = (vnode.to_be_bytes(), escape(prefix));
    // Strip the terminator.
    let open = &escaped[..escaped.len() - 2];
    between_prefix(key(storage, state_kind::HISTORY, &[&vnode, open]))
}

/// Returns the key of the deduplication record written by the entry at `index`.
pub fn dedup(storage: StorageId, index: u64) -> Bytes {
    key(storage, state_kind::DEDUP, &[&index.to_be_bytes()])
}

/// Returns the key of a cross-group transaction, by its attempt id.
pub fn attempt(storage: StorageId, attempt: u64) -> Bytes {
    key(storage, state_kind::TXN, &[&attempt.to_be_bytes()])
}

/// Returns the key of a vnode record.
pub fn vnode(storage: StorageId, vnode: u16) -> Bytes {
    key(storage, state_kind::VNODE, &[&vnode.to_be_bytes()])
}

/// Returns the range of all keys of a storage id, in either space.
pub fn prefix_range(storage: StorageId) -> Range<Bytes> {
    between_prefix(Bytes::copy_from_slice(&storage.to_be_bytes()))
}

/// Returns the range of all keys of one kind under a storage id.
pub fn kind_range(storage: StorageId, kind: u8) -> Range<Bytes> {
    between_prefix(key(storage, kind, &[]))
}

/// Returns the range of one vnode's keys, for the kinds that start with the vnode: CURRENT, HISTORY, VALUE and VNODE.
pub fn vnode_range(storage: StorageId, kind: u8, vnode: u16) -> Range<Bytes> {
    between_prefix(key(storage, kind, &[&vnode.to_be_bytes()]))
}

/// Returns the smallest key above all keys that begin with `prefix`. Returns an empty (unbounded) end if `prefix` is
/// empty or all `0xFF`.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let kept = prefix.iter().rposition(|byte| *byte != 0xFF);
    kept.map_or(Bytes::new(), |last| {
        let mut end = prefix[..=last].to_vec();
        end[last] += 1;
        end.into()
    })
}

fn between_prefix(prefix: Bytes) -> Range<Bytes> {
    let end = prefix_end(&prefix);
    prefix..end
}

/// Strips the storage id and kind from a key, if they match.
fn rest(key: &[u8], storage: StorageId, kind: u8) -> Option<&[u8]> {
    key.strip_prefix(&storage.to_be_bytes()[..])?
        .strip_prefix(&[kind])
}

/// Escapes bytes so that a suffix can follow without changing the sort order: `00` becomes `00 FF`, and the terminator
/// is `00 01`. A key sorts before its extensions, because the terminator is below every other sequence.
pub fn escape(bytes: &[u8]) -> Vec<u8> {
    let mut escaped = Vec::with_capacity(bytes.len() + 2);
    for byte in bytes {
        escaped.push(*byte);
        if *byte == 0 {
            escaped.push(0xFF);
        }
    }
    escaped.extend_from_slice(&[0x00, 0x01]);
    escaped
}

/// Reverses [`escape`], returning the bytes and the remaining input. Returns `None` if the encoding is invalid.
pub fn unescape(escaped: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut bytes = Vec::with_capacity(escaped.len());
    let mut rest = escaped;
    loop {
        let (byte, after) = rest.split_first()?;
        rest = after;
        if *byte != 0 {
            bytes.push(*byte);
            continue;
        }
        let (mark, after) = rest.split_first()?;
        rest = after;
        match mark {
            0xFF => bytes.push(0),
            0x01 => return Some((bytes, rest)),
            _ => return None,
        }
    }
}

/// Returns the smallest key above `key`.
pub fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}
