//! The pause test: the nodes' threads sleep at random where they access shared state, while the keys in use change their
//! groups. `tests/long/pauses` sets `PAUSES_SEED` and `PAUSES_SECONDS` for each of its rounds.

mod clients;
mod mixes;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use caucus_tests::layout::LayoutChanger;
use caucus_tests::servers::Servers;
use caucus_tests::wait::Stopwatch;

use self::mixes::WorkloadMix;
use crate::scene::RunContext;
use crate::soak::number;
use crate::{HistorySaver, ending, join, judge, spawn, watchers};

/// The time by which a busy machine may prolong a run that lacks some kind of response.
const OVERTIME_MAX: Duration = Duration::from_secs(300);
const PAUSES_PER_NODE_MIN: usize = 50;

#[test]
fn histories_are_consistent_while_threads_pause() {
    let seed = number("PAUSES_SEED").unwrap_or(0);
    let duration = Duration::from_secs(number("PAUSES_SECONDS").unwrap_or(10));
    let (mix, nodes) = WorkloadMix::of_seed(seed);
    let mut servers = Servers::start_pausing(nodes, seed);
    let addresses = servers.nodes().map(|node| servers.address(node));
    let scene = Arc::new(RunContext::new(seed, addresses.collect(), servers.nodes()));
    let saver = HistorySaver(Arc::clone(&scene));
    let until = Arc::new(AtomicU64::new(0));
    let _stopper = ClientStopper(&scene, &until);

    let mut layout = LayoutChanger::new(&mut servers, seed);
    let residents = clients::resident_directories(&mut layout);
    let actors = mix.start_actors(&scene, &residents);
    let mut observers = mix.start_watchers(&scene, &until);
    let (begun, mut cycles) = (Stopwatch::start(), 0);
    loop {
        mix.change_layout(&scene, &mut layout, &residents);
        cycles += 1;
        if begun.elapsed() >= duration {
            let missing = mix.missing_responses(&scene.recorder.history());
            if missing.is_empty() {
                break;
            }
            let is_late = begun.elapsed() > duration + OVERTIME_MAX;
            assert!(!is_late, "too few successful {missing:?}");
        }
    }
    scene.recorder.end();
    actors.into_iter().for_each(join);

    until.store(ending::last(&servers, &scene), Ordering::Release);
    let last = Arc::clone(&until);
    // This watch reveals the writes with an unknown outcome. During the run, it would keep every group's feed busy.
    let reveal = move |scene: &RunContext| watchers::watch(scene, 9, "/p/", &last);
    observers.push(spawn(&scene, reveal));
    LayoutChanger::new(&mut servers, seed).await_condition("the watches to end", || {
        observers.iter().all(|observer| observer.is_finished())
    });
    observers.into_iter().for_each(join);
    let pauses = Vec::from_iter(servers.nodes().map(|node| servers.pauses(node)));
    eprintln!("seed {seed}: {mix:?}, {cycles} cycles of changes, pauses by node: {pauses:?}");
    judge(&saver);
    assert!(pauses.iter().all(|count| *count >= PAUSES_PER_NODE_MIN));
    ending::every_key_is_free(&servers);
    ending::replicas_agree(&servers);
}

/// Stops the clients and the watchers of a failed run.
struct ClientStopper<'r>(&'r RunContext, &'r AtomicU64);

impl Drop for ClientStopper<'_> {
    fn drop(&mut self) {
        self.0.recorder.end();
        self.1.store(1, Ordering::Release);
    }
}
