//! In-memory disks with handwritten Raft logs. Three groups share 16 vnodes.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use caucus_api::backup::{self, Kind};
use caucus_api::shard::{
    Batch, Bootstrap, Command, Commit, Forget, Operation, Part, Participant, Place, Prepare, Put,
    RequestId, Settle, Txn, Write,
};
use caucus_api::{CommandBody, TxnOp, WriteAction};
use caucus_engine::memory::MemoryEngine;
use caucus_engine::record::{CHAIN_START, encode_record};
use caucus_engine::{Engine, Space, WriteBatch, keys};
use caucus_raft::{Position, StateMachine, StateView};
use caucus_ring::{Ring, Rules, Vnode, VnodeSet, wire};
use caucus_state::departure::Departure;
use caucus_state::{GroupState, PublishedState};
use prost::Message;
use prost::encoding::{bytes as field, uint64};

use crate::{OfflineRecovery, RecoverError, RecoveryOptions, RecoveryReport, Survivor};

pub(super) const VNODES: u32 = 16;
pub(super) const LOG: u32 = 1;
pub(super) const STATE: u32 = 2;

/// The disk of a node with one replica.
pub(super) struct TestDisk {
    pub(super) engine: MemoryEngine,
    state: GroupState,
    pub(super) published: Arc<PublishedState>,
    view: StateView,
    /// The commands, from index 0, each with the hash chain after it.
    log: Vec<(Bytes, u64)>,
    applied: usize,
    pub(super) term: u64,
}

fn numbers(values: [u64; 2]) -> Vec<u8> {
    let mut encoded = Vec::new();
    uint64::encode(1, &values[0], &mut encoded);
    uint64::encode(2, &values[1], &mut encoded);
    encoded
}

fn fields(values: &[Vec<u8>]) -> Vec<u8> {
    let mut encoded = Vec::new();
    for (value, tag) in values.iter().zip(1..) {
        field::encode(tag, value, &mut encoded);
    }
    encoded
}

impl TestDisk {
    /// Creates the first replica of a group.
    pub(super) fn new(group: u32) -> TestDisk {
        TestDisk::replica(group, 1)
    }

    /// Creates one of the voters 1, 2 and 3.
    pub(super) fn replica(group: u32, replica: u64) -> TestDisk {
        let engine = MemoryEngine::new();
        let view = StateView::new(Arc::new(engine.clone()), STATE);
        let (mut state, published) = GroupState::new();
        state.open(&view).unwrap();
        let mut disk = TestDisk {
            engine,
            state,
            published,
            view,
            log: Vec::new(),
            applied: 0,
            term: 1,
        };
        let pointer = numbers([LOG.into(), STATE.into()]);
        disk.store(Space::State, keys::pointer(group.into(), replica), pointer);
        let owned = VnodeSet::full(VNODES);
        let owned: VnodeSet = owned
            .iter()
            .filter(|vnode| owner(*vnode) == group)
            .collect();
        disk.append(CommandBody::Bootstrap(Bootstrap {
            group,
            vnodes: VNODES,
            owned: owned.to_packed().into(),
            rules: wire::Rules::from(&Rules::default()).encode_to_vec().into(),
            ..Bootstrap::default()
        }));
        disk.flush();
        disk
    }

    pub(super) fn store(&self, space: Space, key: Bytes, value: impl Into<Bytes>) {
        let mut batch = WriteBatch::new();
        batch.put(space, key, value);
        self.engine.write(batch).unwrap();
    }

    pub(super) fn append(&mut self, command: CommandBody) -> &mut Self {
        let command = Some(command);
        let (command, index) = (Command { command }.encode_to_vec(), self.log.len() as u64);
        let entry = fields(&[numbers([self.term, index]), command.clone()]);
        let chain = self.log.last().map_or(CHAIN_START, |(_, chain)| *chain);
        let (record, chain) = encode_record(chain, &[&entry]);
        self.store(Space::Log, keys::entry(LOG, index), record);
        self.log.push((command.into(), chain));
        self
    }

    /// Appends the blank entry of a group recovery, which [`TestDisk::flush`] cannot apply.
    pub(super) fn seal(&mut self) -> &mut Self {
        self.term += 1_000_001;
        let (index, chain) = (self.log.len() as u64, self.log.last().unwrap().1);
        let entry = fields(&[numbers([self.term, index])]);
        let (record, chain) = encode_record(chain, &[&entry]);
        self.store(Space::Log, keys::entry(LOG, index), record);
        self.log.push((Bytes::new(), chain));
        self
    }

    /// Replaces the replica's pointer with a copy that is set aside.
    pub(super) fn set_aside(&self, group: u64, replica: u64) {
        let (mut copy, mut record) = (numbers([group, replica]), Vec::new());
        field::encode(4, &numbers([LOG.into(), STATE.into()]), &mut copy);
        field::encode(2, &copy, &mut record);
        self.store(Space::State, keys::node(3), record);
        let mut batch = WriteBatch::new();
        batch.delete(Space::State, keys::pointer(group, replica));
        self.engine.write(batch).unwrap();
    }

    pub(super) fn write(&mut self, revision: u64, key: &Bytes, action: WriteAction) -> &mut Self {
        let write = Write {
            id: Some(RequestId {
                session: 1,
                sequence: revision,
                stamp: revision,
            }),
            key: key.clone(),
            action: Some(action),
            ..Write::default()
        };
        self.append(CommandBody::Batch(Batch {
            first_revision: revision,
            writes: vec![write.encode_to_vec().into()],
            ..Batch::default()
        }))
    }

    pub(super) fn put(&mut self, revision: u64, key: &Bytes) -> &mut Self {
        self.write(revision, key, WriteAction::Put(Put::default()))
    }

    pub(super) fn prepare(&mut self, revision: u64, txn: &Prepare) -> &mut Self {
        self.write(
            revision,
            &key(txn.coordinator),
            WriteAction::Prepare(txn.clone()),
        )
    }

    pub(super) fn settle(&mut self, revision: u64, txn: &Prepare) -> &mut Self {
        let settle = Settle {
            prepare: Some(txn.clone()),
            parts: vec![Part::default()],
        };
        self.write(revision, &key(txn.coordinator), WriteAction::Settle(settle))
    }

    pub(super) fn commit(&mut self, revision: u64, txn: &Prepare) -> &mut Self {
        let commit = Commit {
            attempt: txn.attempt,
            revision,
            path: vec![true],
        };
        self.write(0, &Bytes::new(), WriteAction::Commit(commit))
    }

    pub(super) fn forget(&mut self, txn: &Prepare) -> &mut Self {
        let forget = Forget {
            attempt: txn.attempt,
            others: Vec::new(),
        };
        self.write(0, &Bytes::new(), WriteAction::Forget(forget))
    }

    /// Applies the log to the stored state, which also marks it as committed.
    pub(super) fn flush(&mut self) -> &mut Self {
        for index in self.applied..self.log.len() {
            let mut txn = caucus_raft::Txn::new(self.view.clone());
            let at = Position {
                term: self.term,
                index: index as u64,
            };
            let command = self.log[index].0.clone();
            self.state.apply(&mut txn, at, command, false).unwrap();
            self.state.finish(&mut txn).unwrap();
            self.engine.write(txn.into_batch()).unwrap();
            self.state.published(at);
        }
        self.applied = self.log.len();
        let membership = fields(&[fields(&[vec![1, 2, 3]])]);
        let applied = fields(&[self.last(), membership]);
        self.store(Space::State, keys::meta(STATE, 1), applied);
        self
    }

    /// Reads vnodes as the first pass of a move does.
    pub(super) fn departure(
        &self,
        vnodes: caucus_ring::VnodeRanges,
        groups: (u32, u32),
    ) -> Departure {
        let routing = self.published.view().scope.routing.clone().unwrap();
        Departure::new(vnodes, routing, groups, &self.published.view())
    }

    fn last(&self) -> Vec<u8> {
        numbers([self.term, self.log.len() as u64 - 1])
    }

    /// Applies the log and deletes it.
    pub(super) fn purge(&mut self) -> &mut Self {
        self.flush();
        let mut purged = fields(&[self.last()]);
        prost::encoding::fixed64::encode(2, &self.log[self.applied - 1].1, &mut purged);
        self.store(Space::Log, keys::log_meta(LOG, 2), purged);
        let mut batch = WriteBatch::new();
        batch.delete_range(Space::Log, keys::entries_from(LOG, 0));
        self.engine.write(batch).unwrap();
        self
    }
}

pub(super) fn owner(vnode: Vnode) -> u32 {
    u32::from(vnode.0) % 3 + 1
}

pub(super) fn vnode(key: &[u8]) -> Vnode {
    Ring::shared(VNODES)
        .unwrap()
        .vnode(Rules::default().routing_key(key))
}

/// Returns a key that a group initially owns.
pub(super) fn key(group: u32) -> Bytes {
    let mut keys = (0..).map(|number| Bytes::from(format!("/{number}/key")));
    keys.find(|key| owner(vnode(key)) == group).unwrap()
}

/// Returns a transaction that puts the [`key`] of each group. The first group coordinates.
pub(super) fn transfer(attempt: u64, groups: [u32; 2]) -> Prepare {
    let put = |group| Operation {
        operation: Some(TxnOp::Place(Place {
            key: key(group),
            put: Some(Put::default()),
            ..Place::default()
        })),
        event_order: 0,
    };
    let participant = |group| Participant {
        group,
        vnodes: VnodeSet::single(vnode(&key(group))).to_packed().into(),
    };
    Prepare {
        txn: Some(Txn {
            then: groups.map(put).into(),
            ..Txn::default()
        }),
        coordinator: groups[0],
        attempt,
        participants: groups.map(participant).into(),
        ..Prepare::default()
    }
}

/// Creates one replica of each group, in which the [`key`] of group N has revision N.
pub(super) fn cluster() -> [TestDisk; 3] {
    [1, 2, 3].map(|group| {
        let mut disk = TestDisk::new(group);
        disk.put(group.into(), &key(group)).flush();
        disk
    })
}

/// The disks have no placement replica.
pub(super) const DEFAULTS: RecoveryOptions = RecoveryOptions {
    to_revision: None,
    allow_missing_groups: true,
    allow_partial_transactions: false,
    set_aside: false,
};

pub(super) fn plan<'a>(
    disks: impl IntoIterator<Item = &'a TestDisk>,
    options: RecoveryOptions,
) -> Result<OfflineRecovery, RecoverError> {
    let survivors = disks.into_iter().zip(1..).map(|(disk, number)| Survivor {
        name: format!("disk {number}"),
        store: disk.engine.snapshot(),
        marks: None,
    });
    let scratch: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
    OfflineRecovery::plan(&survivors.collect::<Vec<_>>(), &scratch, options, &|_| ())
}

/// Returns the entries of the backup.
pub(super) fn exported(recovery: &OfflineRecovery) -> Vec<Kind> {
    let mut stream = BytesMut::new();
    let exported = recovery.export(&mut |chunk, _| {
        stream.extend_from_slice(&chunk);
        ControlFlow::Continue(())
    });
    exported.unwrap();
    let entries = std::iter::from_fn(|| backup::take(&mut stream).unwrap());
    entries.filter_map(|entry| entry.kind).collect()
}

/// Returns the revision of each key in the backup.
pub(super) fn exported_keys(recovery: &OfflineRecovery) -> BTreeMap<Bytes, u64> {
    let mut revisions = BTreeMap::new();
    for kind in exported(recovery) {
        if let Kind::Key(item) = kind {
            assert!(revisions.keys().all(|earlier| *earlier < item.key));
            revisions.insert(item.key, item.record.unwrap().mod_revision);
        }
    }
    assert_eq!(recovery.report.keys, revisions.len() as u64);
    revisions
}

/// Returns the report, and the recovered revision of each group's [`key`], or 0 if it is absent.
pub(super) fn recover_with<'a>(
    disks: impl IntoIterator<Item = &'a TestDisk>,
    options: RecoveryOptions,
) -> Result<(RecoveryReport, [u64; 3]), RecoverError> {
    let recovery = plan(disks, options)?;
    let revisions = exported_keys(&recovery);
    let revision = |group| revisions.get(&key(group)).copied().unwrap_or(0);
    Ok((recovery.report, [1, 2, 3].map(revision)))
}

pub(super) fn recover<'a>(
    disks: impl IntoIterator<Item = &'a TestDisk>,
) -> (RecoveryReport, [u64; 3]) {
    recover_with(disks, DEFAULTS).unwrap()
}
