//! Tests of the conversion of inline values to separately stored ones.

use std::sync::Arc;

use caucus_api::shard::{Convert, Listed};
use caucus_api::{CommandBody, shard::List};
use caucus_engine::Engine;
use caucus_engine::keys::state_kind;

use super::super::packing::SEPARATE_BYTES_MIN;
use super::harness::StateHarness;
use super::moves::VNODES;
use super::pods::{PodStore, VALUE_BYTES, key, page};

const PODS: usize = 20;
/// Six records.
const STEP_BYTES: usize = 6 * VALUE_BYTES;

/// Builds a group at the previous format level in which each pod has a current and a historical value.
fn unconverted(size: usize) -> PodStore {
    let mut pods = PodStore::unconverted(1, 0..VNODES as u16);
    pods.write_all((0..size).chain(0..size).map(key));
    assert_eq!(pods.side.rig.pairs_of(state_kind::VALUE), 0);
    pods
}

/// Returns everything that a client can read, and the hash of the state.
fn contents(pods: &PodStore) -> (Vec<Listed>, u128) {
    let at = |revision| {
        pods.list(&List {
            revision,
            hash: true,
            ..page(1000)
        })
    };
    let hash = pods.side.rig.published.view().applied.hash;
    ((1..=pods.revision).map(at).collect(), hash)
}

fn assert_converted(pods: &PodStore) {
    let kinds = [state_kind::CURRENT, state_kind::HISTORY];
    for (key, stored) in pods.side.rig.dump() {
        assert!(!kinds.contains(&key[0]) || stored.len() < SEPARATE_BYTES_MIN);
    }
    assert_eq!(pods.side.rig.check_values(), Ok(()));
}

#[test]
fn a_crash_at_each_step_loses_nothing_and_the_conversion_resumes() {
    let steps = (2 * PODS).div_ceil(6);
    for (taken, kept) in (0..=steps).flat_map(|taken| (0..=taken).map(move |kept| (taken, kept))) {
        let mut pods = unconverted(PODS);
        let before = contents(&pods);
        pods.engine.sync(Box::new(Result::unwrap));
        (0..taken).for_each(|_| assert!(pods.side.convert(STEP_BYTES)));
        let crashed = pods.engine.crash_with(kept as u64);
        pods.side.rig = StateHarness::open(Arc::new(crashed), 1, 1000, 0);
        assert_eq!(contents(&pods), before, "{kept} of {taken} steps");
        assert_eq!(pods.side.rig.check_values(), Ok(()));
        assert_eq!(pods.side.rig.published.view().separates_values, kept > 0);
        let resumed = (0..).take_while(|_| pods.side.convert(STEP_BYTES)).count();
        assert_eq!(resumed, steps - kept);
        assert_eq!(contents(&pods), before);
        assert_converted(&pods);
    }
}

#[test]
fn writes_and_snapshots_between_steps_leave_no_inline_value() {
    let (mut pods, mut inline) = (unconverted(PODS), unconverted(PODS));
    let mut turn = 0;
    while pods.side.convert(STEP_BYTES) {
        // One key on each side of the position.
        for pods in [&mut pods, &mut inline] {
            pods.write_all([turn, PODS - 1 - turn].map(key).into_iter());
        }
        pods.side.rig = pods.side.rig.restore();
        assert_eq!(contents(&pods), contents(&inline));
        turn += 1;
    }
    assert_converted(&pods);
}

#[test]
fn the_conversion_writes_each_value_once() {
    for size in [100, 800] {
        let mut pods = unconverted(size);
        let work = pods.work(|pods| while pods.side.convert(STEP_BYTES) {});
        assert_eq!(work.values_written, 2 * size);
        assert!(work.reads < 10 * size, "{work:?}");
        let until = vec![state_kind::HISTORY].into();
        let outdated = CommandBody::Convert(Convert { until });
        let work = pods.work(|pods| _ = pods.side.step::<()>(outdated));
        assert_eq!((work.reads, work.values_written), (1, 0));
        assert!(!pods.side.convert(STEP_BYTES));
    }
}
