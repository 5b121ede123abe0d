//! The growth test: runs each operation at the sizes n and 10 n, and compares the growth of its work with its declared
//! cost. `README.md` describes the method and the data files.
//!
//! The test has its own binary, because it replaces the random source of its process.

#[path = "../frontend/assembly.rs"]
mod assembly;
mod client;
mod cluster;
mod declarations;
mod engine;
#[path = "../../../../tests/suites/sim/src/entropy.rs"]
mod entropy;
mod freeze;
mod network;
mod script;
mod verdict;
mod work;

use std::env;
use std::process::Command;

use declarations::{DeclaredOperation, FACTOR, read};
use work::WorkCounts;

/// Selects the measurement of a child process: `OPERATION|SIZES|FACTOR|PAUSE_MS`.
const CHILD_VARIABLE: &str = "CAUCUS_GROWTH_CHILD";
const RESULT_PREFIX: &str = "work: ";
/// The pauses between setup and measurement. A periodic task can coincide with a short measurement, so a trial that fails is
/// repeated at other phases of the nodes' timers, and the smallest counts decide.
const PAUSES_MS: [u64; 3] = [200, 530, 870];

#[test]
fn small_sizes_grow_as_declared() {
    check_tier("gate");
}

#[test]
fn large_sizes_grow_as_declared() {
    check_tier("full");
}

/// This test is also the entry point of the child processes.
#[test]
fn measurements_are_reproducible() {
    if let Ok(selection) = env::var(CHILD_VARIABLE) {
        measure_here(&selection);
    } else {
        let [first, second] =
            [(); 2].map(|()| measure("lease with a key", "groups=3", 1, PAUSES_MS[0]).unwrap());
        assert_eq!(first.exact(), second.exact());
        assert!(first.exact().iter().all(|count| *count > 0), "{first:?}");
    }
}

#[test]
fn the_costs_page_agrees_with_the_declarations() {
    const PAGE: &str = "COSTS.md";
    let page = read(PAGE);
    let (head, rest) = page.split_once("<!-- growth: begin -->").unwrap();
    let (found, tail) = rest.split_once("<!-- growth: end -->").unwrap();
    let expected = verdict::tables(&declarations::operations(), &verdict::violations());
    if env::var_os("WRITE_PAGES").is_some() {
        let page = format!("{head}<!-- growth: begin -->{expected}<!-- growth: end -->{tail}");
        std::fs::write(declarations::path(PAGE), page).unwrap();
    } else {
        assert_eq!(found, expected, "run this test with WRITE_PAGES=1");
    }
}

fn check_tier(tier: &str) {
    let filter = env::var("CAUCUS_GROWTH_ONLY").unwrap_or_default();
    let mut results = Vec::new();
    for operation in declarations::operations() {
        for sizes in operation.trials(tier) {
            let name = format!("{} | {sizes}", operation.name);
            if name.contains(&filter) {
                results.push(check(&operation, sizes).map_err(|error| format!("{name}: {error}")));
            }
        }
    }
    assert!(!results.is_empty(), "no trial matches `{filter}`");
    let failures = Vec::from_iter(results.into_iter().filter_map(Result::err));
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

fn check(operation: &DeclaredOperation, sizes: &str) -> Result<(), String> {
    let [mut small, mut large] = [WorkCounts([u64::MAX; _]); 2];
    let mut result = Ok(());
    for pause_ms in PAUSES_MS {
        small = small.min(measure(&operation.name, sizes, 1, pause_ms)?);
        large = large.min(measure(&operation.name, sizes, FACTOR, pause_ms)?);
        result = judge(operation, sizes, [small, large]);
        if result.is_ok() {
            break;
        }
    }
    result
}

fn judge(
    operation: &DeclaredOperation,
    sizes: &str,
    [small, large]: [WorkCounts; 2],
) -> Result<(), String> {
    let (degree, mut excessive) = (operation.degree(sizes), Vec::new());
    print!("{} | {sizes} | degree {degree}", operation.name);
    for counter in operation.counters() {
        let (name, counts) = (counter.name(), [small[counter], large[counter]]);
        print!(" | {name} {} → {}", counts[0], counts[1]);
        if verdict::is_excessive(counter, counts, degree) {
            print!(" (!)");
            excessive.push(counter);
        }
    }
    println!();
    let violations = verdict::violations();
    let listed = violations
        .iter()
        .find(|it| it.covers(&operation.name, sizes));
    verdict::compare(&excessive, listed.map_or(&[], |it| &it.counters))
}

/// Measures in a new process, because libraries keep random state in global variables.
fn measure(operation: &str, sizes: &str, factor: u64, pause_ms: u64) -> Result<WorkCounts, String> {
    let output = Command::new(env::current_exe().unwrap())
        .args(["--exact", "measurements_are_reproducible", "--nocapture"])
        .env(
            CHILD_VARIABLE,
            format!("{operation}|{sizes}|{factor}|{pause_ms}"),
        )
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    let result = text.lines().find_map(|it| it.strip_prefix(RESULT_PREFIX));
    // The runtime catches the panic of a task, so the exit status does not show it.
    match result.filter(|_| output.status.success() && !text.contains("panicked")) {
        Some(counts) => Ok(WorkCounts(serde_json::from_str(counts).unwrap())),
        None => Err(format!("the script failed at {factor} n: {text}")),
    }
}

fn measure_here(selection: &str) {
    let [name, sizes, factor, pause_ms] = Vec::from_iter(selection.split('|'))[..] else {
        panic!("invalid {CHILD_VARIABLE}: {selection}");
    };
    entropy::seed(env::var("CAUCUS_GROWTH_SEED").map_or(1, |it| it.parse().unwrap()));
    let operations = declarations::operations();
    let operation = operations.iter().find(|it| it.name == name).expect(name);
    let variables = operation.variables(sizes, factor.parse().unwrap());
    let work = script::run(&operation.steps, variables, pause_ms.parse().unwrap());
    eprintln!("{RESULT_PREFIX}{:?}", work.0);
}
