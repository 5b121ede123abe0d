//! Each test runs two threads in every interleaving.

use std::sync::Arc;

use loom::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::failure_streak::FailureStreak;
use crate::leading::Latest;
use crate::overdue::{Overdue, SILENT_TICKS};
use crate::placement::Leading;
use crate::published::PublishedU64;

fn race<T: Default + 'static>(prepare: fn(&T), threads: [fn(&T); 2], check: fn(&T)) {
    for threads in [threads, [threads[1], threads[0]]] {
        loom::model(move || {
            let state = Arc::new(T::default());
            prepare(&state);
            let threads = threads.map(|run| {
                let state = state.clone();
                loom::thread::spawn(move || run(&state))
            });
            for thread in threads {
                thread.join().unwrap();
            }
            check(&state);
        });
    }
}

#[test]
fn a_published_number_shows_the_changes_before_it() {
    race::<(AtomicU64, PublishedU64)>(
        |_| {},
        [
            |(state, index)| {
                state.store(1, Relaxed);
                index.set(1);
                state.store(2, Relaxed);
                index.raise(2);
            },
            |(state, index)| assert!(index.get() <= state.load(Relaxed)),
        ],
        |_| {},
    );
}

#[test]
fn a_raised_number_never_decreases() {
    race::<PublishedU64>(
        |_| {},
        [|it| it.raise(1), |it| it.raise(2)],
        |it| assert_eq!(it.get(), 2),
    );
}

#[test]
fn a_leader_stays_with_its_term() {
    const OLD: Leading = Leading { node: 3, term: 5 };
    const NEW: Leading = Leading { node: 1, term: 7 };
    race::<Latest>(
        |_| {},
        [|it| it.observe(OLD), |it| it.observe(NEW)],
        |it| assert_eq!(it.get(), NEW),
    );
    race::<Latest>(
        |it| it.observe(OLD),
        [
            |it| it.observe(NEW),
            |it| assert!([OLD, NEW].contains(&it.get())),
        ],
        |_| {},
    );
}

#[test]
fn two_distant_failures_are_no_streak() {
    race::<FailureStreak>(
        |it| it.extend(1000),
        [|it| it.extend(60_000), |it| assert!(!it.is_long(60_000))],
        |_| {},
    );
}

#[test]
fn a_success_ends_a_streak() {
    race::<FailureStreak>(
        |it| it.extend(1000),
        [|it| it.extend(5000), FailureStreak::end],
        |it| assert!(!it.is_long(5000)),
    );
}

#[test]
fn a_peer_that_has_responded_is_not_silent() {
    race::<Overdue>(
        |it| {
            it.expect();
            for ticks in 1..SILENT_TICKS {
                assert_eq!(it.tick(), ticks);
            }
        },
        [|it| _ = it.tick(), Overdue::clear],
        |it| assert!(!it.is_silent() && it.tick() == 0),
    );
}
