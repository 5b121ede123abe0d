//! A vnode move whose source and target have stopped at different steps.

use bytes::Bytes;
use caucus_api::shard::{Adopt, Content, Freeze, MovedKey, Put, Record, Take};
use caucus_api::txn::TxnBuilder;
use caucus_api::{CommandBody, WriteAction};
use caucus_ring::{VnodeRanges, VnodeSet};
use prost::Message;

use super::disk::*;

/// A move of vnodes or key ranges.
pub(super) struct TestMove {
    pub(super) number: u64,
    /// The source and the target.
    pub(super) groups: (u32, u32),
    /// The moving keys, which include the [`key`] of group 1.
    pub(super) keys: VnodeRanges,
    /// The source and the target write that key 10 and 30 revisions above this one.
    pub(super) after: u64,
}

impl TestMove {
    pub(super) fn freeze(&self) -> CommandBody {
        CommandBody::Freeze(Freeze {
            r#move: self.number,
            vnodes: self.keys.to_packed().into(),
        })
    }

    /// Appends this many steps to the logs of the source and the target.
    pub(super) fn run(&self, disks: &mut [TestDisk; 3], steps: (usize, usize)) {
        let record = Record {
            mod_revision: self.after + 10,
            ..Record::default()
        };
        for step in 0..steps.0 {
            let source = &mut disks[self.groups.0 as usize - 1];
            match step {
                0 => source.put(record.mod_revision, &key(1)),
                1 => source.append(self.freeze()),
                _ => source.append(CommandBody::LetGo(self.number)),
            };
        }
        let (target, r#move) = (&mut disks[self.groups.1 as usize - 1], self.number);
        for step in 0..steps.1 {
            match step {
                0 => target.append(CommandBody::Adopt(Adopt {
                    r#move,
                    vnodes: self.keys.to_packed().into(),
                    sender: 1,
                    resumes: false,
                })),
                1 => target.append(CommandBody::Content(Content {
                    r#move,
                    sender: 1,
                    keys: vec![MovedKey {
                        key: key(1),
                        record: record.encode_to_vec().into(),
                        packed_value: Bytes::new(),
                    }],
                    complete: true,
                    ..Content::default()
                })),
                2 => {
                    let take = WriteAction::Take(Take { r#move });
                    target.write(self.after + 20, &Bytes::new(), take)
                }
                _ => target.put(self.after + 30, &key(1)),
            };
        }
    }
}

/// Moves the key of group 1 to group 2, with this many steps in each group.
fn moved(source_steps: usize, target_steps: usize) -> [TestDisk; 3] {
    let mut disks = cluster();
    let vnode_move = TestMove {
        number: 7,
        groups: (1, 2),
        keys: VnodeSet::single(vnode(&key(1))).into(),
        after: 0,
    };
    vnode_move.run(&mut disks, (source_steps, target_steps));
    disks
}

#[test]
fn vnode_is_read_from_its_latest_complete_copy() {
    // A row is the progress of the source, and a column that of the target.
    let expected = [
        [1, 1, 1, 10, 30],
        [10, 10, 10, 10, 30],
        [10, 10, 10, 10, 30],
        [0, 0, 10, 10, 30],
    ];
    for (source, row) in expected.iter().enumerate() {
        for (target, revision) in row.iter().enumerate() {
            let (report, revisions) = recover(&moved(source, target));
            assert_eq!(revisions, [*revision, 2, 3], "steps {source} and {target}");
            let lost: u32 = report.missing_groups.iter().map(|lost| lost.vnodes).sum();
            assert_eq!(lost, u32::from(*revision == 0));
        }
    }
}

/// Moves keys from group 1 to group 2 with the content that the source really sends.
fn copy_and_take([source, target, _]: &mut [TestDisk; 3], keys: VnodeRanges) {
    target.append(CommandBody::Adopt(Adopt {
        r#move: 7,
        vnodes: keys.to_packed().into(),
        sender: 1,
        resumes: false,
    }));
    let mut departure = source.departure(keys, (1, 2));
    let parts = [
        departure.read(false).unwrap().unwrap(),
        departure.end().unwrap(),
    ];
    for (part, number) in parts.into_iter().zip(0..) {
        target.append(CommandBody::Content(Content {
            r#move: 7,
            sender: 1,
            number,
            ..part
        }));
    }
    let take = WriteAction::Take(Take { r#move: 7 });
    target.write(80, &Bytes::new(), take).purge();
}

#[test]
fn moved_transaction_is_cut_if_its_first_owner_is_lost_and_a_participant_lags() {
    let (mut disks, txn) = (cluster(), transfer(50, [1, 3]));
    disks[0].settle(70, &txn).forget(&txn).purge();
    copy_and_take(&mut disks, VnodeSet::single(vnode(&key(1))).into());
    let (report, revisions) = recover(&disks[1..]);
    assert_eq!((report.limited_by_group, revisions), (Some(3), [1, 2, 3]));
}

#[test]
fn single_group_transaction_is_cut_if_a_move_divided_it_and_the_source_lags() {
    let (mut disks, end) = (cluster(), Bytes::from([&key(1)[..], b"2"].concat()));
    let both = TxnBuilder::new().put(&key(1), Put::default());
    let both = both.put(&end, Put::default()).build();
    disks[0].write(70, &key(1), WriteAction::Txn(both)).purge();
    copy_and_take(&mut disks, VnodeRanges::range(vnode(&end), &key(1), &end));
    [disks[0], _, _] = cluster();
    let (report, revisions) = recover(&disks);
    assert_eq!((report.limited_by_group, revisions), (Some(1), [1, 2, 3]));
}
