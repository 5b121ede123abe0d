//! The actions of the model, which are only used to print counterexamples.

use std::fmt;

use super::*;

#[derive(Debug)]
#[expect(dead_code, reason = "printed in counterexamples")]
pub(crate) enum Action {
    RequestRevision { op: u8, group: u8 },
    Grant { group: u8, rev: u8 },
    Propose { group: u8 },
    ProposeSpare { group: u8, op: u8 },
    Commit { group: u8, entry: StoreLogEntry },
    LeaderChange { group: u8 },
    ReadArrives { op: u8, group: u8, waits: u8 },
    ReadReturns { op: u8, group: u8, saw: u8, at: u8 },
    SnapshotGetsR { op: u8, r: u8 },
    SnapshotReads { op: u8, group: u8 },
    StartTxn { t: u8, attempt: u8 },
    ResumeTxn { attempt: u8 },
    ProposePrepare { group: u8, attempt: u8 },
    RequestCommitRev,
    GrantCommitRev { c: u8 },
    ProposeDecide { commit: bool, attempt: u8, c: u8 },
    ParticipantAsksCoordinatorProposesAbort { attempt: u8 },
    ProposeCommit { group: u8, c: u8 },
    ProposeAbortPart { group: u8, attempt: u8 },
    Gc { attempt: u8 },
    Lose { group: u8 },
    Vote { group: u8 },
    Progress { stream: u8, group: u8, r: u8 },
    Move(&'static str),
    Resubscribe,
}

impl fmt::Debug for StoreLogEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let StoreLogEntry { op, att, rev, .. } = self;
        match self.kind {
            WR => write!(f, "Write {{ op: {op}, rev: {rev} }}"),
            PREP => write!(f, "Prepare {{ att: {att} }}"),
            DECC => write!(f, "DecideCommit {{ att: {att}, c: {rev} }}"),
            DECA => write!(f, "DecideAbort {{ att: {att} }}"),
            COMM => write!(f, "CommitPart {{ att: {att}, c: {rev} }}"),
            ABRT => write!(f, "AbortPart {{ att: {att} }}"),
            ADOPT => write!(f, "Adopt"),
            CHUNK => write!(f, "Content {{ len: {rev} }}"),
            FREEZE => write!(f, "Freeze"),
            OWN => write!(f, "Own {{ len: {rev} }}"),
            MABORT => write!(f, "AbortAtTarget"),
            UNFRZ => write!(f, "Unfreeze"),
            _ => write!(f, "Forget"),
        }
    }
}
