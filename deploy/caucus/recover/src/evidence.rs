//! Finds the cross-group transactions that a replica knows to be committed.
//!
//! There are three sources. A coordinator has a decision record until all participants have committed. The change
//! index lists the transactions that changed the group's keys, even under an earlier owner, until compaction. The
//! retained Raft log covers the changes that an earlier release has applied, whose index lacks that list.

use std::collections::BTreeMap;

use bytes::Bytes;
use caucus_api::shard::{Command, CrossGroupCommit, Write};
use caucus_api::{CommandBody, WriteAction};
use caucus_engine::keys::{self, state_kind};
use caucus_engine::{Direction, Error, Space};
use caucus_ring::Vnode;
use caucus_state::changes::{self, ChangesRecord};
use caucus_state::txn::revision_count;
use prost::Message;

use crate::error::corrupt;
use crate::replay::ReplayedGroup;

/// Receives a commit, and the keys that it changed in this group, with their vnodes, if they are known.
pub(crate) type CommitVisitor<'a> = dyn FnMut(&CrossGroupCommit, &[(Vnode, &[u8])]) + 'a;

pub(crate) fn decode(command: Bytes) -> Result<Command, Error> {
    Command::decode(command).map_err(|_| corrupt("a log entry"))
}

/// Returns the writes of a command, each with its revision.
pub(crate) fn writes(command: &Command) -> impl Iterator<Item = (u64, WriteAction)> + '_ {
    let (first, writes) = match &command.command {
        Some(CommandBody::Batch(batch)) => (batch.first_revision, &batch.writes[..]),
        _ => (0, &[][..]),
    };
    let mut next = first;
    writes.iter().filter_map(move |encoded| {
        let (revision, write) = (next, Write::decode(encoded.clone()).ok());
        next = next.saturating_add(write.as_ref().map_or(1, revision_count).into());
        Some((revision, write?.action?))
    })
}

impl ReplayedGroup {
    /// Visits the known commits above a revision. A commit may be visited several times, and older ones may be too.
    pub(crate) fn commits(&self, after: u64, visit: &mut CommitVisitor<'_>) -> Result<(), Error> {
        for txn in self.published.prepared().all() {
            if let Some(prepare) = txn.prepare.as_ref().filter(|_| txn.revision > 0) {
                let commit = CrossGroupCommit::new(prepare, txn.attempt, txn.revision, &txn.path);
                visit(&commit, &[]);
            }
        }
        let routing = self.published.view().scope.routing.clone();
        self.changes(after, &mut |first, record| {
            for commit in &record.commits {
                let all = &record.changes;
                let earlier = all.partition_point(|one| first + one.offset < commit.revision);
                let own = all[earlier..].iter();
                let own = own.take_while(|one| first + one.offset == commit.revision);
                let keys: Vec<(Vnode, &[u8])> = own
                    .filter_map(|one| Some((routing.as_ref()?.vnode(&one.key), &one.key[..])))
                    .collect();
                visit(commit, &keys);
            }
        })?;
        self.logged_commits(visit);
        Ok(())
    }

    /// Visits the records of the change index that may have changes above a revision, newest first.
    pub(crate) fn changes(
        &self,
        after: u64,
        visit: &mut dyn FnMut(u64, &ChangesRecord),
    ) -> Result<(), Error> {
        let end = keys::kind_range(self.storage(), state_kind::CHANGES).end;
        let start = keys::changes(self.storage(), 1);
        let reader = self.reader();
        let mut scan = reader.scan(Space::State, &start, &end, Direction::Reverse)?;
        while let Some((key, stored)) = scan.next()? {
            let first = changes::first_revision(self.storage(), &key)?;
            visit(first, &changes::changed(stored)?);
            if first <= after {
                break;
            }
        }
        Ok(())
    }

    fn logged_commits(&self, visit: &mut CommitVisitor<'_>) {
        // The attempts in progress. Only a coordinator sets the revision, when it decides.
        let mut open = BTreeMap::<u64, CrossGroupCommit>::new();
        let mut report = |commit: Option<CrossGroupCommit>| {
            if let Some(commit) = commit.filter(|commit| commit.revision > 0) {
                visit(&commit, &[]);
            }
        };
        for (revision, action) in self.logged_writes() {
            match action {
                WriteAction::Prepare(prepare) => {
                    let is_own = prepare.coordinator == self.id();
                    let attempt = if is_own { revision } else { prepare.attempt };
                    open.insert(attempt, CrossGroupCommit::new(&prepare, attempt, 0, &[]));
                }
                WriteAction::Settle(settle) => {
                    let prepare = settle.prepare.unwrap_or_default();
                    let decided = CrossGroupCommit::new(&prepare, prepare.attempt, revision, &[]);
                    open.insert(prepare.attempt, decided);
                }
                WriteAction::Decide(decide) => {
                    if let Some(commit) = open.get_mut(&decide.attempt) {
                        (commit.revision, commit.path) = (revision, decide.path);
                    }
                }
                WriteAction::Commit(commit) => {
                    report(open.remove(&commit.attempt).map(|known| CrossGroupCommit {
                        revision: commit.revision,
                        path: commit.path,
                        ..known
                    }));
                }
                // A decision may have been rejected. Only its Forget proves that it was applied.
                WriteAction::Forget(forget) => {
                    let attempts = forget.others.iter().chain([&forget.attempt]);
                    attempts.for_each(|attempt| report(open.remove(attempt)));
                }
                WriteAction::Abort(abort) => _ = open.remove(&abort.attempt),
                WriteAction::Put(_)
                | WriteAction::Delete(_)
                | WriteAction::Txn(_)
                | WriteAction::Own(_)
                | WriteAction::Take(_) => {}
            }
        }
    }

    /// Returns the writes in the retained log. The state does not depend on the applied entries, so a corrupt one only
    /// ends that part of the log.
    pub(crate) fn logged_writes(&self) -> impl Iterator<Item = (u64, WriteAction)> + '_ {
        let log = &self.replica.log;
        let parts = [log.start..log.applied, log.applied..log.end].into_iter();
        let scans = parts.filter_map(|range| self.replica.commands(range).ok());
        let commands = scans.flat_map(|mut scan| {
            std::iter::from_fn(move || decode(scan.next_command().ok()??.1).ok())
        });
        commands.flat_map(|command| writes(&command).collect::<Vec<_>>())
    }
}

#[cfg(test)]
mod tests {
    use caucus_api::TxnOp;
    use caucus_api::shard::{Batch, Txn, Znodes};

    use super::*;

    #[test]
    fn a_write_after_a_series_has_the_revision_after_the_whole_series() {
        let operation = TxnOp::Znodes(Znodes {
            in_series: true,
            ..Znodes::default()
        });
        let write = Write {
            action: Some(WriteAction::Txn(Txn {
                then: vec![operation.into(); 10],
                ..Txn::default()
            })),
            ..Write::default()
        };
        let command = Some(CommandBody::Batch(Batch {
            first_revision: 100,
            writes: vec![write.encode_to_vec().into(); 2],
            ..Batch::default()
        }));
        let command = Command { command };
        assert!(writes(&command).map(|(at, _)| at).eq([100, 110]));
    }
}
