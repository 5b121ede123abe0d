//! Updates of one znode through several protocols, before and after the upgrade to format level 13.

use bytes::Bytes;
use caucus_api::shard::change::By;
use caucus_api::shard::{Participant, Place, Prepare, Put};
use caucus_api::txn::TxnBuilder;
use caucus_api::{TxnOp, WriteAction, ZnodeStepKind, znode};
use caucus_ring::FormatLevel;

use super::super::{WriteRejection, WriteVerdict};
use super::history::{GROUP, OTHER, owned};
use super::znodes::{ZnodeFixture, create, sequential, step};

const LEVELS: [u32; 4] = [0, 13, 14, FormatLevel::LATEST.number()];

fn json_put() -> Put {
    Put {
        value: Bytes::from_static(b"1"),
        content_type: "application/json".to_owned(),
        ..Put::default()
    }
}

#[test]
fn every_update_sets_the_mtime_from_level_13() {
    let mut tree = ZnodeFixture::new();
    tree.run(vec![create("/a")]).unwrap();
    let key = znode::key(&tree.root, b"/a");
    let place = Place {
        key: key.clone(),
        put: Some(json_put()),
        ..Place::default()
    };
    let change = |by| WriteAction::Txn(TxnBuilder::new().change(&key, by).build());
    let updates = [
        WriteAction::Put(json_put()),
        WriteAction::Txn(TxnBuilder::new().operation(TxnOp::Place(place)).build()),
        change(By::Add(1)),
        change(By::Append(Bytes::from_static(b"0"))),
    ];
    for level in LEVELS {
        tree.batch.level = level;
        for update in &updates {
            tree.batch.unix_ms += 10_000;
            tree.write(&key, update.clone());
            let znode = tree.records().remove(&key).unwrap().znode.unwrap();
            let expected = match level {
                0 => znode.created_ms,
                _ => tree.batch.unix_ms,
            };
            assert_eq!(znode.data_revision, tree.revision, "{update:?}");
            assert_eq!(znode.modified_ms, expected, "{update:?}");
        }
    }
}

#[test]
fn set_data_clears_the_content_type_from_level_13() {
    let mut tree = ZnodeFixture::new();
    tree.run(vec![create("/a")]).unwrap();
    let key = znode::key(&tree.root, b"/a");
    for level in LEVELS {
        tree.batch.level = level;
        tree.write(&key, WriteAction::Put(json_put()));
        tree.run(vec![step(ZnodeStepKind::SetAcl, "/a")]).unwrap();
        assert!(!tree.records()[&key].content_type.is_empty());
        tree.run(vec![step(ZnodeStepKind::Set, "/a")]).unwrap();
        assert_eq!(tree.records()[&key].content_type.is_empty(), level > 0);
    }
}

#[test]
fn a_sequential_create_of_the_root_path_respects_the_childs_lock_from_level_13() {
    for level in LEVELS {
        let mut tree = ZnodeFixture::new();
        tree.batch.level = level;
        let first = tree.run(vec![sequential("/")]).unwrap().remove(0);
        let next = format!("/{:010}", first[1..].parse::<u32>().unwrap() + 1);
        let child = znode::key(&tree.root, next.as_bytes());
        let prepare = Prepare {
            txn: Some(TxnBuilder::new().put(&child, json_put()).build()),
            coordinator: OTHER,
            attempt: tree.revision,
            participants: vec![Participant {
                group: GROUP,
                vnodes: owned().to_packed().into(),
            }],
            ..Prepare::default()
        };
        let held = tree.write(&child, WriteAction::Prepare(prepare));
        assert!(matches!(held, WriteVerdict::Prepared { .. }), "{held:?}");
        let operation = TxnOp::Znodes(tree.operation_of(vec![sequential("/")]));
        let txn = TxnBuilder::new().operation(operation).build();
        // Reads wait for the write at every level.
        assert!(crate::txn::read_write_set(&txn).writes_key(&child));
        let verdict = tree.write(&child, WriteAction::Txn(txn));
        let is_locked = matches!(verdict, WriteVerdict::Refused(WriteRejection::Locked(_)));
        assert_eq!(is_locked, level > 0, "{verdict:?}");
    }
}
