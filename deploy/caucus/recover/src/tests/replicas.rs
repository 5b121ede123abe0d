//! The choice and the replay of replicas.

use caucus_engine::{Engine as _, Space, WriteBatch, keys};
use caucus_state::resolved::{ResolvedPosition, ResolvedReplica, ResolvedReplicas};

use super::disk::*;
use crate::{MissingGroup, RecoverError, RecoveryOptions};

/// Returns a replica of group 1 whose log has a put at each revision.
fn replica(id: u64, revisions: &[u64]) -> TestDisk {
    let mut disk = TestDisk::replica(1, id);
    for revision in revisions {
        disk.put(*revision, &key(1));
    }
    disk
}

#[test]
fn entries_beyond_the_commit_index_are_kept_but_prove_nothing() {
    let mut disks = cluster();
    disks[0].put(10, &key(1)).flush().put(20, &key(1));
    let (report, revisions) = recover(&disks);
    assert_eq!(revisions, [20, 2, 3]);
    let group = &report.groups[0];
    assert_eq!((group.complete_through, group.unconfirmed_entries), (10, 1));
    assert_eq!(caucus_state::highest(&disks[0].engine, STATE), Ok(10));
}

#[test]
fn an_idle_group_is_complete_through_the_revision_that_its_node_has_recorded() {
    let mut disks = [1, 2, 3].map(TestDisk::new);
    disks[0].put(10, &key(1)).flush();
    disks[1].put(20, &key(2)).flush();
    assert_eq!(recover(&disks).0.complete_through, 0);
    // The second position of the idle group follows an entry that its disk lacks.
    let positions = [(8, 0), (20, 1)].map(|(revision, index)| ResolvedPosition { revision, index });
    let replicas = vec![ResolvedReplica {
        group: 3,
        replica: 1,
        positions: positions.to_vec(),
    }];
    let mut batch = WriteBatch::new();
    ResolvedReplicas { replicas }.store(&mut batch);
    disks[2].engine.write(batch).unwrap();
    let (report, _) = recover(&disks);
    assert_eq!((report.complete_through, report.revision), (8, 20));
}

#[test]
fn later_term_wins_over_longer_log() {
    let (deposed, mut current) = (replica(1, &[5, 6, 9]), replica(2, &[5]));
    current.term = 2;
    current.put(7, &key(1));
    let (report, revisions) = recover([&deposed, &current]);
    assert_eq!((revisions[0], &*report.groups[0].data_dir), (7, "disk 2"));
    assert!(report.groups[0].has_quorum);
    assert_eq!(report.groups[0].complete_through, 7);
    assert!(!recover([&current]).0.groups[0].has_quorum);
}

#[test]
fn corrupt_state_falls_back_to_another_replica() {
    let (mut best, other) = (replica(1, &[5, 6]), replica(2, &[5]));
    let record = keys::current(STATE, vnode(&key(1)).0, &key(1));
    assert!(
        best.flush()
            .engine
            .corrupt_detectably(Space::State, &record)
    );
    let (report, revisions) = recover([&best, &other]);
    assert_eq!((revisions[0], report.groups[0].has_quorum), (5, false));
    assert!(report.warnings[0].contains("group 1 in disk 1 is unusable"));
    let refused = recover_with([&best], DEFAULTS).unwrap_err().to_string();
    assert!(refused.contains("no usable replica") && refused.contains("corrupt"));
}

#[test]
fn corrupt_log_is_used_up_to_the_damage() {
    let damaged = replica(1, &[5, 6, 7, 8]);
    assert!(damaged.engine.rot(Space::Log, &keys::entry(LOG, 3), 200));
    let (report, revisions) = recover([&damaged, &replica(2, &[5])]);
    assert_eq!((revisions[0], report.groups[0].has_quorum), (6, false));
    assert!(report.warnings[0].contains("group 1 in disk 1 is only partly usable"));
    assert_eq!(recover([&damaged, &replica(2, &[5, 6, 7])]).1[0], 7);
}

#[test]
fn missing_group_needs_the_flag() {
    let disks = cluster();
    let refused = recover_with(&disks[..2], RecoveryOptions::default()).unwrap_err();
    assert!(matches!(refused, RecoverError::MissingGroups { .. }));
    for expected in ["users, roles", "5 of 16 vnodes", "--allow-missing-groups"] {
        assert!(refused.to_string().contains(expected), "{refused}");
    }
    let (report, revisions) = recover(&disks[..2]);
    let lost = [(None, 5), (Some(0), 0)].map(|(group, vnodes)| MissingGroup {
        group,
        vnodes,
        partial_vnodes: 0,
    });
    assert_eq!(
        (&report.missing_groups[..], revisions),
        (&lost[..], [1, 2, 0])
    );
}

#[test]
fn backup_revision_covers_discarded_changes() {
    let mut disks = cluster();
    disks[0].put(5_000_000_000, &key(1));
    let options = RecoveryOptions {
        to_revision: Some(2),
        ..DEFAULTS
    };
    let (report, revisions) = recover_with(&disks, options).unwrap();
    assert_eq!((report.revision, revisions), (2, [1, 2, 0]));
    assert_eq!(report.backup_revision, 5_000_000_000);
}

#[test]
fn seals_do_not_outrank_writes() {
    for is_purged in [false, true] {
        let (mut sealed, current) = (replica(1, &[5]), replica(2, &[5, 6]));
        if is_purged {
            sealed.purge();
        }
        sealed.seal().seal();
        let (report, revisions) = recover([&sealed, &current]);
        assert_eq!((revisions[0], report.groups[0].has_quorum), (6, true));
        assert!(!report.warnings.concat().contains("conflicting"));
    }
}

#[test]
fn the_history_with_the_latest_write_wins_and_the_conflict_is_reported() {
    let (mut resumed, abandoned) = (replica(1, &[5]), replica(2, &[5, 6]));
    resumed.seal().forget(&transfer(1, [1, 2]));
    let read = |disks: &[&TestDisk], set_aside| {
        let options = RecoveryOptions {
            set_aside,
            ..DEFAULTS
        };
        let (report, revisions) = recover_with(disks.iter().copied(), options).unwrap();
        assert!(report.warnings[0].contains("group 1 has conflicting histories"));
        revisions[0]
    };
    assert_eq!(read(&[&resumed, &abandoned], false), 6);
    abandoned.set_aside(1, 2);
    assert_eq!(read(&[&resumed, &abandoned], false), 6);
    let mut other_group = TestDisk::new(2);
    other_group.put(8, &key(2));
    assert_eq!(read(&[&resumed, &abandoned, &other_group], false), 5);
    resumed.put(9, &key(1));
    assert_eq!(read(&[&resumed, &abandoned], false), 9);
    assert_eq!(read(&[&resumed, &abandoned], true), 6);
}

#[test]
fn different_committed_entries_are_reported() {
    let (mut one, other) = (replica(1, &[5, 6]), replica(2, &[5, 7, 8]));
    assert!(recover([&one, &other]).0.warnings.is_empty());
    one.flush();
    assert!(recover([&one, &other]).0.warnings[0].contains("writes that are in disk 1"));
}
