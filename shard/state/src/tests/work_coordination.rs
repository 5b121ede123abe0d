//! Counts the engine work of cross-group transactions, leases, sequences and znodes at two sizes of the store.

use bytes::Bytes;
use caucus_api::shard::{
    Abort, Commit, Forget, LeaseStep, Participant, Prepare, Put, Sequence, Settle, ZnodeStep,
    Znodes,
};
use caucus_api::txn::{TxnBuilder, lease_step};
use caucus_api::{LeaseStepKind, TxnOp, TxnOpResponse, WriteAction, ZnodeStepKind, znode};

use super::super::{WriteVerdict, leases};
use super::pods::{PodStore, VALUE_BYTES, key, put, span, value};
use super::work::{PACKED_BYTES_MAX, SIZES, constant, only};
use super::znodes::step;

/// The group of [`PodStore::with`].
const THIS_GROUP: u32 = 1;
const OTHER_GROUP: u32 = 2;

/// This group's part of an update of one pod. The attempt is the revision that the next write gets.
fn update(pods: &PodStore, coordinator: u32) -> Prepare {
    Prepare {
        txn: Some(TxnBuilder::new().put(&key(1), put(value(1))).build()),
        coordinator,
        attempt: pods.revision + 1,
        priority: pods.revision + 1,
        participants: vec![Participant {
            group: THIS_GROUP,
            vnodes: span().vnodes,
        }],
        ..Prepare::default()
    }
}

fn prepare(pods: &mut PodStore) {
    let prepare = WriteAction::Prepare(update(pods, OTHER_GROUP));
    let verdict = pods.write(key(1), prepare);
    assert!(
        matches!(verdict, WriteVerdict::Prepared { .. }),
        "{verdict:?}"
    );
}

#[test]
fn a_participant_of_a_transaction_does_constant_work() {
    let mut stores = SIZES.map(PodStore::with);
    let prepared = constant(&mut stores, prepare);
    assert_eq!(prepared.values_written, 0);
    // The prepared record holds the new value until the decision.
    assert!(prepared.bytes_written < VALUE_BYTES + 400, "{prepared:?}");
    let committed = constant(&mut stores, |pods| {
        let commit = Commit {
            attempt: pods.revision,
            revision: pods.revision + 1,
            path: vec![true],
        };
        let verdict = pods.write(key(1), WriteAction::Commit(commit));
        assert!(
            matches!(verdict, WriteVerdict::Committed { .. }),
            "{verdict:?}"
        );
    });
    assert_eq!((committed.values_read, committed.values_written), (1, 1));
    stores.iter_mut().for_each(prepare);
    let aborted = constant(&mut stores, |pods| {
        let attempt = pods.revision;
        pods.write(key(1), WriteAction::Abort(Abort { attempt }));
        assert!(pods.side.rig.published.prepared().get(attempt).is_none());
    });
    assert_eq!((aborted.values_read, aborted.values_written), (0, 0));
}

#[test]
fn the_coordinator_of_a_transaction_does_constant_work() {
    let mut stores = SIZES.map(PodStore::with);
    let settled = constant(&mut stores, |pods| {
        let settle = Settle {
            prepare: Some(update(pods, THIS_GROUP)),
            parts: Vec::new(),
        };
        let verdict = pods.write(key(1), WriteAction::Settle(settle));
        assert!(
            matches!(verdict, WriteVerdict::Committed { .. }),
            "{verdict:?}"
        );
    });
    assert_eq!((settled.values_read, settled.values_written), (1, 1));
    assert!(
        settled.bytes_written < PACKED_BYTES_MAX + 600,
        "{settled:?}"
    );
    let forgotten = constant(&mut stores, |pods| {
        let (attempt, others) = (pods.revision, Vec::new());
        pods.write(key(1), WriteAction::Forget(Forget { attempt, others }));
        assert!(pods.side.rig.published.prepared().get(attempt).is_none());
    });
    assert_eq!((forgotten.values_read, forgotten.values_written), (0, 0));
}

fn attach(pods: &mut PodStore, number: usize, lease: u64) {
    let put = Put {
        lease,
        ..put(value(1))
    };
    pods.transact(TxnBuilder::new().put(&key(number), put).build());
}

#[test]
fn a_lease_costs_only_its_own_keys() {
    const LEASE: u64 = 9999;
    // Every pod has a lease of its own.
    let mut stores = SIZES.map(|size| {
        let mut pods = PodStore::with(0);
        for number in 1..=size {
            pods.transact(TxnBuilder::new().grant(number as u64, 60).build());
            attach(&mut pods, number, number as u64);
        }
        pods
    });
    let step = |step: LeaseStep| {
        move |pods: &mut PodStore| _ = pods.transact(only(TxnOp::Lease(step.clone())))
    };
    let grant = LeaseStep {
        ttl_s: 60,
        ..lease_step(LeaseStepKind::Grant, LEASE)
    };
    let checkpoint = LeaseStep {
        rest_ms: 30_000,
        ..lease_step(LeaseStepKind::Checkpoint, LEASE)
    };
    for change in [grant, checkpoint, lease_step(LeaseStepKind::Renew, LEASE)] {
        let work = constant(&mut stores, step(change));
        assert!(work.reads + work.writes < 8, "{work:?}");
    }
    let attached = constant(&mut stores, |pods| attach(pods, 0, LEASE));
    assert_eq!((attached.values_read, attached.values_written), (0, 1));
    let revoked = constant(&mut stores, |pods| {
        let view = pods.side.rig.view();
        let found = leases::attached(&**view.engine(), view.storage(), LEASE, b"", 100);
        assert_eq!(found.unwrap(), (vec![key(0)], false));
        pods.transact(TxnBuilder::new().remove(&key(0)).drop(LEASE).build());
    });
    assert_eq!((revoked.values_read, revoked.values_written), (1, 0));
}

#[test]
fn appending_to_a_sequence_ignores_its_length() {
    let append = |pods: &mut PodStore| {
        let sequence = Sequence {
            counter: Bytes::from_static(b"/registry/pods/counter"),
            prefix: Bytes::from_static(b"/registry/pods/item-"),
            count: 1,
            put: Some(put(value(1))),
        };
        pods.transact(TxnBuilder::new().sequence(sequence).build());
    };
    let mut stores = SIZES.map(|size| {
        let mut pods = PodStore::with(0);
        (0..size).for_each(|_| append(&mut pods));
        pods.side.rig = pods.side.rig.restart();
        pods
    });
    let work = constant(&mut stores, append);
    assert_eq!((work.values_read, work.values_written), (0, 1));
}

fn with_data(step: ZnodeStep) -> ZnodeStep {
    let data = value(1);
    ZnodeStep { data, ..step }
}

fn execute(pods: &mut PodStore, step: ZnodeStep) {
    let znodes = Znodes {
        root: znode::root("tree"),
        is_super: true,
        steps: vec![step],
        ..Znodes::default()
    };
    let done = pods.transact(only(TxnOp::Znodes(znodes)));
    let Some(TxnOpResponse::Znodes(done)) = &done.responses[0].response else {
        panic!("{done:?}");
    };
    assert_eq!(done.refusal, 0, "{done:?}");
}

#[test]
fn a_znode_write_ignores_the_number_of_its_siblings() {
    let create = |path: &str| with_data(step(ZnodeStepKind::Create, path));
    let mut stores = SIZES.map(|size| {
        let mut pods = PodStore::with(0);
        execute(&mut pods, step(ZnodeStepKind::Found, "/"));
        execute(&mut pods, create("/parent"));
        (0..size).for_each(|number| execute(&mut pods, create(&format!("/parent/{number}"))));
        pods.side.rig = pods.side.rig.restart();
        pods
    });
    let sequential = ZnodeStep {
        is_sequential: true,
        ..create("/parent/lock-")
    };
    for (step, values_written) in [
        (create("/parent/new"), 1),
        (sequential, 1),
        (with_data(step(ZnodeStepKind::Set, "/parent/1")), 1),
        (step(ZnodeStepKind::Delete, "/parent/2"), 0),
    ] {
        let work = constant(&mut stores, |pods| execute(pods, step.clone()));
        // The parent's data is not written again.
        assert_eq!(work.values_written, values_written, "{step:?}");
        assert!(work.values_read <= 2, "{work:?}");
    }
}
