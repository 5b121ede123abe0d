//! The contract test suite, which runs against both engines.

mod bench;
mod cases;
mod prefix;

use bench::Bench;

/// Generates a test for each case and each engine.
macro_rules! contract {
    ($($case:ident),* $(,)?) => {
        mod memory {
            $(#[test] fn $case() { super::cases::$case(super::Bench::memory()); })*
        }
        mod rocks {
            $(#[test] fn $case() { super::cases::$case(super::Bench::rocks()); })*
        }
    };
}

contract!(
    reads_see_writes_on_return,
    a_batch_applies_in_order,
    spaces_are_isolated,
    appended_batches_apply_as_one,
    delete_range_is_half_open,
    multi_get_keeps_the_order,
    scans_run_in_both_directions,
    scans_seek_within_bounds,
    a_visit_continues_a_scan,
    scans_and_snapshots_see_no_later_write,
    a_snapshot_outlives_the_engine_handle,
    syncs_call_back_in_order,
    a_callback_may_use_the_engine,
    a_crash_keeps_what_was_synced,
    unlogged_batch_is_durable_after_a_flush,
    log_space_batch_is_always_logged,
    keys_and_values_may_be_any_bytes,
);
