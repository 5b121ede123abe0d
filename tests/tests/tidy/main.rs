//! Rules that the compiler does not check: file and function sizes, crate dependencies, names and forbidden words.
//! `cycles` checks module dependencies, `pages` and `error_codes` the documentation, `skips` skipped tests, `profiles`
//! cargo's build plans, and `scripts` the build and CI scripts.

mod backoff;
mod cycles;
mod discarded_errors;
mod error_codes;
mod levels;
mod names;
mod output;
mod pages;
mod profiles;
mod sandbox;
mod scripts;
mod shared_state;
mod skips;
mod tiers;
mod wording;

use std::collections::{BTreeMap, BTreeSet};

use caucus_tests::sources::{self, SourceFile, functions};

const FILE_LINES_MAX: usize = 600;
const FUNCTION_LINES_MAX: usize = 70;
const CRATE_LINES_MAX: usize = 20_000;

/// The workspace crates that each crate may depend on. Dependencies point one way: pure crates depend on nothing except
/// `sync`, `text`, `metrics` and `planted`, which is empty in release builds, and the three services know each other only through `api`.
const ALLOWED_DEPENDENCIES: &[(&str, &str)] = &[
    ("caucus-ring", ""),
    ("caucus-accounts", ""),
    ("caucus-text", ""),
    ("caucus-lineage", ""),
    ("caucus-planted", ""),
    ("caucus-sync", ""),
    // The engine's own tests simulate power loss.
    ("caucus-engine", "metrics planted power"),
    ("caucus-peer", "lineage metrics"),
    ("caucus-tls", ""),
    ("caucus-metrics", ""),
    ("caucus-model", ""),
    ("caucus-power", ""),
    ("caucus-sample", ""),
    ("caucus-test-runner", "sample"),
    ("caucus-api", "accounts lineage ring"),
    ("caucus-raft", "engine metrics peer planted"),
    ("caucus-node-client", "accounts api metrics peer ring"),
    ("caucus-state", "api engine planted raft ring"),
    (
        "caucus-shard",
        "api node-client engine metrics peer planted raft ring state",
    ),
    (
        "caucus-placement",
        "accounts api node-client engine metrics peer planted raft ring",
    ),
    ("caucus-etcd-wire", "planted"),
    ("caucus-zookeeper-wire", ""),
    ("caucus-sdk", "http-types tls"),
    ("caucus-history", ""),
    ("caucus-cancellation", "engine raft ring router"),
    // The router knows no protocol and no recipe. Those belong to the frontend, whose tests fake the groups.
    ("caucus-router", "api node-client metrics peer planted ring"),
    ("caucus-activity", "api metrics ring"),
    (
        "caucus-access",
        "accounts activity api node-client metrics ring router tls",
    ),
    (
        "caucus-follow",
        "accounts api node-client etcd-wire lineage metrics planted ring router sdk tls",
    ),
    ("caucus-schema", ""),
    (
        "caucus-recipes",
        "access api metrics planted ring router schema tls",
    ),
    // The protocols do not depend on each other.
    (
        "caucus-http",
        "access accounts activity api http-admin http-message http-openapi http-types http-wire metrics recipes ring router tls",
    ),
    (
        "caucus-http-admin",
        "access accounts activity api node-client follow http-message http-openapi http-types recipes ring router",
    ),
    ("caucus-http-openapi", "http-message http-types"),
    (
        "caucus-etcd-server",
        "access accounts activity api node-client etcd-wire follow metrics recipes ring router",
    ),
    (
        "caucus-zookeeper-server",
        "access accounts activity api metrics planted ring router tls zookeeper-wire",
    ),
    ("caucus-dns", "access metrics recipes ring router"),
    (
        "caucus-http-message",
        "access accounts api http-types recipes ring router",
    ),
    ("caucus-http-types", ""),
    ("caucus-http-wire", "access node-client tls"),
    ("caucus-console", "http-message"),
    (
        "caucus-frontend",
        "access accounts api cancellation node-client console dns engine etcd-wire etcd-server follow http metrics node peer placement recipes ring router tls zookeeper-wire zookeeper-server",
    ),
    ("caucus-backup", "api http-types"),
    (
        "caucus-node",
        "accounts api node-client engine metrics peer placement planted raft ring router shard",
    ),
    (
        "caucus-sim",
        "access accounts api backup cancellation engine follow history node peer placement planted raft recipes recover ring router shard",
    ),
    ("caucus-process", "backup sdk"),
    // The server and the client commands do not depend on each other. Only `doctor` and `hook` need both.
    (
        "caucus-cli",
        "api backup http-types metrics process schema sdk tls",
    ),
    (
        "caucus-hook",
        "api cli http-types metrics process server tls",
    ),
    ("caucus-doctor", "cli http-types metrics server"),
    ("caucus-secret", "cli http-types metrics sdk tls"),
    ("caucus-bench", "cli etcd-wire sdk tls zookeeper-wire"),
    (
        "caucus-import",
        "api backup cli engine etcd-wire follow http-types sdk tls zookeeper-wire",
    ),
    (
        "caucus-recover",
        "api backup cli engine placement planted raft ring state",
    ),
    (
        "caucus-server",
        "activity api backup dns engine follow frontend http-types metrics node peer placement planted process raft ring router sdk shard state tls",
    ),
    (
        "caucus-fuzz",
        "api backup engine etcd-wire placement raft recipes ring state zookeeper-wire",
    ),
    (
        "caucus-apply-tests",
        "accounts api engine placement raft ring state",
    ),
    (
        "caucus",
        "bench cli doctor hook import planted recover secret server",
    ),
    (
        "caucus-tests",
        "api node-client engine etcd-wire history metrics peer placement power planted raft ring router sdk shard tls zookeeper-wire",
    ),
];

fn assert_none(what: &str, found: &[String]) {
    assert!(found.is_empty(), "{what}:\n{}", found.join("\n"));
}

/// Unit tests do not count, because the product's build does not compile them.
#[test]
fn crates_are_small() {
    let mut crates: BTreeMap<String, usize> = BTreeMap::new();
    for source in sources::rust() {
        let Some((folder, file)) = source.path.split_once("/src/") else {
            continue;
        };
        if file.contains("tests/") || file.ends_with("tests.rs") {
            continue;
        }
        let code = source.text.split("#[cfg(test)]\nmod tests {").next();
        *crates.entry(folder.to_owned()).or_default() += code.unwrap_or_default().lines().count();
    }
    assert!(crates.len() > 20, "{crates:?}");
    crates.retain(|_, lines| *lines > CRATE_LINES_MAX);
    assert!(crates.is_empty(), "crates over 20,000 lines: {crates:?}");
}

#[test]
fn files_are_short() {
    let long = sources::rust().into_iter().filter_map(|source| {
        let lines = source.text.lines().count();
        (lines > FILE_LINES_MAX).then(|| format!("{}: {lines} lines", source.path))
    });
    assert_none("files over 600 lines", &long.collect::<Vec<_>>());
}

/// Each crate may have one longer function if that function is a single flat `match`.
#[test]
fn functions_are_short() {
    let mut excused = BTreeSet::new();
    let mut long = Vec::new();
    for source in sources::rust() {
        for function in functions(&source.text) {
            if function.lines <= FUNCTION_LINES_MAX {
                continue;
            }
            let krate = source
                .path
                .split("/src/")
                .next()
                .unwrap_or_default()
                .to_owned();
            if function.is_flat_match && excused.insert(krate) {
                continue;
            }
            long.push(format!(
                "{}:{}: {} has {} lines",
                source.path, function.line, function.name, function.lines
            ));
        }
    }
    assert_none("functions over 70 lines", &long);
}

#[test]
fn crates_use_only_allowed_dependencies() {
    let allowed = BTreeMap::from_iter(ALLOWED_DEPENDENCIES.iter().copied());
    let mut wrong = Vec::new();
    let mut seen = BTreeSet::new();
    for source in sources::all()
        .iter()
        .filter(|source| source.path.ends_with("/Cargo.toml"))
    {
        let manifest: toml::Table = source.text.parse().expect("the manifest is valid TOML");
        // A project with its own workspace is no part of the product's build.
        if manifest.contains_key("workspace") {
            continue;
        }
        let name = manifest["package"]["name"]
            .as_str()
            .expect("the crate has a name")
            .to_owned();
        let Some(allowed) = allowed.get(name.as_str()) else {
            wrong.push(format!(
                "{}: no allowed dependencies are listed for {name}",
                source.path
            ));
            continue;
        };
        for used in uses(&manifest) {
            if !allowed.split(' ').any(|name| name == used) && format!("caucus-{used}") != name {
                wrong.push(format!("{name} uses caucus-{used}"));
            }
        }
        if manifest.get("lints").is_none() {
            wrong.push(format!("{name} does not inherit the workspace lints"));
        }
        seen.insert(name);
    }
    assert_none("arrows", &wrong);
    assert_eq!(seen.len(), ALLOWED_DEPENDENCIES.len(), "{seen:?}");
}

/// The layout shows the direction of the dependencies.
#[test]
fn directories_form_layers() {
    const LAYERS: [(&str, &str); 4] = [
        ("shard/foundation/", "shard/foundation/"),
        ("shard/", "shard/ tests/lib/hooks"),
        (
            "placement/",
            "shard/foundation/ shard/engine shard/raft tests/lib/hooks",
        ),
        ("router/", "shard/foundation/ router tests/lib/hooks"),
    ];
    let manifest = |folder: &str| -> toml::Table {
        let text = std::fs::read_to_string(sources::root().join(folder).join("Cargo.toml"));
        text.expect(folder).parse().expect(folder)
    };
    let workspace = &manifest(".")["workspace"];
    let mut wrong = Vec::new();
    for member in workspace["members"].as_array().expect("a list") {
        let folder = format!("{}/", member.as_str().expect("a path"));
        let Some((_, allowed)) = LAYERS.iter().find(|layer| folder.starts_with(layer.0)) else {
            assert!(
                folder.starts_with("deploy/caucus/") || folder.starts_with("tests/"),
                "{folder}"
            );
            continue;
        };
        for name in manifest(&folder)["dependencies"]
            .as_table()
            .expect("a table")
            .keys()
        {
            let path = workspace["dependencies"]
                .get(name)
                .and_then(|it| it.get("path")?.as_str());
            let outside = path.filter(|path| !allowed.split(' ').any(|it| path.starts_with(it)));
            wrong.extend(outside.map(|path| format!("{folder} uses {path}")));
        }
    }
    assert_none("dependencies against the layers", &wrong);
}

/// Returns the workspace crates in any dependency table. Every crate may use `sync` and `text`, and its tests the fuzz
/// harness, the generator of names and the sampler.
fn uses(manifest: &toml::Table) -> BTreeSet<String> {
    const FOR_TESTS: [&str; 3] = ["caucus-fuzz", "caucus-planted", "caucus-sample"];
    let tables = ["dependencies", "dev-dependencies", "build-dependencies"];
    let tables = tables
        .iter()
        .filter_map(|table| Some((*table, manifest.get(*table)?.as_table()?)));
    let names = tables.flat_map(|(table, entries)| entries.keys().map(move |name| (table, name)));
    names
        .filter(|(table, name)| *table != "dev-dependencies" || !FOR_TESTS.contains(&name.as_str()))
        .filter(|(_, name)| *name != "caucus-sync" && *name != "caucus-text")
        .filter_map(|(_, name)| Some(name.strip_prefix("caucus-")?.to_owned()))
        .collect()
}

/// A metric name is `caucus_<subsystem>_<what>` followed by its unit. A count uses the plural of the counted thing as
/// its unit. Epochs, revisions, terms and indexes have no unit.
#[test]
fn metric_names_follow_the_convention() {
    let mut wrong = Vec::new();
    let mut names: BTreeMap<String, String> = BTreeMap::new();
    for source in sources::rust().iter().filter(|source| is_metrics(source)) {
        for (number, line) in source.text.lines().enumerate() {
            for name in literals(line).filter(|name| name.starts_with("caucus_")) {
                let place = format!("{}:{}: {name}", source.path, number + 1);
                if !is_metric_name(name) {
                    wrong.push(format!("{place}: not caucus_<subsystem>_<what>_<unit>"));
                }
                let other = names.insert(name.to_owned(), source.path.clone());
                if let Some(other) = other.filter(|other| *other != source.path) {
                    wrong.push(format!("{place}: also in {other}"));
                }
            }
        }
    }
    assert_none("metric names", &wrong);
    assert!(!names.is_empty(), "no metrics.rs has a metric");
}

fn is_metric_name(name: &str) -> bool {
    const UNITS: [&str; 4] = ["total", "seconds", "bytes", "ratio"];
    const OTHER_SCALES: [&str; 6] = ["ms", "millis", "milliseconds", "micros", "us", "percents"];
    const NUMBERS: [&str; 4] = ["epoch", "revision", "term", "index"];
    let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    let parts: Vec<&str> = name.split('_').collect();
    let last = parts[parts.len() - 1];
    let ends_well = UNITS.contains(&last)
        || NUMBERS.contains(&last)
        || (last.ends_with('s') && !OTHER_SCALES.contains(&last));
    name.chars().all(plain) && parts.len() >= 3 && ends_well
}

fn is_metrics(source: &SourceFile) -> bool {
    source.path.ends_with("metrics.rs") && !source.path.starts_with("tests/")
}

fn literals(line: &str) -> impl Iterator<Item = &str> {
    line.split('"').skip(1).step_by(2)
}

#[test]
fn no_unfinished_work_markers_remain() {
    // Each marker is split in two, so that this file does not match itself.
    let macros = [
        concat!("todo", "!("),
        concat!("unimplemented", "!("),
        concat!("dbg", "!("),
    ];
    let words = [
        concat!("FIX", "ME"),
        concat!("XX", "X"),
        concat!("HA", "CK"),
    ];
    let mut found = Vec::new();
    for source in sources::all() {
        for (number, line) in source.text.lines().enumerate() {
            let is_rust = source.path.ends_with(".rs");
            let left = macros.iter().any(|call| is_rust && line.contains(call))
                || words.iter().any(|word| line.contains(word));
            if left && source.path != "LICENSE" {
                found.push(format!("{}:{}: {}", source.path, number + 1, line.trim()));
            }
        }
    }
    assert_none("unfinished work markers", &found);
}

/// Paths that are specific to one machine are meaningless on another.
#[test]
fn no_machine_specific_paths_appear() {
    let places = [
        concat!("/ro", "ot/"),
        concat!("/ho", "me/"),
        concat!("/wo", "rk/"),
    ];
    let mut found = Vec::new();
    for source in sources::all() {
        for (number, line) in source.text.lines().enumerate() {
            // After a letter or another path segment, the match is part of a longer path.
            let named = places.iter().any(|place| {
                line.match_indices(place).any(|(at, _)| {
                    let before = line[..at].chars().next_back();
                    !before.is_some_and(|c| c.is_alphanumeric() || "._-}~".contains(c))
                })
            });
            if named {
                found.push(format!("{}:{}: {}", source.path, number + 1, line.trim()));
            }
        }
    }
    assert_none("machine-specific paths", &found);
}
