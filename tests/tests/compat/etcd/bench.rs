//! `caucus bench` with a small cluster. Latencies depend on the machine, so only counts are asserted.

use caucus_tests::metrics::Scrape;
use caucus_tests::process::{run, run_at};
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options, kv};
use serde_json::Value;

const BENCH: &str = "bench kubernetes --nodes 10 --duration 2s --warmup 0 --page-size 100";

#[test]
fn the_kubernetes_workload_measures_every_objective_and_protects_existing_keys() {
    let cluster = DevCluster::start(Options::nodes(1));
    let bench = |more: &str| run_at(&cluster.endpoints(), format!("{BENCH} {more}").as_str());

    let finished = bench("-o json");
    assert!(
        finished.stderr.contains("development build"),
        "{finished:?}"
    );
    let report: Value = serde_json::from_str(&finished.stdout)
        .unwrap_or_else(|error| panic!("{error}: {finished:?}"));
    let objectives = report["objectives"].as_array().expect("objectives");
    assert_eq!(objectives.len(), 6);
    for objective in objectives {
        // A progress request has only 3 s, which a loaded machine can exceed.
        let is_slow = objective["first_error"] == "timed out after 3 s";
        assert!(objective["failures"] == 0 || is_slow, "{objective}");
        assert!(objective["samples"].as_u64() > Some(0), "{objective}");
    }
    let samples = |index: usize| objectives[index]["samples"].as_u64().expect("a count");
    assert_eq!(samples(1), 3 * samples(0), "one event per API server");
    // The list can run between the deletion of a pod and the creation of its successor.
    let pods = report["pods_listed"].as_u64().expect("a count");
    assert!((298..=300).contains(&pods), "{pods}");
    let held = objectives.iter().all(|one| one["verdict"] == "held");
    assert_eq!(report["passed"], held);
    assert_eq!(finished.code, Some(i32::from(!held)));

    bench("-o json").fails(1, &["below /bench/", "--force"]);
    bench("--key-prefix /other").fails(1, &["outside /other/", "--force"]);
    assert!(kv::list(&mut cluster.client(1), "/other/").is_empty());

    let forced = bench("--force");
    assert!(forced.stdout.contains("pod_list"), "{forced:?}");
    assert!(!forced.stdout.contains("error of writes"), "{forced:?}");
}

#[test]
fn the_pods_workload_counts_the_keys_of_each_operation() {
    let cluster = DevCluster::start(Options::nodes(1));
    let bench = |operation: &str| {
        let common = "--clients 1 --warmup 0 --duration 0 --page-size 7 -o json";
        let line = format!("bench pods {common} --operation {operation}");
        run_at(&cluster.endpoints(), line.as_str())
    };
    let fails = |operation: &str, message: &str| {
        let finished = bench(operation);
        assert_eq!(finished.code, Some(1), "{finished:?}");
        assert!(finished.stderr.contains(message), "{finished:?}");
    };
    fails("update", "does not exist");
    for (operation, keys_per_request, watches) in [
        ("fill --keys 5 --batch-size 1", 1, 0),
        ("fill --first-key 5 --keys 25 --batch-size 10", 10, 0),
        ("churn --first-key 25 --keys 45 --batch-size 10", 10, 0),
        ("count", 25, 0),
        ("list", 25, 0),
        ("first-page", 7, 0),
        ("get --keys 25", 1, 0),
        ("update --keys 25 --watches 3", 1, 3),
    ] {
        let finished = bench(operation);
        assert_eq!(finished.code, Some(0), "{operation}: {finished:?}");
        let report: Value = serde_json::from_str(&finished.stdout).expect("a report");
        let count = |name: &str| report[name].as_u64().expect("a count");
        assert!(count("requests") > 0, "{report}");
        assert_eq!(
            count("keys"),
            count("requests") * keys_per_request,
            "{report}"
        );
        assert_eq!(count("events"), count("keys") * watches, "{report}");
    }
    fails("fill --keys 1 --batch-size 1", "already exists");
}

#[test]
fn each_keyed_put_stores_its_own_idempotency_record() {
    let cluster = DevCluster::start(Options::nodes(1));
    let mut preloaded = 0.0;
    for options in [
        "--idempotency-keys",
        "--idempotency-keys --hints",
        "--target rust-client",
    ] {
        // Only the preload writes, so the number of puts is exact.
        let line =
            format!("bench get {options} --keys 8 --clients 2 --warmup 0 --duration 200ms -o json");
        let finished = run_at(&cluster.endpoints(), line.as_str());
        let report: Value = serde_json::from_str(&finished.stdout).expect("a report");
        assert_eq!(report["errors"], 0, "{report}");
        assert_eq!(report["idempotency_keys"], true);
        preloaded += 8.0;
        wait_until(&line, LIMIT, || {
            Scrape::of(&mut cluster.client(1)).sum("caucus_group_idempotency_records", &[])
                == preloaded
        });
    }
}

#[test]
fn invalid_kubernetes_options_fail_before_connecting() {
    for (options, message) in [
        ("kubernetes", "requires --nodes"),
        ("kubernetes --nodes 1 --rate 5", "not support --rate"),
        ("kubernetes --nodes 1 --duration 0", "greater than 0"),
        ("kubernetes --nodes 1 --target zookeeper", "gRPC"),
        ("pods", "requires --operation"),
        ("put --operation get", "no other workload"),
        (
            "pods --operation get --watches 1",
            "only to --operation update",
        ),
        ("pods --operation fill --first-key 10000", "below --keys"),
        ("pods --operation fill --rate 5", "not support --rate"),
        ("put --nodes 1", "only to the kubernetes workload"),
        ("put --fail-fast", "only to the kubernetes workload"),
    ] {
        run(&format!("bench {options} --endpoints 127.0.0.1:1")).fails(1, &[message]);
    }
}
