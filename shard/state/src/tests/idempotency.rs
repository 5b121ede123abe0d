//! Tests of the idempotency records of format level 14, and of the change to that level.

use std::collections::BTreeMap;

use caucus_api::shard::{Batch, CopiedRequests, Ingest, RequestCursor, Unit, Write};
use caucus_api::{CommandBody, IngestStep};
use caucus_engine::keys::state_kind;
use caucus_ring::{Vnode, VnodeSet};
use proptest::prelude::*;
use prost::Message;

use super::moves::{MoveGroup, begin, counted_group, key, move_vnodes, put};
use crate::idempotency::{INDEXED_FROM_MS as ORIGIN, RequestChunk, list_requests};
use crate::{AppliedBatch, MoveStep, WriteVerdict};

const WINDOW_MS: u64 = 1000;
const VNODE: u16 = 3;

/// Applies one batch of keyed puts, and returns for each whether it was executed.
fn send(group: &mut MoveGroup, time_ms: u64, ids: impl Iterator<Item = u64>) -> Vec<bool> {
    let (first_revision, key) = (group.rig.published.view().highest + 1, key(VNODE, 0));
    let keyed = |id| Write {
        fingerprint: 7,
        ..put(id, &key, "value", 0)
    };
    let batch = Batch {
        first_revision,
        writes: ids.map(|id| keyed(id).encode_to_vec().into()).collect(),
        time_ms,
        forget_before_ms: time_ms.saturating_sub(WINDOW_MS),
        ..Batch::default()
    };
    let applied: AppliedBatch = group.step(CommandBody::Batch(batch)).unwrap();
    let is_executed = |verdict| match verdict {
        WriteVerdict::Done(outcome) => outcome.revision >= first_revision,
        other => panic!("{other:?}"),
    };
    applied.verdicts.into_iter().map(is_executed).collect()
}

/// Returns the numbers of records and of index entries.
fn stored(group: &MoveGroup) -> [usize; 2] {
    let chunks = group
        .rig
        .dump()
        .into_iter()
        .filter(|(key, _)| key[0] == state_kind::IDEMPOTENT);
    let chunks = chunks.map(|(key, value)| {
        RequestChunk::decode(0, &[&[0; 4], &key[..]].concat(), value.into()).unwrap()
    });
    let counts = [
        chunks.map(|it| it.records.len()).sum(),
        group.rig.pairs_of(state_kind::IDEMPOTENCY_INDEX),
    ];
    assert_eq!(group.rig.published.view().idempotency.count, counts[0]);
    counts
}

#[test]
fn records_of_level_13_keep_their_window_at_level_14() {
    let mut group = MoveGroup::new(1, 0..8);
    send(&mut group, 100, 0..1);
    assert_eq!(stored(&group), [1, 0]);
    assert_eq!(send(&mut group, ORIGIN + 200, 0..2), [false, true]);
    // A leader with an outdated map cannot return the group to level 13.
    assert_eq!(send(&mut group, 300, 0..3), [false, false, true]);
    let mut group = group.restart();
    assert_eq!(stored(&group), [3, 2]);
    assert_eq!(send(&mut group, ORIGIN + 1100, 0..2), [false, false]);
    assert_eq!(send(&mut group, ORIGIN + 1101, 0..2), [true, false]);
    assert_eq!(stored(&group), [3, 3]);
}

#[test]
fn a_retry_in_the_same_entry_finds_its_record() {
    for time in [0, ORIGIN] {
        let mut group = MoveGroup::new(1, 0..8);
        send(&mut group, time, 0..1);
        send(&mut group, time, (1..60).flat_map(|id| [id, id, 1]));
        assert_eq!(stored(&group)[0], 60);
    }
}

#[test]
fn a_move_to_a_younger_group_keeps_the_ages() {
    let (mut from, mut to) = (MoveGroup::new(1, 0..8), MoveGroup::new(2, 8..16));
    send(&mut from, 5000, 0..1);
    send(&mut from, ORIGIN + 5300, 1..2);
    send(&mut from, ORIGIN + 5900, 0..0);
    send(&mut to, ORIGIN, 0..0);
    move_vnodes(&mut from, &mut to, &VnodeSet::single(Vnode(VNODE)), 10);
    let mut to = to.restart();
    assert_eq!(send(&mut to, ORIGIN + 100, 0..2), [false, false]);
    assert_eq!(send(&mut to, ORIGIN + 101, 0..2), [true, false]);
    assert_eq!(send(&mut to, ORIGIN + 401, 0..2), [false, true]);
}

#[test]
fn a_promotion_replaces_the_records_and_keeps_the_ages() {
    let (mut primary, mut standby) = (MoveGroup::new(1, 0..8), MoveGroup::new(1, 0..8));
    send(&mut primary, ORIGIN, 2999..3000);
    send(&mut primary, ORIGIN + 900, 0..0);
    send(&mut standby, ORIGIN, 0..3000);
    let page = list_requests(
        &primary.rig.published.view(),
        RequestCursor::default(),
        1,
        0,
    );
    let copied = CopiedRequests {
        requests: page.unwrap().requests,
        replaces: true,
        time_ms: ORIGIN,
    };
    let steps = [
        IngestStep::Begin(Unit {}),
        IngestStep::Requests(copied),
        IngestStep::End(Unit {}),
    ];
    for (number, step) in (1..).zip(steps) {
        let ingest = Ingest {
            driver: 1,
            number,
            step: Some(step),
            ..Ingest::default()
        };
        assert_eq!(standby.moves(CommandBody::Ingest(ingest)), MoveStep::Done);
    }
    assert!((2470..=2500).contains(&stored(&standby)[1]));
    let now = standby.rig.published.view().idempotency.time;
    assert_eq!(send(&mut standby, now + 100, 2998..3000), [true, false]);
    assert_eq!(send(&mut standby, now + 101, 2998..3000), [false, true]);
}

#[test]
fn a_key_that_is_reused_before_its_deletion_holds_again() {
    for origin in [0, ORIGIN] {
        let mut group = MoveGroup::new(1, 0..8);
        send(&mut group, origin, 0..2000);
        assert_eq!(send(&mut group, ORIGIN + 2000, 1999..2000), [true]);
        assert!((1470..=1498).contains(&stored(&group)[0]));
        for _ in 0..3 {
            assert_eq!(send(&mut group, ORIGIN + 2000, 1999..2000), [false]);
        }
        assert_eq!(stored(&group), [1, 1]);
    }
}

#[test]
fn the_work_of_a_start_a_freeze_and_an_entry_is_independent_of_the_records() {
    let [few, many] = [600, 6000].map(|count| {
        let (mut group, counter) = counted_group(1, 0..8);
        send(&mut group, ORIGIN, 0..count);
        send(&mut group, ORIGIN + 1, count..count + 1);
        counter.take();
        let mut group = group.restart();
        let start = counter.take().reads;
        let mut copy = begin(&group, &VnodeSet::single(Vnode(VNODE)));
        while copy.read(false).unwrap().is_some() {}
        counter.take();
        assert!(
            copy.start_next_pass(true, &group.rig.published.view())
                .unwrap()
        );
        while copy.read(false).unwrap().is_some() {}
        let freeze = counter.take().reads;
        send(&mut group, ORIGIN + 5000, 0..1);
        let entry = counter.take();
        [start, freeze, entry.reads, entry.writes]
    });
    assert_eq!(few, many);
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::with_cases(12)
    })]

    #[test]
    fn a_key_holds_for_exactly_its_window_with_and_without_restarts(
        upgrade in 0..10_usize,
        steps in prop::collection::vec((0..700_u64, 0..900_u64, prop::sample::select(vec![0, 3, 3, 800_u64])), 16),
    ) {
        let (mut steady, mut restarted) = (MoveGroup::new(1, 0..8), MoveGroup::new(1, 0..8));
        let (mut now, mut executed) = (0, BTreeMap::new());
        for (number, (pause, first, count)) in steps.into_iter().enumerate() {
            now += pause;
            executed.retain(|_, at| *at + WINDOW_MS >= now);
            let ids = first..first + count;
            let expected = Vec::from_iter(ids.clone().map(|id| !executed.contains_key(&id)));
            ids.clone().for_each(|id| _ = executed.entry(id).or_insert(now));
            restarted = restarted.restart();
            let time = if number < upgrade { now } else { ORIGIN + now };
            for group in [&mut steady, &mut restarted] {
                prop_assert_eq!(&send(group, time, ids.clone()), &expected);
            }
        }
        prop_assert_eq!(stored(&steady), stored(&restarted));
        prop_assert!(steady.rig.logical_state() == restarted.rig.logical_state());
    }
}
