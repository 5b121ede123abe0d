//! The problems of follower mode (router/protocols/follower-mode.md), which follow from its stored state alone.

use caucus_accounts::{FollowerFacts, Following, Phase};

use super::{HealthProblem, HealthWarning, Kind, Status, View};
use crate::standby::{OTHER_SOURCE, RESTORED_SOURCE, SOURCE_RESTORES, STALE_SOURCE};

const RETRIES: &str = "the cluster retries: check the source, the network and this cluster's disks; to change URLs or \
     credentials, repeat the command that started following; only if the source is permanently lost, run `caucus follow \
     promote --force`";

/// A follower's state as an input of the health model.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FollowerHealth {
    facts: FollowerFacts,
}

impl FollowerHealth {
    /// Reads the state in the catalog's record.
    pub fn of(record: &Following) -> FollowerHealth {
        FollowerHealth {
            facts: record.facts(),
        }
    }

    /// Whether the cluster accepts writes from clients.
    pub(super) fn is_primary(&self) -> bool {
        self.facts.phase() == Phase::Primary
    }

    /// Whether the cluster is a primary, or follows with a complete copy. Other followers may reject a compaction.
    pub(super) fn has_all_keys(&self) -> bool {
        self.is_primary() || self.facts.is_complete && self.facts.phase().replicates()
    }

    /// Returns the problem, unless the cluster is a primary or makes progress as a follower.
    pub fn problem(&self) -> Option<HealthProblem> {
        let (kind, subject, advice) = self.outdated().or_else(|| self.delayed())?;
        Some(HealthProblem {
            status: match Kind::OUTDATED.contains(&kind) {
                true => Status::Unavailable,
                false => Status::Degraded,
            },
            kind,
            problem: self.with_cause(subject),
            advice: advice.to_owned(),
        })
    }

    /// Returns the remaining work of a new primary. It is no problem, because the source of a forced promotion is usually
    /// lost, and a failover script may wait for a healthy cluster.
    pub fn warning(&self) -> Option<HealthWarning> {
        (self.facts.phase() == Phase::Primary && !self.facts.problem.is_empty()).then(|| HealthWarning {
            kind: "promotion_unfinished",
            problem: self.with_cause("this primary has yet to stop its former source, or to adopt its layout"),
            advice: "keep clients away from the former source; the cluster retries, and `caucus follow stop` ends that if \
                     the source is permanently lost"
                .to_owned(),
        })
    }

    /// Returns the kind, the subject and the remedy for a cluster that neither accepts nor copies writes.
    fn outdated(&self) -> Option<(Kind, &'static str, &'static str)> {
        // Release 0.4.0 has stored a divergence only in the reason for the stop.
        let has_diverged = !self.facts.divergence_reason.is_empty()
            || self.facts.problem.starts_with(OTHER_SOURCE)
            || self.facts.problem.starts_with(RESTORED_SOURCE);
        Some(match self.facts.phase() {
            Phase::Stopped if !self.facts.is_complete => (
                match has_diverged {
                    true => Kind::FollowerDiverged,
                    false => Kind::FollowerStopped,
                },
                "this cluster has stopped with an incomplete copy, which cannot be promoted or detached",
                "repeat the command that started following with `--discard`; if the source is lost or has a lower \
                 revision, create a new cluster",
            ),
            Phase::Stopped if has_diverged => (
                Kind::FollowerDiverged,
                "this cluster has diverged from its source, and may hold the only copy of some writes",
                "to keep this copy, run `caucus follow detach`, or `caucus follow promote --force`, which also fences the \
                 source; to replace it, repeat the command that started following with `--discard`, or use a new cluster \
                 if the source has a lower revision",
            ),
            Phase::Stopped => (
                Kind::FollowerStopped,
                "this cluster has stopped following its source",
                match self.facts.problem.is_empty() {
                    true => {
                        "to resume, repeat the command that started following; `caucus follow detach` makes the copy \
                         independent"
                    }
                    false => {
                        "to copy the source again, repeat the command that started following with `--discard`; a source with \
                         a lower revision, such as the former primary of a detached source, needs a new cluster; to keep this \
                         copy, run `caucus follow detach`"
                    }
                },
            ),
            Phase::Demoting | Phase::Demoted => (
                Kind::PrimaryDemoted,
                "this primary rejects writes until its standby completes or aborts a promotion",
                "if this lasts, start the standby and check the network from it; only if the standby is permanently lost, \
                 run `caucus follow promote --force` here, which discards the history",
            ),
            Phase::Deposed => (
                Kind::PrimaryDeposed,
                "a standby has replaced this primary, which rejects writes and serves outdated keys",
                "move the clients to the new primary, save the output of `caucus follow lost-writes`, and run `caucus \
                 follow caucus --discard` with the new primary's URLs",
            ),
            _ => return None,
        })
    }

    /// Like [`outdated`](Self::outdated), for work that the cluster continues by itself.
    fn delayed(&self) -> Option<(Kind, &'static str, &'static str)> {
        let remedy = if self.facts.problem.starts_with(SOURCE_RESTORES) {
            "wait for that command; if it was interrupted, repeat it, or run `caucus restore --abandon` on the source"
        } else if self.facts.problem.starts_with(STALE_SOURCE) {
            "repair the source, or follow the cluster that accepts writes now"
        } else if self.facts.phase() == Phase::Following && !self.facts.is_complete {
            "wait for the new copy; if the source is lost, run `caucus follow stop` and then `caucus follow detach`"
        } else if self.facts.phase() == Phase::Copying {
            "wait for the copy; if it keeps failing, check the source, or repeat the command that started following with \
             other URLs or credentials; if the source is lost, create a new cluster"
        } else {
            RETRIES
        };
        Some(match self.facts.phase() {
            Phase::Copying => (
                Kind::FollowerCopying,
                "this cluster is copying its source, and cannot be promoted yet",
                remedy,
            ),
            _ if self.facts.phase() == Phase::Primary || self.facts.problem.is_empty() => {
                return None;
            }
            Phase::Following => (
                Kind::FollowerStalled,
                "this cluster may lack recent changes",
                remedy,
            ),
            Phase::Aborting => (
                Kind::FollowerStalled,
                "a promotion has failed, and the source may reject writes until this cluster reaches it",
                "restore the connection; only if the source is permanently lost, run `caucus follow promote --force`",
            ),
            _ => (
                Kind::FollowerStalled,
                "a promotion makes no progress",
                "the cluster retries: resolve the problems of its groups",
            ),
        })
    }

    /// The `status` privilege does not include the names of keys.
    fn with_cause(&self, subject: &str) -> String {
        match self.facts.problem.is_empty() {
            true => subject.to_owned(),
            false => format!("{subject}: {}", without_names(&self.facts.problem)),
        }
    }
}

impl Kind {
    /// The problems of follower mode that make a cluster unavailable. A stop is usually deliberate, and must page nobody.
    pub(super) const OUTDATED: [Kind; 3] = [
        Kind::PrimaryDeposed,
        Kind::PrimaryDemoted,
        Kind::FollowerDiverged,
    ];
}

impl View<'_> {
    /// Adds the state of follower mode to the view.
    #[must_use]
    pub fn with_follower(mut self, follower: FollowerHealth) -> Self {
        self.follower = follower;
        self
    }
}

/// Hides the key names, which a message escapes and puts in double quotes.
pub fn without_names(message: &str) -> String {
    let (mut shown, mut is_name) = (String::new(), false);
    let mut characters = message.chars();
    while let Some(character) = characters.next() {
        match (is_name, character) {
            (false, '"') => {
                is_name = true;
                shown.push_str("(hidden)");
            }
            (false, _) => shown.push(character),
            (true, '\\') => _ = characters.next(),
            (true, _) => is_name = character != '"',
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quote_in_a_key_does_not_reveal_its_rest() {
        let key = br#"/a"b\"#.escape_ascii();
        let message = format!("the key \"{key}\" is long; \"/c\" too");
        assert_eq!(
            without_names(&message),
            "the key (hidden) is long; (hidden) too"
        );
    }
}
