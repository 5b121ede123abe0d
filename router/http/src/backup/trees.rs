//! Restores ZooKeeper znodes. Ordinary writes to them are forbidden, so the groups import their records unchanged.
//!
//! Sessions do not outlive their cluster, so ephemeral znodes are deleted after the import.

use bytes::Bytes;
use caucus_access::Frontend;
use caucus_api::backup::Kind;
use caucus_api::shard::{ZnodeStep, Znodes};
use caucus_api::txn::TxnBuilder;
use caucus_api::znode::TOO_OLD;
use caucus_api::{TxnOp, ZnodeStepKind, znode};
use tokio::time::Instant;

use crate::operator::no_map;
use crate::problem::{Code, Problem};

/// The maximum bytes per import transaction, not counting its first record.
const IMPORT_BYTES_MAX: usize = 512 << 10;

/// The znode records to restore.
#[derive(Default)]
pub(super) struct Restored {
    /// The import steps, each with the root of its tree.
    steps: Vec<(Bytes, ZnodeStep)>,
    count: usize,
}

impl Restored {
    /// Takes an entry that belongs to a znode tree, and returns any other entry.
    pub(super) fn take(&mut self, kind: Option<Kind>) -> Option<Kind> {
        let (key, record) = match &kind {
            Some(Kind::Key(item)) => (&item.key, item.record.as_ref()),
            Some(Kind::Deleted(deleted)) => (&deleted.key, None),
            _ => return kind,
        };
        let root = znode::root_of(key).filter(|_| record.is_none_or(znode::is_part));
        let Some(root) = root.map(Bytes::copy_from_slice) else {
            return kind;
        };
        self.count += 1;
        let import = ZnodeStep {
            kind: ZnodeStepKind::Import as i32,
            path: key.slice(root.len()..),
            record: record.cloned(),
            ..ZnodeStep::default()
        };
        self.steps.push((root.clone(), import));
        let of_session = record.is_some_and(|record| record.lease != 0);
        if let Some(path) = znode::path(&root, key).filter(|_| of_session) {
            // Delete the ephemeral znode. Its parent's record, which counts it, was imported earlier.
            let delete = ZnodeStep {
                kind: ZnodeStepKind::Delete as i32,
                path,
                version: -1,
                ..ZnodeStep::default()
            };
            self.steps.push((root, delete));
        }
        None
    }

    pub(super) fn len(&self) -> usize {
        self.count
    }

    /// Writes all collected records.
    pub(super) async fn write(self, frontend: &Frontend, deadline: Instant) -> Result<(), Problem> {
        if self.steps.is_empty() {
            return Ok(());
        }
        let map = frontend.map().ok_or_else(no_map)?;
        if !map.pending().supports(caucus_ring::FormatLevel::ZooKeeper) {
            return Err(Problem::new(Code::MixedVersions, TOO_OLD));
        }
        let mut units: Vec<Znodes> = Vec::new();
        let mut bytes = 0;
        for (root, step) in self.steps {
            let more = step.record.as_ref().map_or(0, |record| record.value.len());
            bytes += more + step.path.len() + 64;
            match units.last_mut() {
                Some(unit) if unit.root == root && bytes < IMPORT_BYTES_MAX => {
                    unit.steps.push(step)
                }
                _ => {
                    bytes = more;
                    units.push(Znodes {
                        root,
                        is_super: true,
                        now_ms: (frontend.options().unix_ms)(),
                        steps: vec![step],
                        ..Znodes::default()
                    });
                }
            }
        }
        for unit in units {
            let txn = TxnBuilder::new().operation(TxnOp::Znodes(unit));
            let done = frontend.execute(txn, None, deadline).await?.possible()?;
            if done.has_refused() {
                let why = "cannot restore part of a ZooKeeper tree without its parent znodes";
                return Err(Problem::new(Code::Impossible, why));
            }
        }
        Ok(())
    }
}
