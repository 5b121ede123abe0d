//! Random moves of key ranges between groups, compared with one undivided store.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;
use caucus_api::shard::{Adopt, Content, Delete, Freeze, Outcome, RequestId, Take, Write};
use caucus_api::{CommandBody, LeaseStepKind, WriteAction};
use caucus_planted::NameProfile;
use caucus_ring::{SPLIT_KEY_BYTES_MAX, Vnode, VnodeRanges, VnodeSet};
use proptest::prelude::*;

use super::super::departure::Departure;
use super::super::range_scan::{FirstKeys, KeyRange};
use super::super::versions::ReadAt;
use super::super::{MoveStep, WriteRejection, WriteVerdict};
use super::counts::{check_derived, whole};
use super::moves::{self, MoveGroup, VNODES, lease, put, vnode};

const KEYS: usize = 8;
const DIRECTORY: &[u8] = b"/a/b/";

/// Returns a key of one directory. The keys sort like their numbers.
fn key(number: usize) -> Bytes {
    static NAMES: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
        let profile = NameProfile::KEY.bytes_max(SPLIT_KEY_BYTES_MAX - DIRECTORY.len());
        let mut names = profile.names(1, KEYS + 1);
        names.sort();
        names
    });
    [DIRECTORY, &NAMES[number][..]].concat().into()
}

fn home() -> Vnode {
    vnode(&key(0))
}

/// Three groups, and what they should contain together.
struct SplitGroups {
    groups: [MoveGroup; 3],
    /// The owner of each key.
    owners: [usize; KEYS],
    /// The executed writes, by revision.
    writes: BTreeMap<u64, (usize, Write, Outcome)>,
    revision: u64,
    /// Examines a group in the middle of a move.
    inspect: fn(&MoveGroup),
}

impl SplitGroups {
    fn new() -> SplitGroups {
        let mut groups =
            [1, 2, 3].map(|id| MoveGroup::new(id, 0..if id == 1 { VNODES as u16 } else { 0 }));
        groups[0].write(
            1,
            &lease(
                u64::from(home().0) + u64::from(VNODES),
                LeaseStepKind::Grant,
            ),
        );
        SplitGroups {
            groups,
            owners: [0; KEYS],
            writes: BTreeMap::new(),
            revision: 1,
            inspect: |_| {},
        }
    }

    fn next(&mut self) -> u64 {
        self.revision += 1;
        self.revision
    }

    fn put(&mut self, number: usize) {
        let revision = self.next();
        let write = put(revision, &key(number), "value", 0);
        for (place, group) in self.groups.iter_mut().enumerate() {
            match group.write(revision, &write) {
                WriteVerdict::Done(outcome) if place == self.owners[number] => {
                    self.writes
                        .insert(revision, (number, write.clone(), outcome));
                }
                verdict => assert_eq!(verdict, WriteVerdict::Refused(WriteRejection::Moved)),
            }
        }
        assert!(self.writes.contains_key(&revision));
    }

    /// Writes or deletes any key in the group that owns it, without a record in `writes`.
    fn change(&mut self, key: &Bytes, is_delete: bool) {
        let revision = self.next();
        let mut write = put(revision, key, "value", 0);
        if is_delete {
            write.action = Some(WriteAction::Delete(Delete {}));
        }
        for group in &mut self.groups {
            group.write(revision, &write);
        }
    }

    /// Copies the keys from `first` to `last` that have the owner of `first`, and then completes or aborts the move.
    fn move_keys(&mut self, (first, last): (usize, usize), to: usize, is_aborted: bool) {
        let (from, number) = (self.owners[first], self.next());
        let Ok([source, target]) = self.groups.get_disjoint_mut([from, to]) else {
            return;
        };
        let published = source.rig.published.clone();
        let range = VnodeRanges::range(home(), &key(first), &key(last + 1));
        let keys = published.view().scope.owned.intersection(&range);
        let (r#move, vnodes, sender) = (number, Bytes::from(keys.to_packed()), 1);
        let adopt = Adopt {
            r#move,
            vnodes: vnodes.clone(),
            sender,
            resumes: false,
        };
        assert_eq!(target.moves(CommandBody::Adopt(adopt)), MoveStep::Done);
        let routing = published.view().scope.routing.clone().unwrap();
        let mut copy = Departure::new(
            keys,
            routing,
            (from as u32 + 1, to as u32 + 1),
            &published.view(),
        );
        let mut parts = Vec::from_iter(std::iter::from_fn(|| copy.read(true).unwrap()));
        assert_eq!(
            source.moves(CommandBody::Freeze(Freeze { r#move, vnodes })),
            MoveStep::Done
        );
        assert!(copy.start_next_pass(true, &published.view()).unwrap());
        parts.extend(std::iter::from_fn(|| copy.read(true).unwrap()));
        for (part, number) in parts.into_iter().chain([copy.end().unwrap()]).zip(0..) {
            let content = Content {
                r#move,
                sender,
                number,
                ..part
            };
            assert_eq!(target.moves(CommandBody::Content(content)), MoveStep::Done);
        }
        (self.inspect)(source);
        (self.inspect)(target);
        if is_aborted {
            // The next Adopt of the target discards its copy.
            return assert_eq!(source.moves(CommandBody::Thaw(number)), MoveStep::Done);
        }
        let take = Write {
            id: Some(RequestId::default()),
            action: Some(WriteAction::Take(Take { r#move })),
            ..Write::default()
        };
        assert_eq!(target.write(number, &take), WriteVerdict::Stepped);
        assert_eq!(source.moves(CommandBody::LetGo(number)), MoveStep::Done);
        for owner in self.owners[first..=last]
            .iter_mut()
            .filter(|owner| **owner == from)
        {
            *owner = to;
        }
    }

    /// Checks that each group lists and counts exactly its own keys at a revision.
    fn check_listings(&self, at: u64) {
        let versions = self.writes.range(..=at);
        let expected: BTreeMap<usize, u64> = versions.map(|(at, (key, ..))| (*key, *at)).collect();
        for (place, group) in self.groups.iter().enumerate() {
            let (view, scope) = (group.rig.view(), group.rig.published.view().scope.clone());
            let range = KeyRange {
                reader: &**view.engine(),
                storage: view.storage(),
                vnodes: &scope.owned.within(&VnodeSet::single(home())),
                start: &key(1),
                end: &key(KEYS - 1),
                when: ReadAt::Revision(at),
                routing: scope.routing.as_ref(),
            };
            let mut scan = range.scan(1, &FirstKeys::new()).unwrap();
            let found = std::iter::from_fn(|| scan.next_record().unwrap());
            let found: Vec<_> = found
                .map(|(key, stored)| (key, stored.record.mod_revision))
                .collect();
            let own = expected
                .range(1..KEYS - 1)
                .filter(|(key, _)| self.owners[**key] == place);
            assert_eq!(
                found,
                Vec::from_iter(own.map(|(number, at)| (key(*number), *at)))
            );
            let totals = range.count::<caucus_engine::Error>(&FirstKeys::new(), &mut |_| Ok(()));
            assert_eq!(totals.unwrap().keys, found.len() as u64);
        }
    }
}

/// Compares a group's derived counts with scans, now and at every revision. Returns the number of derived counts.
fn check_counts(group: &MoveGroup) -> usize {
    let view = group.rig.published.view();
    let (snapshot, owned) = (
        view.engine.snapshot(),
        view.scope.owned.within(&view.occupied),
    );
    let (all, mut derived) = (whole(&view, snapshot.as_ref(), &owned), 0);
    for when in (1..=view.highest)
        .map(ReadAt::Revision)
        .chain([ReadAt::Now])
    {
        for (start, end) in &[(Bytes::new(), Bytes::new()), (key(2), key(KEYS - 2))] {
            let range = KeyRange {
                start,
                end,
                when,
                ..all
            };
            derived += usize::from(check_derived(range, &view.key_counts));
        }
    }
    derived
}

#[test]
fn idempotency_keys_that_come_with_a_range_count_as_copies() {
    let mut all = SplitGroups::new();
    let revision = all.next();
    let write = Write {
        fingerprint: 7,
        ..put(revision, &key(0), "value", 0)
    };
    all.groups[0].done(revision, &write);
    all.move_keys((4, KEYS - 1), 1, false);
    let groups = all.groups.map(MoveGroup::restart);
    let counts = groups.map(|group| group.rig.published.view().idempotency);
    assert_eq!(
        counts.map(|it| (it.count, it.copies)),
        [(1, 0), (1, 1), (0, 0)]
    );
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::with_cases(60)
    })]

    #[test]
    fn derived_counts_equal_scans_at_every_revision_and_during_moves(
        steps in prop::collection::vec((0..10, 0..KEYS, 0..KEYS, 0..3_usize), 1..30),
    ) {
        let mut all = SplitGroups::new();
        all.inspect = |group| _ = check_counts(group);
        (1..KEYS).for_each(|number| all.put(number));
        prop_assert!(check_counts(&all.groups[0]) > KEYS);
        for (kind, one, other, group) in steps {
            match kind {
                0..5 => all.change(&key(one), kind < 2),
                5 => {
                    // Another directory, in the same vnode or in the next one.
                    let nearby = (home().0 + one as u16 % 2) % VNODES as u16;
                    all.change(&moves::key(nearby, other % 2), group == 0);
                }
                6..9 => all.move_keys((one.min(other), one.max(other)), group, kind == 8),
                _ => all.groups = all.groups.map(MoveGroup::restart),
            }
        }
        all.groups.iter().for_each(all.inspect);
    }

    #[test]
    fn ranges_move_with_their_history_and_requests_but_without_leases(
        steps in prop::collection::vec((0..8, 0..KEYS, 0..KEYS, 0..3_usize), 1..40),
    ) {
        let mut all = SplitGroups::new();
        for (kind, one, other, group) in steps {
            match kind {
                0..4 => all.put(one),
                4..7 => all.move_keys((one.min(other), one.max(other)), group, kind == 6),
                _ => all.groups = all.groups.map(MoveGroup::restart),
            }
        }
        (1..=all.revision).for_each(|at| all.check_listings(at));
        for (number, write, outcome) in all.writes.clone().into_values() {
            let revision = all.next();
            prop_assert_eq!(all.groups[all.owners[number]].done(revision, &write), outcome);
        }
        let id = u64::from(home().0) + u64::from(VNODES);
        let has_lease = all.groups.each_ref().map(|it| it.rig.published.leases().get(id).is_some());
        prop_assert_eq!(has_lease, [true, false, false]);
    }
}
