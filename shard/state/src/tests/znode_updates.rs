//! Updates of one znode through several protocols, before and after the upgrade to format level 13.

use bytes::Bytes;
use caucus_api::shard::change::By;
use caucus_api::shard::{Place, Put};
use caucus_api::txn::TxnBuilder;
use caucus_api::{TxnOp, WriteAction, ZnodeStepKind, znode};
use caucus_ring::FormatLevel;

use super::znodes::{ZnodeFixture, create, step};

const LEVELS: [u32; 2] = [0, FormatLevel::Release0_5.number()];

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
    tree.write(&key, WriteAction::Put(json_put()));
    for level in LEVELS {
        tree.batch.level = level;
        tree.run(vec![step(ZnodeStepKind::SetAcl, "/a")]).unwrap();
        assert!(!tree.records()[&key].content_type.is_empty());
        tree.run(vec![step(ZnodeStepKind::Set, "/a")]).unwrap();
        assert_eq!(tree.records()[&key].content_type.is_empty(), level > 0);
    }
}
