//! The runs that CI executes, with three kinds of fault each.

use crate::nemesis::Fault;
use crate::{RUN, run};

#[test]
fn nodes_are_killed_and_cut_off() {
    run(1, &[Fault::Kill, Fault::CutNode, Fault::Resets], RUN);
}

#[test]
fn nodes_are_paused_and_cannot_send() {
    run(2, &[Fault::Pause, Fault::PauseLong, Fault::Dumb], RUN);
}

#[test]
fn all_nodes_are_killed_and_disks_are_full() {
    run(3, &[Fault::KillAll, Fault::CutPair, Fault::FullDisk], RUN);
}

/// A node whose disk has failed must not keep running without its replicas.
#[test]
fn disks_are_slow_or_fail() {
    run(4, &[Fault::SlowSync, Fault::FailSync, Fault::Kill], RUN);
}

#[test]
fn clocks_are_skewed_and_nodes_cannot_receive() {
    run(5, &[Fault::ClockOff, Fault::ClockRate, Fault::Deaf], RUN);
}

#[test]
fn nodes_lose_their_data_and_the_network_is_slow() {
    run(6, &[Fault::Wipe, Fault::Delay, Fault::Kill], RUN);
}
