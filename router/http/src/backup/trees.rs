//! Nodes of ZooKeeper's clients among what is restored: groups put them back as they were, for nobody may write them in another
//! way.
//!
//! No session outlives its cluster, so nodes that go with one have gone.

use bytes::Bytes;
use caucus_access::Frontend;
use caucus_api::backup::Kind;
use caucus_api::shard::{ZnodeStep, Znodes};
use caucus_api::txn::TxnBuilder;
use caucus_api::znode::{LEVEL, TOO_OLD};
use caucus_api::{TxnOp, ZnodeStepKind, znode};
use tokio::time::Instant;

use crate::operator::no_map;
use crate::problem::{Code, Problem};

/// Bytes that are written together, after the first record.
const TOGETHER_BYTES: usize = 512 << 10;

/// What is to be put back into trees.
#[derive(Default)]
pub(super) struct Restored {
    /// With the root that each step is below.
    steps: Vec<(Bytes, ZnodeStep)>,
    count: usize,
}

impl Restored {
    /// Takes what belongs to a tree; what doesn't is given back.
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
            // It comes after the directory that counts it.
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

    /// Puts all of it back.
    pub(super) async fn write(self, router: &Frontend, deadline: Instant) -> Result<(), Problem> {
        if self.steps.is_empty() {
            return Ok(());
        }
        if router.map().ok_or_else(no_map)?.under_way().level < LEVEL {
            return Err(Problem::new(Code::MixedVersions, TOO_OLD));
        }
        let mut units: Vec<Znodes> = Vec::new();
        let mut bytes = 0;
        for (root, step) in self.steps {
            let more = step.record.as_ref().map_or(0, |record| record.value.len());
            bytes += more + step.path.len() + 64;
            match units.last_mut() {
                Some(unit) if unit.root == root && bytes < TOGETHER_BYTES => unit.steps.push(step),
                _ => {
                    bytes = more;
                    units.push(Znodes {
                        root,
                        is_super: true,
                        now_ms: (router.options().unix_ms)(),
                        steps: vec![step],
                        ..Znodes::default()
                    });
                }
            }
        }
        for unit in units {
            let txn = TxnBuilder::new().operation(TxnOp::Znodes(unit));
            let done = router.execute(txn, None, deadline).await?.possible()?;
            if done.has_refused() {
                let why = "a part of a tree of ZooKeeper's clients can't be restored without what is above it";
                return Err(Problem::new(Code::Impossible, why));
            }
        }
        Ok(())
    }
}
