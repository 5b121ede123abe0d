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
    spaces_are_apart,
    appended_batches_are_one,
    delete_range_is_half_open,
    multi_get_keeps_the_order,
    scans_go_both_ways,
    scans_seek_within_bounds,
    a_visit_continues_a_scan,
    scans_and_snapshots_see_no_later_write,
    a_snapshot_outlives_the_engine_handle,
    syncs_call_back_in_order,
    a_callback_may_use_the_engine,
    a_crash_keeps_what_was_synced,
    an_unlogged_batch_lives_from_its_flush_on,
    a_batch_of_the_log_is_logged_in_any_case,
    keys_and_values_may_be_any_bytes,
);
