//! Compares a leader's messages with the committed part of the log.
//!
//! Every leader has every committed entry, unless a quorum has lost synced data, for example through a restored disk image.
//! openraft relies on that: it takes any log ID up to its commit index for a match, and skips such entries. The replica
//! would then follow the leader with a different state, so each message is checked before openraft receives it.

use super::Log;
use crate::types::Entry;
use crate::wire::{LogId, Vote, WireEntry};

/// The part of its log that a leader reveals in one message.
pub(crate) struct LeaderLog<'a> {
    pub(crate) leader: Vote,
    /// The IDs of entries that the message only names: the previous and the committed entry, or the end of a snapshot.
    pub(crate) named: [Option<LogId>; 2],
    pub(crate) entries: &'a [Entry],
}

/// The proof that a leader lacks committed entries.
pub(crate) struct Contradiction {
    /// The last entry that this replica knows to be committed.
    pub(crate) committed: LogId,
    /// The evidence, as a message for operators.
    pub(crate) evidence: String,
}

/// Whether one log can hold both entries. The terms of a log never decrease.
fn can_share_a_log(one: LogId, other: LogId) -> bool {
    one.term == other.term || one.term.cmp(&other.term) == one.index.cmp(&other.index)
}

impl Log {
    /// Records that all entries up to `last` are committed.
    pub(crate) fn note_committed(&self, last: Option<LogId>) {
        let mut inner = self.lock();
        inner.committed = inner.committed.max(last);
    }

    /// Checks a message against the committed entries. The check reads entries only if the message overlaps with them.
    pub(crate) fn contradiction(&self, message: &LeaderLog<'_>) -> Option<Contradiction> {
        // The vote is saved before the entries that its leader commits, so it is never older than the commit.
        let (promised, committed, purged) = {
            let inner = self.lock();
            let committed = inner.committed.max(inner.purged)?;
            (inner.promised?, committed, inner.purged)
        };
        let leader = message.leader;
        if leader.term < promised.term {
            // A deposed leader may lack later commits, and openraft rejects its messages.
            return None;
        }
        let is_rival = leader.term == promised.term && leader.replica != promised.replica;
        let evidence = match is_rival && promised.committed {
            true => format!("term {} has two leaders", leader.term),
            false => self.difference(message, committed, purged)?,
        };
        Some(Contradiction {
            committed,
            evidence,
        })
    }

    fn difference(
        &self,
        message: &LeaderLog<'_>,
        committed: LogId,
        purged: Option<LogId>,
    ) -> Option<String> {
        // Logs that agree in an entry agree in all earlier ones, so the last entry of the overlap stands for the others.
        let is_committed = |entry: &&Entry| entry.log_id.index <= committed.index;
        let overlap = message.entries.iter().rfind(is_committed);
        let sent = [overlap, message.entries.last()].map(|entry| Some(entry?.log_id.into()));
        for theirs in message.named.into_iter().chain(sent).flatten() {
            let stored = (theirs.index < committed.index).then(|| self.entry(theirs.index));
            let stored = stored.flatten().map(|entry| LogId::from(entry.log_id));
            let mut known = [stored, purged, Some(committed)].into_iter().flatten();
            if let Some(ours) = known.find(|ours| !can_share_a_log(*ours, theirs)) {
                return Some(format!(
                    "the leader has entry {} of term {}, but entry {} of term {} is committed",
                    theirs.index, theirs.term, ours.index, ours.term
                ));
            }
        }
        // A leader that has lost its vote can win the same term again, and reuse its log IDs. Entry 0 has no leader: each
        // initial member may write its own.
        let theirs = overlap.filter(|entry| entry.log_id.index > 0)?;
        let index = theirs.log_id.index;
        (WireEntry::from(&self.entry(index)?) != WireEntry::from(theirs))
            .then(|| format!("the leader's entry {index} differs from the committed one"))
    }

    /// Returns an entry unless it is purged or unreadable. A corrupt record proves nothing about the leader.
    fn entry(&self, index: u64) -> Option<Entry> {
        let entries = self.read(index, index + 1, 0).ok()?;
        entries.into_iter().find(|it| it.log_id.index == index)
    }
}
