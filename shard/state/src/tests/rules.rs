//! Tests of vnodes that are closed until new routing rules take effect.

use bytes::Bytes;
use caucus_api::CommandBody;
use caucus_api::shard::Close;
use caucus_ring::{Rule, RuleEntry, Rules, Vnode, VnodeSet, wire};
use prost::Message;

use super::super::rules::RelocationSearch;
use super::super::{MoveStep, WriteRejection, WriteVerdict};
use super::moves::{MoveGroup, key, put, vnode};

/// Returns rules that route by the whole key below a prefix.
fn rules(version: u64, prefix: &str) -> Rules {
    let entry = RuleEntry {
        prefix: prefix.into(),
        rule: Rule::WholeKey,
    };
    Rules::new(version, vec![entry]).unwrap()
}

fn encoded(rules: &Rules) -> CommandBody {
    CommandBody::Rules(wire::Rules::from(rules).encode_to_vec().into())
}

fn close(version: u64, closed: Vnode) -> CommandBody {
    CommandBody::Close(Close {
        version,
        vnodes: VnodeSet::single(closed).to_packed().into(),
    })
}

/// Returns the first key that the new rules would relocate.
fn found(side: &MoveGroup, compacted: u64) -> Option<Bytes> {
    let view = side.rig.view();
    let search = RelocationSearch {
        reader: &**view.engine(),
        storage: view.storage(),
        compacted,
        vnodes: &(0..16).map(Vnode).collect(),
        rules: &Rules::default(),
        others: &rules(1, "/dir/"),
    };
    search.first().unwrap()
}

#[test]
fn closed_vnodes_open_with_newer_rules() {
    let mut side = MoveGroup::new(1, 0..16);
    let key = key(3, 0);
    assert_eq!(side.moves(close(2, vnode(&key))), MoveStep::Done);
    let refused =
        |verdict: &WriteVerdict| matches!(verdict, WriteVerdict::Refused(WriteRejection::Moved));
    assert!(refused(&side.write(10, &put(1, &key, "a", 0))));
    // Older rules, which a leader may propose late, do not reopen the vnodes.
    let others = |version| encoded(&rules(version, "/other/"));
    assert_eq!(side.moves(others(1)), MoveStep::Done);
    let ruled = |sequence, version| {
        let mut write = put(sequence, &key, "a", 0);
        write.rules_version = version;
        write
    };
    assert!(refused(&side.write(11, &ruled(2, 1))));
    assert_eq!(side.moves(others(2)), MoveStep::Done);
    let old = side.write(12, &ruled(3, 1));
    assert!(
        matches!(old, WriteVerdict::Refused(WriteRejection::Rules)),
        "{old:?}"
    );
    // Close is rejected for rules that are already in effect.
    assert_eq!(side.moves(close(2, vnode(&key))), MoveStep::Refused);
    side.done(13, &ruled(4, 2));
    // The rules survive a restart.
    side.rig = side.rig.restart();
    side.done(14, &ruled(5, 2));
}

#[test]
fn relocated_keys_are_found_in_current_state_and_history() {
    let mut side = MoveGroup::new(1, 0..16);
    assert_eq!(found(&side, 0), None);
    let key = key(3, 0);
    side.done(10, &put(1, &key, "a", 0));
    assert_eq!(found(&side, 0), Some(key.clone()));
    let mut delete = put(2, &key, "", 0);
    delete.action = Some(caucus_api::WriteAction::Delete(Default::default()));
    side.done(11, &delete);
    assert_eq!(
        found(&side, 11),
        Some(key),
        "a watch may start at the compacted revision"
    );
    assert_eq!(found(&side, 12), None);
}
