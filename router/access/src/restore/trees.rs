//! Restores ZooKeeper znodes. Ordinary writes to them are forbidden, so the groups import their records unchanged.
//!
//! Sessions do not outlive their cluster, so ephemeral znodes are deleted after the import. A full restore and a ZooKeeper
//! import keep the zxids of znodes. The cluster's revision is above them, so later changes have higher zxids.

use bytes::Bytes;
use caucus_api::backup::{ANY_REVISION, Kind};
use caucus_api::limits::{TXN_OPERATIONS_MAX, ZNODE_BYTES_MAX};
use caucus_api::shard::{Item, Record, ZnodeStep, Znodes};
use caucus_api::txn::TxnBuilder;
use caucus_api::{TxnOp, ZnodeStepKind, znode};
use caucus_ring::Revision;
use caucus_router::{BatchOpResponse, Op};
use tokio::time::Instant;

use super::error::RestoreError;
use super::guard::{EntryGuard, conflict, raced};
use crate::Accessor;

/// The maximum bytes per import transaction, not counting its first record.
const IMPORT_BYTES_MAX: usize = 512 << 10;
/// The maximum number of znodes that are read concurrently.
const READS_MAX: usize = 32;

/// The znode records to restore.
pub(super) struct RestoredTrees {
    /// The steps, each with the root of its tree. Only imports have a guard.
    steps: Vec<(Bytes, ZnodeStep, Option<EntryGuard>)>,
    /// The granted revision up to which records keep their zxids; `None` gives all records new zxids.
    zxids_up_to: Option<Revision>,
}

fn highest_zxid(record: &Record) -> Revision {
    let mzxid = record.znode.as_ref().map(|znode| znode.data_revision);
    let pzxid = record.directory.as_ref().map(|own| own.child_revision);
    Revision(record.create_revision.max(mzxid.max(pzxid).unwrap_or(0)))
}

impl RestoredTrees {
    pub(super) fn new(zxids_up_to: Option<Revision>) -> RestoredTrees {
        RestoredTrees {
            steps: Vec::new(),
            zxids_up_to,
        }
    }

    /// Takes an entry that belongs to a znode tree, and returns any other entry.
    pub(super) fn take(
        &mut self,
        kind: Option<Kind>,
        mut guard: EntryGuard,
        applied: &mut Vec<EntryGuard>,
    ) -> Option<Kind> {
        let (key, record) = match &kind {
            Some(Kind::Key(item)) => (&item.key, item.record.as_ref()),
            Some(Kind::Deleted(deleted)) => (&deleted.key, None),
            _ => return kind,
        };
        let root = znode::root_of(key).filter(|_| record.is_none_or(znode::is_part));
        let Some(root) = root.map(Bytes::copy_from_slice) else {
            return kind;
        };
        // The journal serves only the watches of the source cluster.
        if znode::is_journal(key) {
            applied.push(guard.at(0));
            return None;
        }
        // The deletion of an ephemeral znode changes the child metadata of its parent.
        if key.ends_with(b"/") {
            guard.revision = ANY_REVISION;
        }
        let import = ZnodeStep {
            kind: ZnodeStepKind::Import as i32,
            path: key.slice(root.len()..),
            record: record.cloned(),
            keeps_zxids: (record.zip(self.zxids_up_to))
                .is_some_and(|(record, up_to)| highest_zxid(record) <= up_to),
            ..ZnodeStep::default()
        };
        self.steps.push((root.clone(), import, Some(guard)));
        let of_session = record.is_some_and(|record| record.lease != 0);
        if let Some(path) = znode::path(&root, key).filter(|_| of_session) {
            // Delete the ephemeral znode. Its parent's record, which counts it, was imported earlier.
            let delete = ZnodeStep {
                kind: ZnodeStepKind::Delete as i32,
                path,
                version: -1,
                ..ZnodeStep::default()
            };
            self.steps.push((root, delete, None));
        }
        None
    }

    /// Writes all collected records, and adds the applied entries to `applied`.
    pub(super) async fn write(
        self,
        accessor: &Accessor,
        applied: &mut Vec<EntryGuard>,
        deadline: Instant,
    ) -> Result<(), RestoreError> {
        if self.steps.is_empty() {
            return Ok(());
        }
        let mut units: Vec<ImportUnit> = Vec::new();
        let mut bytes = 0;
        let importer = accessor.znode_importer();
        for (root, mut step, guard) in self.steps {
            step.importer = importer;
            let more = step.record.as_ref().map_or(0, |record| record.value.len());
            check_size(&step, more)?;
            // A guard repeats the key. The deletion of an ephemeral znode stays with its import.
            bytes += more + root.len() + 2 * step.path.len() + 64;
            let count = units.last().map_or(0, |unit| unit.steps.len());
            let fits = (bytes < IMPORT_BYTES_MAX && count < TXN_OPERATIONS_MAX) || guard.is_none();
            match units.last_mut() {
                Some(unit) if unit.root == root && fits => unit.steps.push((step, guard)),
                _ => {
                    bytes = more;
                    let steps = vec![(step, guard)];
                    units.push(ImportUnit { root, steps });
                }
            }
        }
        for mut unit in units {
            if !unit.write(accessor, applied, deadline).await? {
                unit.check(accessor, applied, deadline).await?;
                if !unit.steps.is_empty() && !unit.write(accessor, applied, deadline).await? {
                    return Err(raced());
                }
            }
        }
        Ok(())
    }
}

/// The steps of one transaction.
struct ImportUnit {
    root: Bytes,
    steps: Vec<(ZnodeStep, Option<EntryGuard>)>,
}

impl ImportUnit {
    /// Returns whether the guards held.
    async fn write(
        &self,
        accessor: &Accessor,
        applied: &mut Vec<EntryGuard>,
        deadline: Instant,
    ) -> Result<bool, RestoreError> {
        let mut txn = TxnBuilder::new();
        for (step, guard) in &self.steps {
            if let Some(guard) = guard.filter(|it| it.revision != ANY_REVISION) {
                txn = txn.if_changed(&znode::key_of_step(&self.root, step), guard.revision);
            }
        }
        let txn = txn.operation(TxnOp::Znodes(Znodes {
            root: self.root.clone(),
            is_super: true,
            now_ms: (accessor.options().unix_ms)(),
            steps: self.steps.iter().map(|(step, _)| step.clone()).collect(),
            ..Znodes::default()
        }));
        let done = accessor.execute(txn, None, deadline).await?.possible()?;
        if let Some(refused) = done.refused_znodes() {
            if refused.refusal() == caucus_api::ZnodeRefusal::NoRight {
                let why = "a znode's ACL forbids the restore: use an empty tree, or the `admin` privilege";
                return Err(RestoreError::Forbidden(why));
            }
            let why = "cannot restore part of a ZooKeeper tree without its parent znodes";
            return Err(RestoreError::Impossible(why));
        }
        if done.held {
            let guards = self.steps.iter().filter_map(|(_, guard)| *guard);
            applied.extend(guards.map(|it| it.at(done.revision.0)));
        }
        Ok(done.held)
    }

    /// Fails if another client has written a guarded znode. Otherwise moves each guard to the current revision.
    async fn check(
        &mut self,
        accessor: &Accessor,
        applied: &mut Vec<EntryGuard>,
        deadline: Instant,
    ) -> Result<(), RestoreError> {
        let (mut guarded, mut ended) = (Vec::new(), Vec::new());
        for (step, guard) in &mut self.steps {
            if let Some(guard) = guard.as_mut().filter(|it| it.revision != ANY_REVISION) {
                guarded.push((
                    znode::key_of_step(&self.root, step),
                    step.record.as_ref(),
                    guard,
                ));
            }
        }
        // A restore that may overwrite any znode may also compare it.
        let mut reader = accessor.clone();
        if accessor.znode_importer() == 0 {
            reader = reader.without_znode_acls();
        }
        for some in guarded.chunks_mut(READS_MAX) {
            let reads = Vec::from_iter(some.iter().map(|(key, ..)| Op::Get { key: key.clone() }));
            let responses = reader.batch(reads, deadline).await;
            for ((key, wanted, guard), response) in some.iter_mut().zip(responses) {
                let BatchOpResponse::Read(read) = response? else {
                    return Err(raced());
                };
                let revision = read.record.as_ref().map_or(0, |found| found.mod_revision);
                // A second deletion of an ephemeral znode would lower the child count of its parent again.
                if revision == 0 && guard.revision != 0 && wanted.is_some_and(|it| it.lease != 0) {
                    ended.push(guard.index);
                    applied.push(guard.at(0));
                }
                let pair = read.record.as_ref().zip(*wanted);
                let is_equal =
                    pair.is_some_and(|(a, b)| a.value == b.value && a.version == b.version);
                let found = Item {
                    key: key.clone(),
                    record: read.record,
                };
                guard.existed =
                    revision != 0 && revision != guard.revision && !znode::is_built_in(&found);
                if guard.existed && !is_equal {
                    return Err(conflict(key));
                }
                guard.revision = revision;
            }
        }
        let mut keeps = true;
        self.steps.retain(|(_, guard)| {
            keeps = guard.map_or(keeps, |it| !ended.contains(&it.index));
            keeps
        });
        Ok(())
    }
}

/// Rejects a znode whose data exceeds the limit.
fn check_size(step: &ZnodeStep, bytes: usize) -> Result<(), RestoreError> {
    if bytes <= ZNODE_BYTES_MAX {
        return Ok(());
    }
    let path = String::from_utf8_lossy(&step.path);
    let why = format!("the znode `/{path}` has {bytes} bytes, and the limit is {ZNODE_BYTES_MAX}");
    Err(RestoreError::TooLarge(why))
}
