//! The runs that CI executes, with three kinds of fault each.

use crate::nemesis::NemesisFault;
use crate::{RUN, run};

#[test]
fn histories_are_linearizable_under_crashes_and_partitions() {
    run(
        1,
        &[
            NemesisFault::Kill,
            NemesisFault::CutNode,
            NemesisFault::Resets,
        ],
        RUN,
    );
}

#[test]
fn nodes_are_paused_and_cannot_send() {
    run(
        2,
        &[
            NemesisFault::Pause,
            NemesisFault::PauseLong,
            NemesisFault::BlockOutbound,
        ],
        RUN,
    );
}

#[test]
fn all_nodes_are_killed_and_disks_are_full() {
    run(
        3,
        &[
            NemesisFault::KillAll,
            NemesisFault::CutPair,
            NemesisFault::FullDisk,
        ],
        RUN,
    );
}

/// A node whose disk has failed must not keep running without its replicas.
#[test]
fn disks_are_slow_or_fail() {
    run(
        4,
        &[
            NemesisFault::SlowSync,
            NemesisFault::FailSync,
            NemesisFault::Kill,
        ],
        RUN,
    );
}

#[test]
fn clocks_are_skewed_and_nodes_cannot_receive() {
    run(
        5,
        &[
            NemesisFault::ClockOff,
            NemesisFault::ClockRate,
            NemesisFault::BlockInbound,
        ],
        RUN,
    );
}

#[test]
fn nodes_lose_their_data_and_the_network_is_slow() {
    run(
        6,
        &[NemesisFault::Wipe, NemesisFault::Delay, NemesisFault::Kill],
        RUN,
    );
}
