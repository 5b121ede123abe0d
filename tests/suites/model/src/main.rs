//! Explicit-state models of the protocols between groups: revisions, transactions, reads, watches, moves,
//! leases. Each rule has a case that fails without it; see `README.md`.

mod case;
mod checker;
mod deferred_reads;
mod early_grants;
mod entries;
mod feed;
mod fingerprint;
mod followed_changes;
mod follower_reads;
mod global_reads;
mod history;
mod holds;
mod key_ages;
mod latches;
mod lease;
mod lock_fairness;
mod lock_places;
mod lock_waits;
mod marks;
mod moved_leases;
mod moves;
mod oracle;
mod pins;
mod promotion;
mod ranges;
mod read_ahead;
mod read_waits;
mod recovery;
mod relocated_history;
mod replicas;
mod requests;
mod resumed_copy;
mod revisions;
mod revoke;
mod rollbacks;
mod routing_rules;
mod settle;
mod shared_catch_up;
mod shared_frontier;
mod splits;
mod store;
mod timelines;
mod unnumbered_steps;
mod visited;

use case::ModelCase;

/// This allocator uses huge pages, which make the random accesses to the visited states faster.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Declares the model families, and generates one test for each.
macro_rules! families {
    ($($family:ident)*) => {
        fn cases() -> Vec<ModelCase> {
            [$($family::cases()),*].into_iter().flatten().collect()
        }

        /// Returns the cases of the family with this name, or else those whose name contains it.
        fn select(name: &str) -> Vec<ModelCase> {
            match name {
                $(stringify!($family) => $family::cases(),)*
                _ => cases().into_iter().filter(|case| case.name.contains(name)).collect(),
            }
        }

        #[cfg(test)]
        mod model_cases {
            $(#[test]
            fn $family() {
                super::run(&super::$family::cases());
            })*
        }
    };
}

families!(oracle store lease entries requests key_ages ranges history feed marks revoke moves moved_leases replicas rollbacks routing_rules relocated_history settle recovery splits follower_reads global_reads lock_waits unnumbered_steps early_grants lock_fairness lock_places latches holds followed_changes promotion timelines read_waits shared_catch_up shared_frontier read_ahead resumed_copy deferred_reads pins);

fn main() {
    let filter = std::env::args().nth(1).unwrap_or_default();
    let trace = std::env::var_os("TRACE").is_some();
    let mut wrong = 0;
    for case in &select(&filter) {
        wrong += usize::from(!case.run(case::bounds(), true, trace));
    }
    if wrong > 0 {
        eprintln!("{wrong} cases had an unexpected result");
        std::process::exit(1);
    }
}

#[cfg(test)]
fn run(cases: &[ModelCase]) {
    /// The fast tier explores only this many states of a case, which are those with the shortest paths.
    const FAST_TIER_STATES_MAX: u64 = 50_000;

    let (mut bounds, is_exhaustive) = (case::bounds(), caucus_sample::is_full());
    if !is_exhaustive {
        bounds.states = FAST_TIER_STATES_MAX;
    }
    let wrong: Vec<&str> = cases
        .iter()
        .filter(|case| !case.is_slow() && !case.run(bounds, is_exhaustive, false))
        .map(|case| case.name)
        .collect();
    assert!(
        wrong.is_empty(),
        "cases with an unexpected result: {wrong:?}"
    );
}

#[test]
fn case_names_are_unique() {
    let mut names: Vec<&str> = cases().iter().map(|case| case.name).collect();
    let all = names.len();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), all);
}
