//! Restores ZooKeeper znodes. Ordinary writes to them are forbidden, so the groups import their records unchanged.
//!
//! Sessions do not outlive their cluster, so ephemeral znodes are deleted after the import. A full restore and a ZooKeeper
//! import keep the zxids of znodes. The cluster's revision is above them, so later changes have higher zxids.

use bytes::Bytes;
use caucus_access::Frontend;
use caucus_accounts::ClusterPrivilege;
use caucus_api::backup::Kind;
use caucus_api::shard::{Record, ZnodeStep, Znodes};
use caucus_api::txn::TxnBuilder;
use caucus_api::znode::TOO_OLD;
use caucus_api::{TxnOp, ZnodeStepKind, znode};
use caucus_ring::{FormatLevel, Revision};
use tokio::time::Instant;

use crate::call::require;
use crate::operator::no_map;
use crate::problem::{Code, Problem};

/// The maximum bytes per import transaction, not counting its first record.
const IMPORT_BYTES_MAX: usize = 512 << 10;

/// The znode records to restore.
pub(super) struct Restored {
    /// The import steps, each with the root of its tree.
    steps: Vec<(Bytes, ZnodeStep)>,
    count: usize,
    /// The granted revision up to which records keep their zxids; `None` gives all records new zxids.
    zxids_up_to: Option<Revision>,
}

/// Advances the cluster's revision to at least `up_to`, and returns the last granted revision.
pub(super) async fn grant_zxids(
    frontend: &Frontend,
    up_to: Revision,
    deadline: Instant,
) -> Result<Revision, Problem> {
    // A node that has no map yet must not report a low format level.
    frontend.map().ok_or_else(no_map)?;
    if !frontend.supports(FormatLevel::Zxids) {
        let why = "preserving zxids requires format level 10; see `caucus cluster upgrade`";
        return Err(Problem::new(Code::MixedVersions, why));
    }
    require(frontend, ClusterPrivilege::Admin, deadline).await?;
    match frontend.granted(deadline).await? {
        granted if granted >= up_to => Ok(granted),
        _ => Ok(frontend.skip_to(up_to, deadline).await?),
    }
}

fn highest_zxid(record: &Record) -> Revision {
    let mzxid = record.znode.as_ref().map(|znode| znode.data_revision);
    let pzxid = record.directory.as_ref().map(|own| own.child_revision);
    Revision(record.create_revision.max(mzxid.max(pzxid).unwrap_or(0)))
}

impl Restored {
    pub(super) fn new(zxids_up_to: Option<Revision>) -> Restored {
        Restored {
            steps: Vec::new(),
            count: 0,
            zxids_up_to,
        }
    }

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
        // The journal serves only the watches of the source cluster.
        if znode::is_journal(key) {
            return None;
        }
        let import = ZnodeStep {
            kind: ZnodeStepKind::Import as i32,
            path: key.slice(root.len()..),
            record: record.cloned(),
            keeps_zxids: (record.zip(self.zxids_up_to))
                .is_some_and(|(record, up_to)| highest_zxid(record) <= up_to),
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
        if !map.pending().supports(FormatLevel::ZooKeeper) {
            return Err(Problem::new(Code::MixedVersions, TOO_OLD));
        }
        let mut units: Vec<Znodes> = Vec::new();
        let mut bytes = 0;
        let importer = frontend.znode_importer();
        for (root, mut step) in self.steps {
            step.importer = importer;
            let more = step.record.as_ref().map_or(0, |record| record.value.len());
            check_size(&step, more, &map)?;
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
            if let Some(refused) = done.refused_znodes() {
                if refused.refusal() == caucus_api::ZnodeRefusal::NoRight {
                    let why = "a znode's ACL forbids the restore: use an empty tree, or the `admin` privilege";
                    return Err(Problem::new(Code::PermissionDenied, why));
                }
                let why = "cannot restore part of a ZooKeeper tree without its parent znodes";
                return Err(Problem::new(Code::Impossible, why));
            }
        }
        Ok(())
    }
}

/// Rejects a znode whose data exceeds the limit of the cluster's format level.
fn check_size(
    step: &ZnodeStep,
    bytes: usize,
    map: &caucus_ring::ClusterMap,
) -> Result<(), Problem> {
    let is_upgraded = map.pending().supports(FormatLevel::Zxids);
    let limit = znode::data_bytes_max(is_upgraded);
    if bytes <= limit {
        return Ok(());
    }
    let path = String::from_utf8_lossy(&step.path);
    let remedy = match is_upgraded {
        true => "",
        false => " below format level 10; see `caucus cluster upgrade`",
    };
    let why = format!("the znode `/{path}` has {bytes} bytes, and the limit is {limit}{remedy}");
    Err(Problem::new(Code::ValueTooLarge, why))
}
