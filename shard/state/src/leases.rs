//! The lease state of a group: leases homed here, and leases of other groups that local keys may be attached to
//! (shard/protocols/leases.md).
//!
//! ```text
//!  home     GRANT ─▶ alive ─▶ DROP                        all keys are local: one entry ends the lease
//!                      │ REGISTER ◀─────────┐
//!                      └─▶ BEGIN ─▶ … ─▶ END │             keys in other groups: first stop attaches,
//!  elsewhere                  OPEN ─▶ attach, … ─▶ CLOSE   then remove all keys in one transaction
//! ```
//!
//! An attached key stores both the lease id and the grant revision, because an id may be granted again. An attach
//! outside the home group names the exact OPEN record, so an attach that is delayed past CLOSE finds a different record
//! or none. The engine holds an index of attached keys, which is derived from the records.
//!
//! Only the state machine writes this state. The leader receives changes through [`LeaseTable::updates`].

use std::collections::{BTreeMap, HashMap};
use std::sync::MutexGuard;

use bytes::Bytes;
use caucus_api::limits::LEASE_TTL_S_MAX;
use caucus_api::shard::{Lease, LeaseStep, LeaseStepped, Put};
use caucus_api::{LeaseStepKind, ProblemKind, ZnodeRefusal};
use caucus_engine::{Direction, Error, Reader, Space, keys};
use caucus_raft::StateView;
use caucus_ring::{Vnode, lease_key};
use caucus_sync::Mutex;
use prost::Message;
use tokio::sync::Notify;

use super::record::corrupt;

/// The leases of one replica's state.
#[derive(Debug, Default)]
pub struct LeaseTable {
    table: Mutex<LeaseTableInner>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct LeaseTableInner {
    home: HashMap<u64, Lease>,
    /// The revision of the OPEN record of each lease that is open here.
    open: HashMap<u64, u64>,
    /// The number of local keys of each lease that has any. Counting them in the index would have to skip tombstones.
    keys: foldhash::HashMap<u64, u64>,
    /// Locally homed leases that were added, changed or removed; `None` while changes are not tracked.
    updates: Option<Vec<u64>>,
}

/// The lease changes that a transaction has made so far.
#[derive(Debug, Clone, Default)]
pub struct LeaseChanges {
    /// The new state of each changed lease; `None` if it was removed.
    pub(super) home: BTreeMap<u64, Option<Lease>>,
    pub(super) open: BTreeMap<u64, Option<u64>>,
    /// Whether a put that names an OPEN record may attach to an ending lease. A Commit needs this if the lease has moved
    /// here since the Prepare. The end of the lease waits for the transaction's lock, and then removes the key.
    pub(super) keeps_prepared_attaches: bool,
}

/// Copies the secret of a lease, which would pin a scan buffer or a log entry for the lifetime of the lease.
fn unpinned(mut lease: Lease) -> Lease {
    lease.secret = Bytes::copy_from_slice(&lease.secret);
    lease
}

impl LeaseTable {
    fn lock(&self) -> MutexGuard<'_, LeaseTableInner> {
        self.table.lock().expect("the mutex is not poisoned")
    }

    /// Loads the leases from the engine.
    pub(super) fn load(
        &self,
        view: &StateView,
        is_here: impl Fn(Vnode) -> bool,
    ) -> Result<(), Error> {
        let storage = view.storage();
        let mut read = LeaseTableInner::default();
        let mut scan = view.scan(&keys::kind_range(storage, keys::state_kind::LEASE))?;
        while let Some((key, stored)) = scan.next()? {
            let (vnode, id) =
                keys::parse_lease(storage, &key).ok_or_else(|| corrupt("the key of a lease"))?;
            let lease = Lease::decode(stored).map_err(|_| corrupt("a lease"))?;
            if is_here(Vnode(vnode)) {
                read.home.insert(id, unpinned(lease));
            }
        }
        let mut scan = view.scan(&keys::kind_range(storage, keys::state_kind::OPEN))?;
        while let Some((key, stored)) = scan.next()? {
            let id = keys::parse_open_lease(storage, &key)
                .ok_or_else(|| corrupt("the key of an open lease"))?;
            let open = stored[..].try_into().map(u64::from_be_bytes);
            let open = open.map_err(|_| corrupt("an open lease"))?;
            read.open.insert(id, open);
        }
        let mut scan = view.scan(&keys::kind_range(storage, keys::state_kind::ATTACHED))?;
        while let Some((key, _)) = scan.next()? {
            let (id, _) = parse_attached(storage, &key)?;
            *read.keys.entry(id).or_default() += 1;
        }
        *self.lock() = read;
        Ok(())
    }

    /// Returns a lease that is homed in this group.
    pub fn get(&self, id: u64) -> Option<Lease> {
        self.lock().home.get(&id).cloned()
    }

    /// Returns all leases that are homed in this group.
    pub fn all(&self) -> Vec<(u64, Lease)> {
        let table = self.lock();
        let all = table.home.iter();
        all.map(|(id, lease)| (*id, lease.clone())).collect()
    }

    /// Returns the IDs of the leases to which keys of this group are attached.
    pub fn with_keys(&self) -> Vec<u64> {
        let mut ids: Vec<u64> = self.lock().keys.keys().copied().collect();
        ids.sort_unstable();
        ids
    }

    /// Returns the IDs of the leases that are open in this group.
    pub fn all_opened(&self) -> Vec<u64> {
        self.lock().open.keys().copied().collect()
    }

    /// Wakes the leader's expiry task.
    pub(super) fn notify(&self) {
        self.changed.notify_one();
    }

    fn opened(&self, id: u64) -> Option<u64> {
        self.lock().open.get(&id).copied()
    }

    /// Applies a transaction's change to a locally homed lease, and returns the previous state.
    pub(super) fn set(&self, id: u64, lease: Option<Lease>) -> Option<Lease> {
        let mut table = self.lock();
        if let Some(updates) = &mut table.updates {
            updates.push(id);
            self.changed.notify_one();
        }
        match lease {
            Some(lease) => table.home.insert(id, unpinned(lease)),
            None => table.home.remove(&id),
        }
    }

    /// Removes the leases whose home has left, which a restarted replica would not load.
    pub(super) fn evict(&self, has_left: impl Fn(u64) -> bool) {
        let mut ids: Vec<u64> = self.lock().home.keys().copied().collect();
        ids.retain(|id| has_left(*id));
        ids.sort_unstable();
        for id in ids {
            self.set(id, None);
        }
    }

    pub(super) fn set_open(&self, id: u64, open: Option<u64>) {
        let mut table = self.lock();
        match open {
            Some(open) => _ = table.open.insert(id, open),
            None => _ = table.open.remove(&id),
        }
    }

    /// Returns the number of keys in this group that are attached to a lease, including the copies of a move.
    pub(super) fn keys(&self, id: u64) -> u64 {
        self.lock().keys.get(&id).copied().unwrap_or(0)
    }

    /// Records that a key moved from one lease to another; 0 means no lease.
    pub(super) fn reattached(&self, old: u64, new: u64) {
        let keys = &mut self.lock().keys;
        match keys.get_mut(&old) {
            Some(1) => _ = keys.remove(&old),
            Some(count) => *count -= 1,
            None => {}
        }
        if new != 0 {
            *keys.entry(new).or_default() += 1;
        }
    }

    /// Starts tracking changes and returns the current leases.
    pub fn start_tracking(&self) -> Vec<(u64, Lease)> {
        self.lock().updates = Some(Vec::new());
        self.all()
    }

    /// Stops tracking changes.
    pub fn stop_tracking(&self) {
        self.lock().updates = None;
    }

    /// Returns the current state of the leases that changed since the last call, possibly with duplicates.
    pub fn updates(&self) -> Vec<(u64, Option<Lease>)> {
        let mut table = self.lock();
        let Some(updates) = table.updates.as_mut().map(std::mem::take) else {
            return Vec::new();
        };
        let now = |id: u64| (id, table.home.get(&id).cloned());
        updates.into_iter().map(now).collect()
    }

    /// Waits for a change.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }
}

impl LeaseChanges {
    fn lease(&self, table: &LeaseTable, id: u64) -> Option<Lease> {
        match self.home.get(&id) {
            Some(changed) => changed.clone(),
            None => table.get(id),
        }
    }

    fn opened(&self, table: &LeaseTable, id: u64) -> Option<u64> {
        match self.open.get(&id) {
            Some(changed) => *changed,
            None => table.opened(id),
        }
    }

    /// Checks that a put may attach its key to its lease, and returns the lease's grant revision.
    pub(super) fn may_attach(&self, table: &LeaseTable, put: &Put) -> Result<u64, ProblemKind> {
        if put.lease == 0 {
            return Ok(0);
        }
        let checked = |grant: u64| match put.checked_grant == 0 || put.checked_grant == grant {
            true => Ok(grant),
            false => Err(ProblemKind::LeaseNotFound),
        };
        if let Some(lease) = self.lease(table, put.lease) {
            let is_prepared = self.keeps_prepared_attaches && put.lease_open != 0;
            return match lease.ends && !is_prepared {
                true => Err(ProblemKind::LeaseNotFound),
                false => checked(lease.grant),
            };
        }
        match put.lease_open {
            0 => Err(ProblemKind::LeaseNotFound),
            open if self.opened(table, put.lease) == Some(open) => checked(put.lease_grant),
            _ => Err(ProblemKind::LeaseNotOpen),
        }
    }

    /// Returns the grant revision of a lease if it is alive and was last attached at revision `attach`.
    pub(super) fn session(
        &self,
        table: &LeaseTable,
        id: u64,
        attach: u64,
    ) -> Result<u64, ZnodeRefusal> {
        match self.lease(table, id).filter(|lease| !lease.ends) {
            None => Err(ZnodeRefusal::Expired),
            Some(lease) if lease.attach != attach => Err(ZnodeRefusal::Moved),
            Some(lease) => Ok(lease.grant),
        }
    }

    /// Executes a lease step. Returns the resulting lease and the revision of its OPEN record. `has_keys` reports
    /// whether local keys are attached after the transaction's changes so far.
    pub(super) fn step(
        &mut self,
        table: &LeaseTable,
        step: &LeaseStep,
        revision: u64,
        has_keys: impl Fn() -> Result<bool, Error>,
    ) -> Result<Result<(Lease, u64), ProblemKind>, Error> {
        match step.kind() {
            LeaseStepKind::Grant => return Ok(self.grant(table, step, revision)),
            LeaseStepKind::Open => {
                let open = self.opened(table, step.id).unwrap_or(revision);
                self.open.insert(step.id, Some(open));
                return Ok(Ok((Lease::default(), open)));
            }
            LeaseStepKind::Close => {
                self.open.insert(step.id, None);
                return Ok(Ok((Lease::default(), 0)));
            }
            LeaseStepKind::Register
            | LeaseStepKind::Checkpoint
            | LeaseStepKind::Renew
            | LeaseStepKind::Attach
            | LeaseStepKind::Begin
            | LeaseStepKind::Drop
            | LeaseStepKind::End
            | LeaseStepKind::None => {}
        }
        let found = self.lease(table, step.id);
        let named = found.filter(|lease| step.grant == 0 || lease.grant == step.grant);
        let Some(mut lease) = named else {
            return Ok(Err(ProblemKind::LeaseNotFound));
        };
        let refused = refusal(step, &lease, has_keys)?;
        if let Some(refused) = refused {
            return Ok(Err(refused));
        }
        match step.kind() {
            LeaseStepKind::Register if !lease.groups.contains(&step.group) => {
                lease.groups.push(step.group)
            }
            LeaseStepKind::Checkpoint => lease.rest_ms = step.rest_ms,
            LeaseStepKind::Renew => lease.rest_ms = 0,
            LeaseStepKind::Attach => lease.attach = revision,
            LeaseStepKind::Begin => lease.ends = true,
            LeaseStepKind::Register
            | LeaseStepKind::Drop
            | LeaseStepKind::End
            | LeaseStepKind::Grant
            | LeaseStepKind::Open
            | LeaseStepKind::Close
            | LeaseStepKind::None => {}
        }
        let gone = matches!(step.kind(), LeaseStepKind::Drop | LeaseStepKind::End);
        self.home.insert(step.id, (!gone).then(|| lease.clone()));
        Ok(Ok((lease, 0)))
    }

    fn grant(
        &mut self,
        table: &LeaseTable,
        step: &LeaseStep,
        revision: u64,
    ) -> Result<(Lease, u64), ProblemKind> {
        if self.lease(table, step.id).is_some() {
            return Err(ProblemKind::LeaseExists);
        }
        let lease = Lease {
            grant: revision,
            ttl_s: step.ttl_s,
            attach: match step.secret.is_empty() {
                true => 0,
                false => revision,
            },
            // Copy, because the slice would pin a much larger buffer.
            secret: Bytes::copy_from_slice(&step.secret),
            owner: step.owner.clone(),
            ..Lease::default()
        };
        self.home.insert(step.id, Some(lease.clone()));
        Ok((lease, 0))
    }
}

/// Returns the reason why a step cannot be applied to a lease, if any.
fn refusal(
    step: &LeaseStep,
    lease: &Lease,
    has_keys: impl Fn() -> Result<bool, Error>,
) -> Result<Option<ProblemKind>, Error> {
    Ok(match step.kind() {
        LeaseStepKind::Register
        | LeaseStepKind::Checkpoint
        | LeaseStepKind::Renew
        | LeaseStepKind::Attach
            if lease.ends =>
        {
            Some(ProblemKind::LeaseNotFound)
        }
        // A caller without the secret must not learn that the lease exists.
        LeaseStepKind::Attach if lease.secret.is_empty() || lease.secret != step.secret => {
            Some(ProblemKind::LeaseNotFound)
        }
        LeaseStepKind::Drop if lease.ends || !lease.groups.is_empty() => {
            Some(ProblemKind::LeaseHasKeys)
        }
        LeaseStepKind::End if !lease.ends => Some(ProblemKind::LeaseHasKeys),
        LeaseStepKind::Drop | LeaseStepKind::End if has_keys()? => Some(ProblemKind::LeaseHasKeys),
        _ => None,
    })
}

/// Whether a put assumes that the receiving group is its lease's home. A put whose lease is known not to exist carries
/// a grant without an OPEN record.
pub(crate) fn is_at_home_here(put: &Put) -> bool {
    put.lease != 0 && (put.lease_open, put.lease_grant) == (0, 0)
}

/// Whether a step runs in the lease's home group. Other steps run in the group that they are sent to.
pub(crate) fn is_at_home(step: &LeaseStep) -> bool {
    !matches!(step.kind(), LeaseStepKind::Open | LeaseStepKind::Close)
}

/// Reconstructs as much of a step's response as follows from the step and its revision.
pub(crate) fn answered_before(step: &LeaseStep, revision: u64) -> LeaseStepped {
    match step.kind() {
        LeaseStepKind::Grant => LeaseStepped {
            grant: revision,
            ttl_s: step.ttl_s,
            open: 0,
        },
        _ => LeaseStepped::default(),
    }
}

/// Whether applying a step enables or disables attaching keys.
pub(crate) fn ends_attaching(step: &LeaseStep) -> bool {
    use LeaseStepKind::{Begin, Close, Drop, End, Grant};
    matches!(step.kind(), Grant | Begin | Close | Drop | End)
}

/// Whether a step may enter a log.
pub(crate) fn is_valid(step: &LeaseStep) -> bool {
    let has_time = match step.kind() {
        LeaseStepKind::Grant => (1..=LEASE_TTL_S_MAX).contains(&step.ttl_s),
        LeaseStepKind::None => false,
        _ => true,
    };
    step.id != 0 && has_time
}

/// Returns the lock key of a lease for cross-group transactions. Attaching a key takes the lock shared; a step that
/// enables or disables attaching takes it exclusively.
pub fn lock_key(id: u64) -> Bytes {
    Bytes::copy_from_slice(&lease_key(id))
}

/// Parses the lease id and key of an index record.
pub(super) fn parse_attached(storage: keys::StorageId, key: &[u8]) -> Result<(u64, &[u8]), Error> {
    keys::parse_attached(storage, key).ok_or_else(|| corrupt("the key of an attachment"))
}

/// Returns the keys in a group that are attached to a lease, starting at `start`, and whether there are more.
pub fn attached(
    reader: &dyn Reader,
    storage: keys::StorageId,
    id: u64,
    start: &[u8],
    limit: usize,
) -> Result<(Vec<Bytes>, bool), Error> {
    let copy = |key: &[u8]| Ok(Some(Bytes::copy_from_slice(key)));
    select_attached(reader, storage, (id, start), limit, copy)
}

/// Like [`attached`], but omits the keys that `select` maps to `None`. The index includes the copies of a move, which a
/// caller must omit before they count toward `limit` (shard/protocols/leases.md).
pub fn select_attached<T>(
    reader: &dyn Reader,
    storage: keys::StorageId,
    (id, start): (u64, &[u8]),
    limit: usize,
    select: impl Fn(&[u8]) -> Result<Option<T>, Error>,
) -> Result<(Vec<T>, bool), Error> {
    let range = keys::attached_from(storage, id, start);
    let mut scan = reader.scan(Space::State, &range.start, &range.end, Direction::Forward)?;
    let mut found = Vec::new();
    while let Some((key, _)) = scan.next()? {
        let (_, key) = parse_attached(storage, &key)?;
        let Some(selected) = select(key)? else {
            continue;
        };
        if found.len() >= limit {
            return Ok((found, true));
        }
        found.push(selected);
    }
    Ok((found, false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_does_not_pin_its_buffer() {
        let (buffer, table) = (Bytes::from(vec![7; 100]), LeaseTable::default());
        let lease = Lease {
            secret: buffer.slice(..16),
            ..Lease::default()
        };
        table.set(1, Some(lease));
        assert!(buffer.is_unique());
        assert_eq!(table.get(1).unwrap().secret, buffer.slice(..16));
    }

    #[test]
    fn a_key_is_attached_only_to_the_checked_grant() {
        let table = LeaseTable::default();
        table.set(
            1,
            Some(Lease {
                grant: 5,
                ..Lease::default()
            }),
        );
        table.set_open(2, Some(9));
        for (lease, lease_grant, lease_open) in [(1, 0, 0), (2, 5, 9)] {
            let attached = [0, 5, 4].map(|checked_grant| {
                let put = Put {
                    lease,
                    lease_grant,
                    lease_open,
                    checked_grant,
                    ..Put::default()
                };
                LeaseChanges::default().may_attach(&table, &put)
            });
            assert_eq!(attached, [Ok(5), Ok(5), Err(ProblemKind::LeaseNotFound)]);
        }
    }
}
