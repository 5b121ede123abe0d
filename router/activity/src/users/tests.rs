//! Rates, rankings and the bounds of the metric series.

use std::time::Duration;

use super::*;

fn push(sampler: &mut UserSampler, uptime_s: u64, totals: &[(&str, u64)], named_max: usize) {
    let mut sample = NamedCounters::new();
    for &(name, requests) in totals {
        let counters = UserCounters {
            requests,
            ..UserCounters::default()
        };
        sample.push((name.into(), counters));
    }
    sampler.push(Duration::from_secs(uptime_s), sample, named_max);
}

fn rates(loads: &[UserLoad]) -> Vec<String> {
    loads
        .iter()
        .map(|it| format!("{}={}", it.user, it.requests_per_s))
        .collect()
}

fn series(sampler: &UserSampler) -> Vec<String> {
    let all = sampler.series().into_iter();
    all.map(|(name, it)| format!("{name}={}", it.requests))
        .collect()
}

#[test]
fn user_rates_cover_the_last_interval() {
    let mut sampler = UserSampler::default();
    push(&mut sampler, 5, &[("a", 50), ("idle", 9), ("reset", 9)], 0);
    let totals = [("a", 60), ("b", 20), ("idle", 9), ("reset", 0)];
    push(&mut sampler, 10, &totals, 0);
    push(&mut sampler, 10, &totals, 0);
    assert_eq!(
        rates(&sampler.loads(&UserSelection::default())),
        ["b=4", "a=2"]
    );
    assert_eq!(series(&sampler), ["=98"]);
}

#[test]
fn user_series_neither_fall_nor_count_twice() {
    let mut sampler = UserSampler::default();
    push(&mut sampler, 5, &[("a", 10), ("b", 1)], 1);
    assert_eq!(series(&sampler), ["a=10", "=1"]);
    push(&mut sampler, 10, &[("a", 12), ("b", 101)], 1);
    assert_eq!(series(&sampler), ["b=100", "=3"]);
    push(&mut sampler, 15, &[("a", 13)], 1);
    assert_eq!(series(&sampler), ["a=11", "=3"]);
}

#[test]
fn user_reports_are_bounded_after_their_filter() {
    let names = Vec::from_iter((0..2000).map(|number| format!("u{number}")));
    let totals = Vec::from_iter(names.iter().map(String::as_str).zip(5_u64..));
    let mut sampler = UserSampler::default();
    push(&mut sampler, 5, &totals, usize::MAX);
    assert_eq!(sampler.series().len(), REPORTED_USERS_MAX + 1);
    assert_eq!(
        sampler.loads(&UserSelection::default()).len(),
        REPORTED_USERS_MAX
    );
    let only = Some("u0".to_owned());
    assert_eq!(rates(&sampler.loads(&UserSelection { only })), ["u0=1"]);
}

#[test]
fn users_rank_by_their_cost_on_all_nodes() {
    let load = |user: &str, requests_per_s, scanned_bytes_per_s| UserLoad {
        user: user.to_owned(),
        requests_per_s,
        scanned_bytes_per_s,
        ..UserLoad::default()
    };
    let loads = [
        load("a", 3.0, 0.0),
        load("b", 2.0, 0.0),
        load("scan", 1.0, 1e6),
        load("b", 2.0, 0.0),
    ];
    assert_eq!(rates(&busiest(loads, 2)), ["scan=1", "b=4"]);
}
