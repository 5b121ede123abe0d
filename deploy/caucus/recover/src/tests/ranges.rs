//! Moves of one key range of a vnode. The range contains the [`key`] of group 1, and has a key on either side.

use std::collections::BTreeMap;

use bytes::Bytes;
use caucus_api::CommandBody;
use caucus_api::backup::Kind;
use caucus_api::shard::{Lease, Participant, Prepare};
use caucus_engine::{Space, keys};
use caucus_ring::{
    ClusterId, ClusterMap, Epoch, Group, GroupId, GroupState, MapContent, PendingChanges, Rules,
    SplitDirectory, SplitMode, SplitRange, Splits, VnodeRanges, VnodeSet,
};
use prost::Message;

use super::disk::*;
use super::moves::TestMove;
use crate::cut::TxnAudit;
use crate::ownership::KeySources;

/// Returns another key in the directory of group 1's [`key`].
fn sibling(name: &str) -> Bytes {
    let own = key(1);
    let directory = own.strip_suffix(b"key").unwrap();
    [directory, name.as_bytes()].concat().into()
}

fn range() -> VnodeRanges {
    VnodeRanges::range(vnode(&key(1)), &key(1), &sibling("l"))
}

fn range_move(number: u64, groups: (u32, u32), after: u64) -> TestMove {
    TestMove {
        number,
        groups,
        keys: range(),
        after,
    }
}

/// Moves the range from group 1 to group 2, with this many steps in each group.
fn split(steps: (usize, usize)) -> [TestDisk; 3] {
    let mut disks = cluster();
    disks[0].put(4, &sibling("a")).put(5, &sibling("l"));
    range_move(7, (1, 2), 0).run(&mut disks, steps);
    disks
}

/// Checks the recovered revision of the key in the range, where 0 means that the range is lost.
#[track_caller]
fn assert_range_at(disks: &[TestDisk; 3], revision: u64, steps: (usize, usize)) {
    let recovery = plan(disks, DEFAULTS).unwrap();
    let mut expected = BTreeMap::from([
        (sibling("a"), 4),
        (key(1), revision),
        (sibling("l"), 5),
        (key(2), 2),
        (key(3), 3),
    ]);
    expected.retain(|_, revision| *revision > 0);
    assert_eq!(exported_keys(&recovery), expected, "steps {steps:?}");
    let lost = recovery.report.missing_groups[0];
    let count = u32::from(revision == 0);
    assert_eq!((lost.vnodes, lost.partial_vnodes), (count, count));
}

#[test]
fn range_of_a_split_is_read_from_its_latest_complete_copy() {
    // A row is the progress of the source, and a column that of the target.
    let expected = [
        [1, 1, 1, 10, 30],
        [10, 10, 10, 10, 30],
        [10, 10, 10, 10, 30],
        [0, 0, 10, 10, 30],
    ];
    for (source, row) in expected.iter().enumerate() {
        for (target, revision) in row.iter().enumerate() {
            assert_range_at(&split((source, target)), *revision, (source, target));
        }
    }
}

#[test]
fn range_of_a_merge_is_read_from_its_latest_complete_copy() {
    let expected = [
        [30, 30, 30, 40, 60],
        [40, 40, 40, 40, 60],
        [40, 40, 40, 40, 60],
        [0, 0, 40, 40, 60],
    ];
    for (source, row) in expected.iter().enumerate() {
        for (target, revision) in row.iter().enumerate() {
            let mut disks = split((3, 4));
            range_move(8, (2, 1), 30).run(&mut disks, (source, target));
            assert_range_at(&disks, *revision, (source, target));
        }
    }
}

#[test]
fn leases_are_read_only_from_the_owner_of_the_vnode() {
    let mut disks = split((3, 4));
    for (disk, id) in disks.iter_mut().zip([1, 2]) {
        let lease = Lease {
            ttl_s: 60,
            ..Lease::default()
        };
        let at = keys::lease(STATE, vnode(&key(1)).0, id);
        disk.flush().store(Space::State, at, lease.encode_to_vec());
    }
    let leases = |disks: &[TestDisk]| {
        let mut ids = Vec::new();
        for kind in exported(&plan(disks, DEFAULTS).unwrap()) {
            if let Kind::Lease(lease) = kind {
                ids.push(lease.id);
            }
        }
        ids
    };
    assert_eq!(leases(&disks), [1]);
    assert!(leases(&disks[1..]).is_empty());
}

/// Commits a transaction at revision 70 in its coordinator, group 3. The other participant has the range.
fn settle_with(disks: &mut [TestDisk; 3], group: u32) -> Prepare {
    let mut txn = transfer(50, [3, 1]);
    txn.participants[1] = Participant {
        group,
        vnodes: range().to_packed().into(),
    };
    disks[2].settle(70, &txn).forget(&txn).purge();
    txn
}

#[test]
fn idle_owner_of_another_range_does_not_limit_the_revision() {
    let mut disks = split((3, 4));
    let txn = settle_with(&mut disks, 2);
    disks[1].prepare(60, &txn).commit(70, &txn).purge();
    let (report, revisions) = recover(&disks);
    assert_eq!((report.limited_by_group, revisions), (None, [70, 2, 70]));
}

#[test]
fn transaction_is_cut_if_its_range_is_read_from_an_earlier_owner() {
    let mut disks = split((0, 4));
    let txn = settle_with(&mut disks, 2);
    disks[1].prepare(60, &txn).commit(70, &txn);
    disks[1].append(range_move(8, (2, 3), 70).freeze());
    disks[1].append(CommandBody::LetGo(8)).purge();
    let (report, revisions) = recover(&disks);
    assert_eq!((report.limited_by_group, revisions), (Some(1), [1, 2, 3]));
}

/// Returns a map in which group 4 owns the range and nothing else.
fn map_with_fourth_group() -> ClusterMap {
    let group = |id: u32| Group {
        id: GroupId(id),
        state: GroupState::Active,
        replicas: Vec::new(),
    };
    let ranges = [(key(1), 4), (sibling("l"), 1)].map(|(start, group)| SplitRange {
        start: start.to_vec(),
        group: GroupId(group),
    });
    let directory = SplitDirectory {
        prefix: sibling("").to_vec(),
        vnode: vnode(&key(1)),
        mode: SplitMode::Manual,
        ranges: ranges.into(),
        target: None,
    };
    let all = VnodeSet::full(VNODES);
    let content = MapContent {
        epoch: Epoch(1),
        cluster_id: ClusterId::default(),
        vnodes: VNODES,
        rules: Rules::default(),
        nodes: Vec::new(),
        groups: (1..=4).map(group).collect(),
        placement: group(0),
        owners: all.iter().map(|vnode| GroupId(owner(vnode))).collect(),
        splits: Splits {
            is_auto: false,
            directories: vec![directory],
        },
        pending: PendingChanges::default(),
    };
    ClusterMap::new(content).unwrap()
}

#[test]
fn lost_range_is_attributed_to_its_owner_in_the_map() {
    let recovery = plan(&split((3, 0)), DEFAULTS).unwrap();
    let sources = KeySources::choose(&recovery.groups, VNODES, Some(&map_with_fourth_group()));
    assert_eq!(sources.lost(), BTreeMap::from([(Some(4), range())]));
}

#[test]
fn transaction_of_a_lost_range_owner_is_whole_only_if_the_range_has_a_later_owner() {
    let lacking = |disks: &[TestDisk; 3]| {
        let (recovery, map) = (plan(disks, DEFAULTS).unwrap(), map_with_fourth_group());
        let sources = KeySources::choose(&recovery.groups, VNODES, Some(&map));
        let audit = TxnAudit {
            groups: &recovery.groups,
            sources: &sources,
            map: Some(&map),
            is_given_up: &|_| false,
        };
        audit.first_partial().unwrap().map(|txn| txn.group)
    };
    let mut before_split = cluster();
    settle_with(&mut before_split, 4);
    assert_eq!(lacking(&before_split), Some(4));
    let mut after_merge = split((3, 0));
    settle_with(&mut after_merge, 4);
    range_move(8, (4, 1), 60).run(&mut after_merge, (0, 3));
    assert_eq!(lacking(&after_merge), None);
}
