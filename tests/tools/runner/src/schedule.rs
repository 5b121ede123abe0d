//! The schedule, which assigns each test to a pool and a tier. `tests/schedule.toml` explains its fields.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::Path;

use serde::Deserialize;

use crate::execution::TestJob;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Schedule {
    pub(crate) builds: Vec<TestBuild>,
    pub(crate) pools: BTreeMap<String, Pool>,
    commands: BTreeMap<String, String>,
    rules: Vec<ScheduleRule>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TestBuild {
    pub(crate) cargo: String,
    #[serde(default)]
    pub(crate) low_priority: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Pool {
    pub(crate) tests_per_core: NonZeroUsize,
    #[serde(default)]
    pub(crate) low_priority: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ScheduleRule {
    tests: Vec<String>,
    pool: String,
    #[serde(default)]
    full: bool,
    #[serde(default)]
    lint: bool,
    #[serde(default)]
    alone: bool,
    #[serde(default)]
    sampled: bool,
}

/// The position of a test in the queue of its pool.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QueueRank {
    /// Whether the test must be the only one that runs in its pool. Such tests come last.
    pub(crate) is_alone: bool,
    pattern: usize,
}

/// The optional rules that a run includes.
#[derive(Clone, Copy, Default)]
pub(crate) struct Selection {
    pub(crate) full: bool,
    pub(crate) lints: bool,
}

impl Schedule {
    pub(crate) fn read(path: &Path) -> Result<Schedule, String> {
        let invalid = |why: &dyn std::fmt::Display| format!("{}: {why}", path.display());
        let text = std::fs::read_to_string(path).map_err(|error| invalid(&error))?;
        let schedule: Schedule = toml::from_str(&text).map_err(|error| invalid(&error))?;
        let mut rules = schedule.rules.iter();
        if let Some(rule) = rules.find(|rule| !schedule.pools.contains_key(&rule.pool)) {
            return Err(invalid(&format!("there is no pool `{}`", rule.pool)));
        }
        if !schedule.patterns().any(|(pattern, _)| pattern.is_empty()) {
            return Err(invalid(
                &"a rule must match all other tests with the pattern \"\"",
            ));
        }
        Ok(schedule)
    }

    fn patterns(&self) -> impl Iterator<Item = (&String, &ScheduleRule)> {
        let rules = self.rules.iter();
        rules.flat_map(|rule| rule.tests.iter().map(move |pattern| (pattern, rule)))
    }

    /// Returns the first pattern that matches a test, by its position, and the rule of that pattern.
    fn first_match(&self, name: &str) -> (usize, &ScheduleRule) {
        let mut patterns = self.patterns().enumerate();
        let found = patterns.find(|(_, (pattern, _))| name.starts_with(*pattern));
        let (rank, (_, rule)) = found.expect("the empty pattern matches");
        (rank, rule)
    }

    /// Returns the pool of a test and its rank in that pool, or `None` if the selection omits the test.
    pub(crate) fn place(&self, name: &str, selection: Selection) -> Option<(&str, QueueRank)> {
        let (pattern, rule) = self.first_match(name);
        let rank = QueueRank {
            is_alone: rule.alone,
            pattern,
        };
        let is_selected = (selection.full || !rule.full) && (selection.lints || !rule.lint);
        is_selected.then_some((&rule.pool, rank))
    }

    /// Returns the tests of one binary, without those that the samples of this run omit.
    pub(crate) fn sample(&self, jobs: Vec<TestJob>) -> Vec<TestJob> {
        let (mut kept, mut matrices) = (Vec::new(), BTreeMap::<usize, Vec<TestJob>>::new());
        for job in jobs {
            match self.first_match(&job.name) {
                (pattern, rule) if rule.sampled => matrices.entry(pattern).or_default().push(job),
                _ => kept.push(job),
            }
        }
        kept.extend(matrices.into_values().flat_map(caucus_sample::of));
        kept
    }

    /// Returns the commands that take cargo's options, or the others. Cargo runs only one build at a time, so the first
    /// kind must wait for the test binaries.
    pub(crate) fn commands(&self, with_cargo: bool, options: &[String]) -> Vec<TestJob> {
        let commands = self.commands.iter();
        let commands = commands.filter(|(_, line)| line.contains("\"$@\"") == with_cargo);
        let jobs = commands.map(|(name, line)| TestJob {
            name: format!("command {name}"),
            program: "bash".into(),
            arguments: [&["-c".to_owned(), line.clone(), name.clone()], options].concat(),
            package: None,
            uses_cargo: with_cargo,
            round: None,
        });
        jobs.collect()
    }

    /// Returns an error for each pattern that is not the first match of any test.
    pub(crate) fn unused_patterns(&self, names: &[String]) -> Vec<String> {
        let used: Vec<usize> = names.iter().map(|name| self.first_match(name).0).collect();
        let unused = self
            .patterns()
            .enumerate()
            .filter(|(rank, _)| !used.contains(rank));
        let error =
            |(_, (pattern, _))| format!("the pattern `{pattern}` of the schedule selects no test");
        unused.map(error).collect()
    }
}
