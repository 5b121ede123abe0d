//! Compares Caucus with a real ZooKeeper on generated sessions. `tests/README.md` lists the settings and the masks.

mod life;
mod pair;
mod requests;
mod responses;
mod watches;
mod writers;

use std::collections::BTreeMap;
use std::time::Duration;

use caucus_planted as planted;
use caucus_tests::{DevCluster, Options};
use futures::stream::{StreamExt as _, iter};

use crate::zookeeper::{SUPER, address, real};

const SEEDS_VARIABLE: &str = "ZOOKEEPER_SEEDS";
const CONCURRENT_SEEDS: usize = 24;
const SEED_TIMEOUT: Duration = Duration::from_secs(180);
/// Each server deletes containers and TTL znodes on its own timer, which must not fire during the test.
const SWEEP_INTERVAL_MS: u64 = 86_400_000;
const PROPERTIES: [&str; 2] = [
    "znode.container.checkIntervalMs=86400000",
    "zookeeper.forceSync=no",
];
/// Every pair of values in this test has this order.
const SERVERS: [&str; 2] = ["ZooKeeper", "Caucus"];

/// The first line of an error names the difference.
type Compared<T = ()> = Result<T, String>;
/// The number of occurrences of each kind of step, error and event.
type ZkCoverage = BTreeMap<String, usize>;

/// Whether a seed uses the root and the built-in znodes, and so runs alone. Any other seed has its own subtree.
fn uses_root(seed: u64) -> bool {
    seed.is_multiple_of(16)
}

async fn run_seed(addresses: &[Vec<String>; 2], seed: u64) -> Compared<ZkCoverage> {
    let mut life = life::SessionLives::new(addresses, seed);
    let work = async {
        life.run().await?;
        for (server, nodes) in SERVERS.iter().zip(addresses).filter(|_| !uses_root(seed)) {
            life.pair.note(format!("concurrent writers on {server}"));
            let checked = writers::check(nodes, seed).await;
            checked.map_err(|error| format!("{server}: {error}"))?;
        }
        Ok(())
    };
    let result = tokio::time::timeout(SEED_TIMEOUT, work).await;
    match result.unwrap_or_else(|_| Err("the last step timed out".to_owned())) {
        Ok(()) => Ok(life.pair.coverage),
        Err(error) => {
            let steps = life.pair.recent_steps();
            Err(abbreviate(&format!(
                "{SEEDS_VARIABLE}={seed}: {error}\nrecent steps:\n{steps}"
            )))
        }
    }
}

/// Replaces the padding of the longest names by its length.
fn abbreviate(text: &str) -> String {
    let characters: Vec<char> = text.chars().collect();
    let runs = characters.chunk_by(char::eq).map(|run| match run.len() {
        ..40 => String::from_iter(run),
        count => format!("<{count} {}>", run[0]),
    });
    runs.collect()
}

/// Runs the seeds on a new cluster, up to the first difference.
fn compare(zookeeper: &real::Server, options: Options, seeds: &[u64]) -> Compared<ZkCoverage> {
    let options = options
        .set(&format!("zookeeper.super_digest={SUPER}"))
        .set(&format!("zookeeper.expiry_interval_ms={SWEEP_INTERVAL_MS}"));
    let nodes = 1..=options.nodes;
    let cluster = DevCluster::start(options);
    let nodes = nodes.map(|node| address(&cluster, node));
    let addresses = [vec![zookeeper.address()], nodes.collect()];
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build().expect("a runtime");
    let mut coverage = ZkCoverage::new();
    for (at_root, concurrency) in [(true, 1), (false, CONCURRENT_SEEDS)] {
        let seeds = seeds.iter().filter(|seed| uses_root(**seed) == at_root);
        let runs = iter(seeds).map(|seed| run_seed(&addresses, *seed));
        let mut runs = runs.buffer_unordered(concurrency);
        while let Some(result) = runtime.block_on(runs.next()) {
            for (name, count) in result? {
                *coverage.entry(name).or_default() += count;
            }
        }
    }
    Ok(coverage)
}

#[test]
fn responses_match_zookeeper() {
    const REQUIRED: &str = "create create2 createContainer createTTL delete setData setACL multi multiRead addWatch \
        removeWatches checkWatches setWatches2 closeSession expiry missed-event NoAuth NoNode NodeExists NotEmpty BadVersion \
        BadArguments InvalidAcl NoChildrenForEphemerals NoWatcher event-1 event-2 event-3 event-4";
    let Some(zookeeper) = real::Server::start_with(&PROPERTIES) else {
        return;
    };
    let text = std::env::var(SEEDS_VARIABLE).unwrap_or_else(|_| "1-200".to_owned());
    let (first, last) = text.split_once('-').unwrap_or((&text, &text));
    let seeds = first.parse().ok().zip(last.parse().ok());
    let seeds: Vec<u64> = seeds
        .into_iter()
        .flat_map(|(first, last)| first..=last)
        .collect();
    assert!(
        !seeds.is_empty(),
        "{SEEDS_VARIABLE} must be SEED or FIRST-LAST, not `{text}`"
    );
    let coverage = compare(&zookeeper, Options::nodes(3), &seeds);
    let coverage = coverage.unwrap_or_else(|difference| panic!("{difference}"));
    println!("{} seeds match: {coverage:?}", seeds.len());
    for name in REQUIRED.split(' ').filter(|_| seeds.len() >= 20) {
        assert!(coverage.contains_key(name), "no seed has reached {name}");
    }
}

#[test]
fn planted_bugs_are_found() {
    let seeds: Vec<u64> = (1..=200).filter(|seed| !uses_root(*seed)).collect();
    for (bug, symptom) in [
        (planted::CHILD_LISTED_TWICE, "GetChildren"),
        (
            planted::MULTI_READ_NOT_ATOMIC,
            "Caucus: a multiRead is not atomic",
        ),
        (planted::UNREADABLE_WATCH_DROPPED, "CheckWatches"),
    ] {
        let Some(zookeeper) = real::Server::start_with(&PROPERTIES) else {
            return;
        };
        let options = Options::nodes(3)
            .armed("")
            .env(planted::VARIABLE, bug.name());
        let difference = compare(&zookeeper, options, &seeds).expect_err(bug.name());
        let summary = difference.lines().next().unwrap_or_default();
        assert!(summary.contains(symptom), "{}: {difference}", bug.name());
        println!("{}: {summary}", bug.name());
    }
}
