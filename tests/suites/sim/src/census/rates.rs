//! Converts the frame counts of hosts to rates.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::frames::{COUNTERS, FrameCounts};

/// Returns the rates per simulated second, by kind and counter. `combine` reduces the hosts' values of one counter.
pub(super) fn per_second(hosts: &[FrameCounts], ms: u64, combine: fn(&[u64]) -> f64) -> Value {
    let kinds: BTreeSet<&str> = hosts.iter().flat_map(|it| it.keys().copied()).collect();
    let mut by_kind = Map::new();
    for kind in kinds {
        let mut rates = Map::new();
        for (index, name) in COUNTERS.into_iter().enumerate() {
            let count = |host: &FrameCounts| host.get(kind).map_or(0, |counts| counts[index]);
            let counts: Vec<u64> = hosts.iter().map(count).collect();
            let rate = combine(&counts) * 1000.0 / ms as f64;
            rates.insert(name.to_owned(), Value::from((rate * 100.0).round() / 100.0));
        }
        by_kind.insert(kind.to_owned(), Value::Object(rates));
    }
    Value::Object(by_kind)
}

pub(super) fn mean(counts: &[u64]) -> f64 {
    counts.iter().sum::<u64>() as f64 / counts.len() as f64
}

pub(super) fn max(counts: &[u64]) -> f64 {
    counts.iter().copied().max().unwrap_or(0) as f64
}
