//! Tests of series, in which each znode operation takes its own revision.

use caucus_api::shard::{Batch, Operation, RequestId, Txn, Write, ZnodeStep, Znodes};
use caucus_api::{CommandBody, TxnOp, WriteAction, ZnodeStepKind, znode};
use caucus_engine::keys;
use prost::Message;

use super::harness::TestLogEntry;
use super::history::{command, rules};
use super::znodes::{ZnodeFixture, create, delete, step};
use crate::{AppliedBatch, WriteVerdict, changes};

fn set(path: &str) -> ZnodeStep {
    step(ZnodeStepKind::Set, path)
}

fn series(tree: &ZnodeFixture, units: Vec<Vec<ZnodeStep>>) -> Txn {
    let units = units.into_iter().map(|steps| Znodes {
        in_series: true,
        ..tree.operation_of(steps)
    });
    Txn {
        then: units.map(TxnOp::Znodes).map(Operation::from).collect(),
        ..Txn::default()
    }
}

/// Applies one entry whose revisions start at `first`. Each transaction has a sequence number.
fn apply(tree: &mut ZnodeFixture, first: u64, txns: Vec<(u64, Txn)>) -> AppliedBatch {
    let writes = txns.into_iter().map(|(sequence, txn)| Write {
        id: Some(RequestId {
            session: 2,
            sequence,
            stamp: 0,
        }),
        key: tree.root.clone(),
        rules_version: rules().version(),
        action: Some(WriteAction::Txn(txn)),
        ..Write::default()
    });
    let batch = Batch {
        first_revision: first,
        writes: writes.map(|write| write.encode_to_vec().into()).collect(),
        ..Batch::default()
    };
    let entry = TestLogEntry {
        index: tree.rig.applied() + 1,
        command: command(CommandBody::Batch(batch)),
    };
    tree.rig.round(&[entry]).remove(0).unwrap()
}

fn created(tree: &ZnodeFixture, path: &str) -> u64 {
    tree.records()[&znode::key(&tree.root, path.as_bytes())].create_revision
}

#[test]
fn each_operation_takes_a_revision_even_if_it_is_rejected_or_repeated() {
    let mut tree = ZnodeFixture::new();
    let first = tree.revision + 1;
    let steps = [create("/a"), create("/a"), set("/a"), set("/a")];
    let four = series(&tree, steps.map(|step| vec![step]).into());
    let one = |tree: &ZnodeFixture, path| series(tree, vec![vec![create(path)]]);
    let txns = vec![(1, four.clone()), (2, one(&tree, "/b"))];
    assert_eq!(apply(&mut tree, first, txns).highest, first + 4);
    assert_eq!(created(&tree, "/a"), first);
    assert_eq!(created(&tree, "/b"), first + 4);

    let (view, key) = (tree.rig.view(), znode::key(&tree.root, b"/a"));
    let index = view.get(&keys::changes(view.storage(), first)).unwrap();
    let changes = changes::changed(index.unwrap()).unwrap().changes;
    let of_key = changes.iter().filter(|change| change.key == key);
    assert!(of_key.map(|change| change.offset).eq([0, 2, 3]));

    let txns = vec![(1, four), (3, one(&tree, "/c"))];
    let retried = apply(&mut tree, first + 10, txns);
    assert!(matches!(retried.verdicts[0], WriteVerdict::Done(it) if it.revision == first));
    assert_eq!(created(&tree, "/c"), first + 14);
    tree.check();
}

#[test]
fn only_a_successful_multi_with_several_changes_writes_the_journal() {
    let mut tree = ZnodeFixture::new();
    let first = tree.revision + 1;
    let units = vec![
        vec![create("/x"), set("/x"), delete("/x")],
        vec![create("/y"), create("/z"), delete("/missing")],
        vec![step(ZnodeStepKind::Check, "/"), create("/y")],
    ];
    let txns = vec![(1, series(&tree, units))];
    apply(&mut tree, first, txns);
    let record = tree.records().remove(&znode::journal(&tree.root)).unwrap();
    assert_eq!(record.mod_revision, first);
    let journal = record.directory.unwrap().journal.unwrap();
    let kinds = journal.changes.iter().map(|change| change.kind());
    let expected = [
        ZnodeStepKind::Create,
        ZnodeStepKind::Set,
        ZnodeStepKind::Delete,
    ];
    assert!(kinds.eq(expected));
    assert_eq!(journal.acls.len(), 1);
}

/// The response to a retry is rebuilt from the history, which has no sessions.
#[test]
fn a_series_can_be_replayed_only_while_its_session_is_attached() {
    let mut tree = ZnodeFixture::new();
    let txn = series(&tree, vec![vec![create("/a")]]);
    let is_current =
        |tree: &ZnodeFixture| crate::txn::has_current_sessions(&txn, tree.rig.published.leases());
    assert!(is_current(&tree));
    tree.end();
    assert!(!is_current(&tree));
}

#[test]
fn a_series_with_other_operations_is_invalid() {
    let tree = ZnodeFixture::new();
    let check = |txn: &Txn| crate::txn::check(txn, |_| true, |_| true).is_ok();
    let mut txn = series(&tree, vec![vec![create("/a")]]);
    assert!(check(&txn));
    let plain = TxnOp::Znodes(tree.operation_of(vec![create("/b")]));
    txn.then.push(plain.into());
    assert!(!check(&txn));
}

/// Format level 10 converts nothing: a tree of an earlier level continues with series.
#[test]
fn a_tree_of_an_earlier_format_level_accepts_series() {
    let mut tree = ZnodeFixture::new();
    let first = tree.revision + 1;
    let units = [vec![create("/a"), create("/a/b")], vec![create("/c")]];
    let units = units.map(|steps| TxnOp::Znodes(tree.operation_of(steps)).into());
    let earlier = Txn {
        then: units.into(),
        ..Txn::default()
    };
    assert_eq!(apply(&mut tree, first, vec![(1, earlier)]).highest, first);
    assert_eq!(created(&tree, "/c"), first);
    assert!(!tree.records().contains_key(&znode::journal(&tree.root)));

    tree.rig = tree.rig.restart();
    let units = vec![vec![delete("/a/b"), set("/a")], vec![create("/a/d")]];
    let txns = vec![(2, series(&tree, units))];
    apply(&mut tree, first + 1, txns);
    assert_eq!(created(&tree, "/a"), first);
    assert_eq!(created(&tree, "/a/d"), first + 2);
    tree.check();
}

#[test]
fn a_series_can_end_at_the_highest_revision() {
    let mut tree = ZnodeFixture::new();
    let txn = series(&tree, vec![vec![create("/a")], vec![create("/b")]]);
    let applied = apply(&mut tree, u64::MAX - 1, vec![(1, txn)]);
    assert_eq!(applied.highest, u64::MAX);
    assert_eq!(created(&tree, "/b"), u64::MAX);
}
