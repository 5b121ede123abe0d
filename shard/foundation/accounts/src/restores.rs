//! The record of restores and imports. It is stored with the accounts, because every node consults it before a backup.

use prost::Message;

use crate::AccountRefusal;

/// The maximum number of unfinished restores and imports.
const UNFINISHED_MAX: usize = 100;
/// The maximum number of distinct runs with one prefix. Older runs lose their IDs.
const RUNS_MAX: usize = 8;

/// The restores and imports of a cluster.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Restores {
    /// The sorted target prefixes of the unfinished ones.
    #[prost(string, repeated, tag = "1")]
    pub unfinished: Vec<String>,
    /// The number of starts.
    #[prost(uint64, tag = "2")]
    pub started: u64,
    /// The number of starts that have replaced the cluster's history.
    #[prost(uint64, tag = "3")]
    pub replacements: u64,
    /// The runs of each unfinished prefix on which a run with an ID has started.
    #[prost(message, repeated, tag = "4")]
    pub(crate) runs: Vec<PrefixRuns>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct PrefixRuns {
    #[prost(string, tag = "1")]
    prefix: String,
    /// The IDs in the order of their starts; 0 is a run without an ID.
    #[prost(uint64, repeated, tag = "2")]
    ids: Vec<u64>,
}

impl PrefixRuns {
    fn add(&mut self, id: u64) {
        if id == 0 || !self.ids.contains(&id) {
            self.ids.push(id);
        }
        if self.ids.len() > RUNS_MAX {
            self.ids.remove(0);
            self.ids[0] = 0;
        }
    }
}

/// The start or the end of one run of a restore or an import.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RestoreRunStep {
    /// The prefix, and the effect of a start on the history.
    #[prost(message, required, tag = "1")]
    pub start: RestoreStart,
    /// The nonzero ID that the client has chosen.
    #[prost(uint64, tag = "2")]
    pub id: u64,
    /// `None` starts the run. A complete run also ends the earlier runs with its prefix, and a reverted one only itself.
    #[prost(bool, optional, tag = "3")]
    pub is_complete: Option<bool>,
}

/// The start of a restore or an import. A start with the prefix of an unfinished one takes its place.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RestoreStart {
    /// The prefix of the written keys; empty for all keys.
    #[prost(string, tag = "1")]
    pub prefix: String,
    /// Whether later backups must not build on earlier ones.
    #[prost(bool, tag = "2")]
    pub replaces_history: bool,
}

impl Restores {
    /// Returns the generation of the cluster's history. A sum would not do: a recovery can lose the record of a restore.
    pub fn generation(&self, lost_nodes: usize) -> u64 {
        ((lost_nodes as u64) << 32) | self.replacements
    }

    pub(crate) fn start(&mut self, start: RestoreStart) -> Result<bool, AccountRefusal> {
        self.start_run(start, 0)
    }

    fn start_run(&mut self, start: RestoreStart, id: u64) -> Result<bool, AccountRefusal> {
        let found = self.unfinished.binary_search(&start.prefix);
        match found {
            Ok(_) => {}
            Err(_) if self.unfinished.len() >= UNFINISHED_MAX => {
                return Err(AccountRefusal::TooMany);
            }
            Err(at) => self.unfinished.insert(at, start.prefix.clone()),
        }
        let prefix = start.prefix;
        if let Some(runs) = self.runs.iter_mut().find(|runs| runs.prefix == prefix) {
            runs.add(id);
        } else if id != 0 {
            let ids = if found.is_ok() { vec![0, id] } else { vec![id] };
            self.runs.push(PrefixRuns { prefix, ids });
        }
        self.started += 1;
        self.replacements += u64::from(start.replaces_history);
        Ok(true)
    }

    pub(crate) fn step(&mut self, step: RestoreRunStep) -> Result<bool, AccountRefusal> {
        let Some(is_complete) = step.is_complete else {
            return self.start_run(step.start, step.id);
        };
        let prefix = step.start.prefix;
        let Some(runs) = self.runs.iter_mut().find(|runs| runs.prefix == prefix) else {
            return Ok(false);
        };
        let Some(at) = runs.ids.iter().position(|id| *id == step.id) else {
            return Ok(false);
        };
        let first = if is_complete { 0 } else { at };
        runs.ids.drain(first..=at);
        if runs.ids.is_empty() {
            self.end(&prefix);
        }
        Ok(true)
    }

    pub(crate) fn end(&mut self, prefix: &str) -> bool {
        self.runs.retain(|runs| runs.prefix != prefix);
        let found = self.unfinished.iter().position(|other| other == prefix);
        found.map(|at| self.unfinished.remove(at)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Accounts, Change};

    fn start(prefix: &str) -> Change {
        Change::StartRestore(RestoreStart {
            prefix: prefix.to_owned(),
            replaces_history: prefix.is_empty(),
        })
    }

    #[test]
    fn a_restore_ends_only_the_record_of_its_own_prefix() {
        let mut accounts = Accounts::default();
        for prefix in ["/a/", "", "/a/"] {
            assert_eq!(accounts.apply(start(prefix)), Ok(true));
        }
        let end = || Change::EndRestore(String::new());
        assert_eq!(accounts.apply(end()), Ok(true));
        assert_eq!(accounts.apply(end()), Ok(false));
        let expected = Restores {
            unfinished: vec!["/a/".to_owned()],
            started: 3,
            replacements: 1,
            runs: Vec::new(),
        };
        assert_eq!(accounts.restores(), &expected);
    }

    #[test]
    fn overlapping_runs_end_only_themselves_and_the_runs_that_they_repeat() {
        let (complete, reverted) = (Some(true), Some(false));
        for (ids, ends, is_finished) in [
            (1..=2, vec![(1, complete), (1, complete)], false),
            (1..=2, vec![(1, reverted)], false),
            (1..=2, vec![(2, reverted)], false),
            (1..=2, vec![(2, reverted), (1, complete)], true),
            (0..=1, vec![(1, reverted)], false),
            (0..=20, vec![(20, complete)], true),
            (1..=20, (2..=20).map(|id| (id, reverted)).collect(), false),
        ] {
            let mut restores = Restores::default();
            for (id, is_complete) in ids.map(|id| (id, None)).chain(ends) {
                let start = RestoreStart::default();
                restores
                    .step(RestoreRunStep {
                        start,
                        id,
                        is_complete,
                    })
                    .unwrap();
                assert!(restores.runs.iter().all(|runs| runs.ids.len() <= RUNS_MAX));
            }
            assert_eq!(restores.unfinished.is_empty(), is_finished, "{restores:?}");
        }
    }

    #[test]
    fn unfinished_restores_are_bounded() {
        let mut accounts = Accounts::default();
        for number in 0..UNFINISHED_MAX {
            assert_eq!(accounts.apply(start(&number.to_string())), Ok(true));
        }
        assert_eq!(accounts.apply(start("/a/")), Err(AccountRefusal::TooMany));
        assert_eq!(accounts.apply(start("7")), Ok(true));
    }
}
