//! The measurements of a run, compared with the objectives.

use std::time::Duration;

use serde::Serialize;

use super::api_server::CONSISTENT_LISTS_PER_S;
use super::model::KubernetesModel;
use super::run::KubernetesRun;
use super::schedule::Series;
use crate::process::UsageSample;
use crate::report::{Latency, milliseconds};
use crate::tally::Tally;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum ObjectiveVerdict {
    Held,
    Missed,
    NotMeasured,
}

/// Returns each objective's name, p99 limit in milliseconds and series, and its number of samples per second.
fn objectives(run: &KubernetesRun) -> [(&'static str, Option<u64>, &Series, f64); 6] {
    let (schedule, writes) = (&run.schedule, run.model.writes_per_s());
    let api_servers = run.model.api_servers as f64;
    let (events, lists) = (writes * api_servers, CONSISTENT_LISTS_PER_S * api_servers);
    [
        ("writes", Some(100), &schedule.writes, writes),
        ("watch_lag", Some(1_000), &schedule.watch_lag, events),
        ("progress", Some(100), &schedule.progress, lists),
        ("pod_list", Some(30_000), &schedule.pod_list, 0.0),
        ("api_server_start", None, &schedule.api_server_start, 0.0),
        ("compactions", None, &schedule.compactions, 0.0),
    ]
}

/// Whether an objective is missed even if all remaining requests of `--duration` succeed at once.
pub(super) fn must_fail(run: &KubernetesRun) -> bool {
    // The additional second covers rounding, and a timer that ends the window late.
    let seconds = run.args.duration.as_secs_f64() + 1.0;
    objectives(run).iter().any(|(_, limit, series, per_s)| {
        cannot_hold(*limit, &series.tally.borrow(), (per_s * seconds) as u64)
    })
}

/// Whether a series has a failure, or more slow samples than the p99 of `samples_max` samples allows.
fn cannot_hold(p99_limit_ms: Option<u64>, tally: &Tally, samples_max: u64) -> bool {
    let is_slow = |us: u64| p99_limit_ms.is_some_and(|limit| us > limit * 1000);
    let slow = tally.latency_us.iter_recorded();
    let slow = slow.filter(|bucket| is_slow(bucket.value_iterated_to()));
    let slow: u64 = slow.map(|bucket| bucket.count_at_value()).sum();
    tally.errors > 0 || slow > samples_max.max(tally.requests) / 100
}

/// One measurement and its verdict.
#[derive(Debug, Serialize)]
struct Objective {
    name: &'static str,
    verdict: ObjectiveVerdict,
    /// The p99 latency limit. Without a limit, the objective only requires success.
    p99_limit_ms: Option<u64>,
    samples: u64,
    failures: u64,
    first_error: Option<String>,
    /// The latency of the successful requests; absent if there are none.
    latency_us: Option<Latency>,
}

impl Objective {
    fn new(name: &'static str, p99_limit_ms: Option<u64>, tally: &Tally) -> Objective {
        let latency_us = (tally.requests > 0).then(|| Latency::of(tally));
        let verdict = match (&latency_us, p99_limit_ms) {
            _ if tally.errors > 0 => ObjectiveVerdict::Missed,
            (None, _) => ObjectiveVerdict::NotMeasured,
            (Some(latency), Some(limit)) if latency.p99 > limit * 1000 => ObjectiveVerdict::Missed,
            (Some(_), _) => ObjectiveVerdict::Held,
        };
        Objective {
            name,
            verdict,
            p99_limit_ms,
            samples: tally.requests,
            failures: tally.errors,
            first_error: tally.first_error.clone(),
            latency_us,
        }
    }

    fn row(&self) -> String {
        let figure = |pick: fn(&Latency) -> u64| {
            let latency = self.latency_us.as_ref();
            latency.map_or("-".to_owned(), |latency| milliseconds(pick(latency)))
        };
        row([
            self.name,
            &self.samples.to_string(),
            &self.failures.to_string(),
            &figure(|latency| latency.p50),
            &figure(|latency| latency.p99),
            &figure(|latency| latency.max),
            &self
                .p99_limit_ms
                .map_or("-".to_owned(), |ms| ms.to_string()),
            match self.verdict {
                ObjectiveVerdict::Held => "held",
                ObjectiveVerdict::Missed => "MISSED",
                ObjectiveVerdict::NotMeasured => "NOT MEASURED",
            },
        ])
    }
}

fn row([name, samples, failures, p50, p99, max, limit, verdict]: [&str; 8]) -> String {
    format!("{name:<17}{samples:>9}{failures:>10}{p50:>10}{p99:>10}{max:>10}{limit:>11}  {verdict}")
}

/// The result of a run.
#[derive(Debug, Serialize)]
pub(crate) struct KubernetesReport {
    workload: &'static str,
    endpoints: Vec<String>,
    key_prefix: String,
    #[serde(flatten)]
    model: KubernetesModel,
    page_size: u32,
    duration_s: f64,
    /// Whether all objectives held.
    passed: bool,
    objectives: Vec<Objective>,
    pods_listed: Option<i64>,
    /// The delay between the scheduled and the actual send times. The latencies include this delay.
    send_delay_us: Latency,
    load_cpu_s: f64,
    /// The CPU time of the processes in `--pids`.
    server_cpu_s: Option<f64>,
    server_rss_bytes_max: Option<u64>,
    /// The CPU time of everything but those processes and the load generator, which disturbs the measurement.
    others_cpu_s: f64,
}

impl KubernetesReport {
    pub(super) fn new(
        run: &KubernetesRun,
        duration: Duration,
        used: &UsageSample,
    ) -> KubernetesReport {
        let schedule = &run.schedule;
        let objectives = objectives(run)
            .map(|(name, limit, series, _)| Objective::new(name, limit, &series.tally.borrow()));
        let servers = used.servers.iter();
        let cpu_s = servers.clone().map(|usage| usage.cpu_seconds);
        KubernetesReport {
            workload: "kubernetes",
            endpoints: run.args.endpoints.clone(),
            key_prefix: run.args.key_prefix.clone(),
            model: run.model,
            page_size: run.args.kubernetes.page_size,
            duration_s: duration.as_secs_f64(),
            passed: objectives
                .iter()
                .all(|one| one.verdict == ObjectiveVerdict::Held),
            objectives: objectives.into(),
            pods_listed: run.pods_listed.get(),
            send_delay_us: Latency::of(&schedule.send_delay.tally.borrow()),
            load_cpu_s: used.own_cpu_seconds,
            server_cpu_s: cpu_s.reduce(|sum, seconds| sum + seconds),
            server_rss_bytes_max: servers.map(|usage| usage.rss_bytes_max).max(),
            others_cpu_s: used.other_cpu_seconds(),
        }
    }

    /// The names of the objectives that were missed or not measured.
    pub(crate) fn unmet(&self) -> Vec<&'static str> {
        let objectives = self.objectives.iter();
        let unmet = objectives.filter(|objective| objective.verdict != ObjectiveVerdict::Held);
        unmet.map(|objective| objective.name).collect()
    }

    pub(crate) fn to_table(&self) -> String {
        let (model, seconds) = (&self.model, self.duration_s);
        let mut lines = vec![
            format!(
                "{} nodes, {} pods, {} API servers, {:.1} writes/s for {seconds:.1} s on {}\n",
                model.nodes,
                model.pods,
                model.api_servers,
                model.writes_per_s(),
                self.endpoints.join(", ")
            ),
            row([
                "objective",
                "samples",
                "failures",
                "p50 ms",
                "p99 ms",
                "max ms",
                "p99 limit",
                "verdict",
            ]),
        ];
        lines.extend(self.objectives.iter().map(Objective::row));
        lines.push(format!(
            "\nload generator: {:.2} cores, p99 of its send delay {} ms",
            self.load_cpu_s / seconds,
            milliseconds(self.send_delay_us.p99)
        ));
        if let (Some(cpu_s), Some(rss)) = (self.server_cpu_s, self.server_rss_bytes_max) {
            let (cores, mebibytes) = (cpu_s / seconds, rss >> 20);
            lines.push(format!(
                "servers: {cores:.2} cores, peak RSS {mebibytes} MiB"
            ));
        }
        for objective in &self.objectives {
            if let Some(error) = &objective.first_error {
                lines.push(format!("first error of {}: {error}", objective.name));
            }
        }
        lines.join("\n") + "\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_objective_is_given_up_only_if_the_full_run_would_miss_it() {
        for (samples, slow) in [(1, 0), (1, 1), (900, 9), (900, 10), (999, 9), (999, 10)] {
            let mut tally = Tally::new();
            (0..slow).for_each(|_| tally.record_success(1, Duration::from_millis(101)));
            let is_given_up = cannot_hold(Some(100), &tally, samples);
            assert!(!cannot_hold(None, &tally, samples));
            (slow..samples).for_each(|_| tally.record_success(1, Duration::from_millis(99)));
            let verdict = Objective::new("writes", Some(100), &tally).verdict;
            let is_missed = verdict == ObjectiveVerdict::Missed;
            assert_eq!(is_given_up, is_missed, "{slow} of {samples}");
            tally.record_failure("timed out", true);
            assert!(cannot_hold(None, &tally, samples));
        }
    }

    #[test]
    fn an_objective_needs_samples_within_the_limit_and_no_failure() {
        for (latencies_ms, fails, expected) in [
            (&[5, 99][..], false, ObjectiveVerdict::Held),
            (&[5, 101], false, ObjectiveVerdict::Missed),
            (&[5; 1000], true, ObjectiveVerdict::Missed),
            (&[], true, ObjectiveVerdict::Missed),
            (&[], false, ObjectiveVerdict::NotMeasured),
        ] {
            let mut tally = Tally::new();
            for &latency in latencies_ms {
                tally.record_success(1, Duration::from_millis(latency));
            }
            if fails {
                tally.record_failure("timed out", true);
            }
            assert_eq!(
                Objective::new("writes", Some(100), &tally).verdict,
                expected
            );
        }
    }
}
