//! Records the order of the changes in a ZooKeeper `multi`, for the watches of its tree (shard/protocols/zookeeper-order.md).

use bytes::Bytes;
use caucus_api::ZnodeStepKind;
use caucus_api::limits::ZNODE_BYTES_MAX;
use caucus_api::shard::znode_journal::{Acl, Change};
use caucus_api::shard::{ZnodeAcl, ZnodeJournal, Znodes};
use prost::Message;

/// A new ACL is compared with this many of the latest ones, so that the cost per change is constant.
const ACLS_COMPARED: usize = 8;

/// The journal of one atomic list of steps.
#[derive(Default)]
pub(super) struct JournalWriter {
    journal: ZnodeJournal,
    bytes: usize,
}

/// Whether the steps may need a journal. The records show the only change of a single step.
pub(super) fn is_needed(request: &Znodes) -> bool {
    request.in_series && request.steps.len() > 1
}

impl JournalWriter {
    /// Appends a change, with the ACLs of the znode and of its parent.
    pub(super) fn add(&mut self, kind: ZnodeStepKind, path: &Bytes, acls: [&[ZnodeAcl]; 2]) {
        if self.bytes > ZNODE_BYTES_MAX {
            return;
        }
        let [acl, parent_acl] = acls.map(|acl| self.index_of(acl));
        let change = Change {
            kind: kind as i32,
            path: path.clone(),
            acl,
            parent_acl,
        };
        self.bytes += prost::encoding::message::encoded_len(1, &change);
        self.journal.changes.push(change);
    }

    fn index_of(&mut self, entries: &[ZnodeAcl]) -> u32 {
        let acls = &mut self.journal.acls;
        let mut latest = acls.iter().enumerate().rev().take(ACLS_COMPARED);
        if let Some((index, _)) = latest.find(|(_, known)| known.entries == entries) {
            return index as u32;
        }
        let entries = entries.to_vec();
        let acl = Acl { entries };
        self.bytes += acl.encoded_len() + prost::length_delimiter_len(acl.encoded_len()) + 1;
        acls.push(acl);
        acls.len() as u32 - 1
    }

    /// Returns the journal, unless it has at most one change or would not fit into an entry of a backup.
    pub(super) fn finish(self) -> Option<ZnodeJournal> {
        (self.journal.changes.len() > 1 && self.bytes <= ZNODE_BYTES_MAX).then_some(self.journal)
    }
}
