//! The cancellation phase: a client abandons operations at each of their await points (`tests/lib/cancellation/README.md`).
//!
//! The phase starts its own cluster, because the leases and tasks of other workloads would hide a leak.

/// Lists the functions that are cases, with their names.
macro_rules! cases {
    ($($case:ident),* $(,)?) => {
        pub(super) const CASES: &[super::CancellationCase] = &[$(super::CancellationCase {
            name: stringify!($case),
            run: |client| Box::pin($case(client)),
        }),*];
    };
}

mod client;
mod queues;
mod recipes;
mod requests;
mod streams;

use std::sync::{Arc, OnceLock};

use caucus_access::Accessor;
use caucus_cancellation::{CancellationChecker, CancellationTrial, ResourceGauges, TrialResult};
use futures::future::BoxFuture;

use self::client::TrialClient;
use crate::census::{CensusCluster, CensusOptions};

const NODES: usize = 3;
/// The number of cases in the sample of a seed.
const SAMPLE_CASES: usize = 2;
/// A link discards an abandoned request that it has not sent, so each await point has two outcomes.
const PASSES: [(bool, &str); 2] = [(true, "after the send"), (false, "before the send")];
/// The time limit of one pass of a case with all its trials, in ms.
const CASE_LIMIT: u64 = 300_000;
const CHECK_INTERVAL: u64 = 100;

#[derive(Clone, Copy)]
struct CancellationCase {
    name: &'static str,
    run: fn(TrialClient) -> BoxFuture<'static, TrialResult>,
}

/// Runs all cases or a sample, and returns the number of their await points.
pub(crate) fn check(seed: u64, is_exhaustive: bool) -> Result<usize, String> {
    let mut random = fastrand::Rng::with_seed(seed ^ 0x6361_6e63);
    let mut cases = [
        queues::CASES,
        requests::CASES,
        recipes::CASES,
        streams::CASES,
    ]
    .concat();
    if !is_exhaustive {
        random.shuffle(&mut cases);
        cases.truncate(SAMPLE_CASES);
    }
    simulate(seed, random.usize(..NODES), cases)
}

/// Runs the cases on one host of a new cluster.
fn simulate(seed: u64, host: usize, cases: Vec<CancellationCase>) -> Result<usize, String> {
    let gauges = ResourceGauges::default();
    let _recording = gauges.install();
    let options = CensusOptions {
        seed,
        nodes: NODES,
        groups: 2,
        phases: Vec::new(),
        phase_ms: 0,
        round_trips: false,
    };
    let mut cluster = CensusCluster::start(&options, 1)?;
    let nodes = cluster
        .hosts
        .iter()
        .filter_map(|it| Some((it.alive()?.replicas, it.runtime()?)));
    let alive = cluster.hosts[host].alive().ok_or("a node has stopped")?;
    let checker = CancellationChecker::new(alive.router.clone(), nodes.collect(), gauges.clone());
    let accessor = Accessor::new(alive.router, alive.auth_cache, None);
    let checks_max = (cases.len() * PASSES.len()) as u64 * CASE_LIMIT / CHECK_INTERVAL;
    let outcome: Arc<OnceLock<Result<usize, String>>> = Arc::default();
    let result = outcome.clone();
    cluster.hosts[host].spawn(async move {
        let points = run_cases(checker, accessor, cases).await;
        result.get_or_init(|| points);
    });
    for _ in 0..checks_max {
        cluster.run_for(CHECK_INTERVAL)?;
        // The task drops its reference when it ends or panics.
        if Arc::strong_count(&outcome) == 1 {
            break;
        }
    }
    outcome
        .get()
        .ok_or("the cancellation phase did not end")?
        .clone()
}

async fn run_cases(
    mut checker: CancellationChecker,
    accessor: Accessor,
    cases: Vec<CancellationCase>,
) -> Result<usize, String> {
    let mut total = 0;
    for CancellationCase { name, run } in cases {
        let case = |trial: Arc<CancellationTrial>| {
            let accessor = accessor.clone();
            run(TrialClient { accessor, trial })
        };
        for (sends_first, pass) in PASSES {
            checker.sends_first = sends_first;
            let checked = checker.check(name, &case).await;
            match checked.map_err(|why| format!("{why} ({pass})"))? {
                0 => return Err(format!("`{name}` has no await point")),
                points => total += points,
            }
        }
    }
    Ok(total)
}
