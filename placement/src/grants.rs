//! The oracle's in-memory state, and the only source of revisions.
//!
//! ```text
//!   confirmed(term) ─▶ memory (term, last, limit)        last = limit = applied ceiling, once per term
//!                        │ grant(count) ─▶ last+1 ..= last+count, while that is within limit
//!                        └ raise() ─▶ proposed in this term ─▶ applied here ─▶ raised(): limit rises
//! ```
//!
//! No revision is granted twice, for three reasons. Every grant is within a limit that the granting term has already
//! committed to the log. A later term starts at a ceiling that covers all those limits. Grants within a term increase.
//!
//! Only `confirmed` reads the ceiling, and only for a term that has no state yet, because a leader that was deposed and
//! re-elected in the meantime has applied another leader's ceiling.

use caucus_planted as planted;

use crate::view::{AppliedCeiling, Frontier};

/// The revision of an empty store, as in etcd. The first write gets the next revision.
pub(crate) const EMPTY: u64 = 1;
/// The minimum step by which the ceiling is raised.
const STEP_MIN: u64 = 100_000;
/// The maximum step by which the ceiling is raised, unless a single block is larger.
const STEP_MAX: u64 = 1 << 32;
/// A step is this multiple of the revisions granted while the previous raise was in flight.
const STEP_OVER_USE: u64 = 10;

/// The revisions `first` to `first + count - 1`, which are never granted again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Block {
    pub(crate) first: u64,
    pub(crate) count: u32,
}

/// A new ceiling, which may be proposed only in this term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Raise {
    pub(crate) term: u64,
    pub(crate) to: u64,
}

/// The oracle's state for one term. Invariant: `last <= limit`.
#[derive(Debug, Clone, Copy)]
struct Memory {
    term: u64,
    /// The highest revision granted.
    last: u64,
    /// The highest revision that may be granted.
    limit: u64,
    /// The distance of the next raise from `last`.
    step: u64,
    /// If a raise is in flight, the value of `last` when it started.
    raising: Option<u64>,
    /// Whether requests are waiting for a raise.
    is_short: bool,
}

/// The state of the most recently confirmed term, if any.
#[derive(Debug, Default)]
pub(crate) struct Grants {
    memory: Option<Memory>,
    /// Whether a followed store assigns the revisions.
    is_following: bool,
}

impl Grants {
    /// Counts the revisions of a followed store as granted. Returns the frontier if it exceeds the earlier grants.
    pub(crate) fn follow(&mut self, frontier: Frontier) -> Option<u64> {
        self.is_following = frontier.is_active;
        let memory = self.memory.as_mut()?;
        let rises = memory.last < frontier.revision;
        memory.last = memory.last.max(frontier.revision);
        memory.limit = memory.limit.max(memory.last);
        rises.then_some(memory.last)
    }

    /// Whether a followed store assigns the revisions. The limit then equals the last revision, so nothing is granted.
    pub(crate) fn is_following(&self) -> bool {
        self.is_following
    }

    /// Records that this replica was the leader in `term` after the pending requests arrived. Calls `applied` only for
    /// a new term, and after its confirmation. Returns `false` if this confirmation does not allow any grant.
    #[must_use]
    pub(crate) fn confirmed(
        &mut self,
        term: u64,
        applied: impl FnOnce() -> AppliedCeiling,
    ) -> bool {
        if self.memory.is_some_and(|memory| memory.term == term) {
            return true;
        }
        if planted::is(planted::GRANTS_KEPT_OVER_TERMS)
            && let Some(memory) = &mut self.memory
        {
            memory.term = term;
            return true;
        }
        let previous = self.memory.take();
        let applied = applied();
        if applied.at.term != term {
            // A later leader's entries are already applied. Its ceiling is above revisions that it has yet to grant, so
            // the ceiling cannot be reported as the last granted revision.
            return false;
        }
        let ceiling = applied.ceiling.0.max(EMPTY);
        caucus_sync::invariant!(
            planted::any() || previous.is_none_or(|previous| previous.last <= ceiling),
            "a term must start at or above all earlier grants (placement/protocols/revisions.md)"
        );
        self.memory = Some(Memory {
            term,
            last: ceiling,
            limit: ceiling,
            step: STEP_MIN,
            raising: None,
            is_short: false,
        });
        true
    }

    /// Grants the next `count` revisions, or returns `None` if that would exceed the limit.
    pub(crate) fn grant(&mut self, count: u32) -> Option<Block> {
        let memory = self.memory.as_mut()?;
        if memory.left() < u64::from(count) {
            return None;
        }
        let first = memory.last + 1;
        memory.last += u64::from(count);
        caucus_sync::invariant!(
            memory.last <= memory.limit,
            "grants must stay within the ceiling (placement/protocols/revisions.md)"
        );
        Some(Block { first, count })
    }

    /// Discards all revisions up to `revision`, like a grant that nobody uses. Returns `None` if that would exceed the limit.
    pub(crate) fn skip_to(&mut self, revision: u64) -> Option<u64> {
        let memory = self.memory.as_mut()?;
        if revision > memory.limit {
            return None;
        }
        memory.last = memory.last.max(revision);
        Some(memory.last)
    }

    /// Whether revisions may be granted in `term` on the fast path, which starts no raise and must not starve requests
    /// that are waiting for one.
    pub(crate) fn has_headroom(&self, term: u64) -> bool {
        let has = |memory: Memory| {
            let has_room = !memory.is_short && memory.left() >= memory.step / 2;
            memory.term == term && (has_room || self.is_following)
        };
        self.memory.is_some_and(has)
    }

    /// Returns the term that the state belongs to.
    pub(crate) fn term(&self) -> Option<u64> {
        self.memory.map(|memory| memory.term)
    }

    /// Returns the last granted revision, or a higher one that will never be granted.
    pub(crate) fn last_granted(&self) -> Option<u64> {
        self.memory.map(|memory| memory.last)
    }

    /// Starts a raise if fewer than `wanted` revisions or less than half a step are left. The caller must report the
    /// result with [`Grants::raised`] or [`Grants::raise_failed`].
    #[must_use]
    pub(crate) fn raise(&mut self, wanted: u64) -> Option<Raise> {
        let memory = self.memory.as_mut()?;
        memory.is_short = wanted > 0;
        let left = memory.left();
        if memory.raising.is_some() || (left >= wanted && left >= memory.step / 2) {
            return None;
        }
        let to = memory.last.saturating_add(memory.step.max(wanted));
        if to <= memory.limit {
            // The revision space is exhausted.
            return None;
        }
        memory.raising = Some(memory.last);
        if planted::is(planted::GRANTED_ABOVE_CEILING) {
            memory.limit = to;
        }
        Some(Raise {
            term: memory.term,
            to,
        })
    }

    /// Records that a raise proposed in its term has been applied locally.
    pub(crate) fn raised(&mut self, raise: Raise) {
        let Some(memory) = self.of(raise) else { return };
        memory.limit = memory.limit.max(raise.to);
        if let Some(since) = memory.raising.take() {
            let used = memory.last - since;
            memory.step = used.saturating_mul(STEP_OVER_USE).clamp(STEP_MIN, STEP_MAX);
        }
    }

    /// Records that a raise failed or that its outcome is unknown.
    pub(crate) fn raise_failed(&mut self, raise: Raise) {
        if let Some(memory) = self.of(raise) {
            memory.raising = None;
        }
    }

    fn of(&mut self, raise: Raise) -> Option<&mut Memory> {
        self.memory
            .as_mut()
            .filter(|memory| memory.term == raise.term)
    }
}

impl Memory {
    fn left(&self) -> u64 {
        self.limit - self.last
    }
}
