//! Writes the changes of a source tree into the cluster, and records them in the state file.

use std::collections::HashMap;

use bytes::{Bytes, BytesMut};
use caucus_api::backup::{Deleted, Entry, Kind};
use caucus_api::limits::ZNODE_BYTES_MAX;
use caucus_api::shard::{Directory, Item, Record, Znode, ZnodeAcl};
use caucus_api::znode;
use caucus_backup::{RestoreTarget as _, revision_floor};
use caucus_cli::backup::{Remote, begin};
use caucus_cli::fatal::Fatal;
use caucus_zookeeper_wire::Acl;

use super::Args;
use super::resume::{CopiedZnodes, ResumeFile, ZnodeVersions, data_hash};
use super::source::{CONFIG_PATH, SourceTree, SourceZnode, parent, shown};

/// The maximum size of a write batch, unless it contains a single znode.
const BODY_BYTES_MAX: usize = 1 << 20;

/// The tree in the cluster.
pub(super) struct TargetTree {
    remote: Remote,
    root: Bytes,
    state_file: Option<ResumeFile>,
    copied: CopiedZnodes,
    body: BytesMut,
    /// The paths whose entries are in `body`.
    pending: Vec<(String, Option<ZnodeVersions>)>,
    /// The new znodes in `body`, which the state file announces before the write.
    announced: Vec<(String, Option<ZnodeVersions>)>,
}

impl TargetTree {
    /// Loads the state file and connects to the cluster. Changes nothing.
    pub(super) async fn open(args: &Args) -> Result<TargetTree, Fatal> {
        let mut remote = Remote::new(args.cluster.connect()?);
        // Without the `admin` privilege, this request fails before the source is read.
        remote.keep_zxids(0).await?;
        let mut copied = CopiedZnodes::new();
        let state_file = match &args.resume {
            Some(path) => {
                Some(ResumeFile::open(path, args, remote.endpoints(), &mut copied).await?)
            }
            None => None,
        };
        Ok(TargetTree {
            remote,
            root: znode::root(&args.into),
            state_file,
            copied,
            body: BytesMut::new(),
            pending: Vec::new(),
            announced: Vec::new(),
        })
    }

    /// Whether no znode has been copied yet, by this run or an earlier one.
    pub(super) fn is_new(&self) -> bool {
        self.copied.is_empty()
    }

    /// Unless the import resumes, checks that the tree is empty and advances the revision above `zxid`.
    pub(super) async fn begin(&self, zxid: i64) -> Result<(), Fatal> {
        if self.is_new() {
            let root = String::from_utf8_lossy(&self.root);
            begin(self.remote.endpoints(), Some(unsigned(zxid)), &root).await?;
        }
        Ok(())
    }

    /// Fails if the state file does not describe a copy of this tree. The check must precede the first write.
    pub(super) fn check_resumed(&self, tree: &SourceTree) -> Result<(), Fatal> {
        match &self.state_file {
            Some(file) if !self.is_new() => file.check(&self.copied, tree),
            Some(_) | None => Ok(()),
        }
    }

    /// Fails if the cluster would reject a znode.
    pub(super) fn check_limits(&self, tree: &SourceTree) -> Result<(), Fatal> {
        let exceeds = |node| exceeded_limit(&self.root, node);
        let mut exceeded = tree.znodes.iter().filter_map(exceeds);
        match (exceeded.next(), exceeded.count()) {
            (None, _) => Ok(()),
            (Some(first), 0) => Err(Fatal::failed(first)),
            (Some(first), more) => Err(Fatal::failed(format!(
                "{first}; other znodes that exceed a limit: {more}"
            ))),
        }
    }

    /// Writes the differences between the tree and the previous copy. Returns the number of changed znodes.
    pub(super) async fn write(&mut self, tree: &SourceTree) -> Result<usize, Fatal> {
        // A leader election in the ensemble raises its zxids by 2^32, so every pass advances the revision.
        let stats = tree.znodes.iter().map(|node| &node.stat);
        let highest = stats.fold(tree.zxid, |zxid, stat| zxid.max(stat.mzxid).max(stat.pzxid));
        let floor = revision_floor(unsigned(highest));
        self.remote.keep_zxids(floor).await?;
        // The source's child counts include ephemeral znodes.
        let mut children: HashMap<&str, u32> = HashMap::new();
        for node in &tree.znodes {
            children.entry(&node.path).or_default();
            if let Some(parent) = parent(&node.path) {
                *children.entry(parent).or_default() += 1;
            }
        }
        if self.is_new() {
            self.remote.guard_writes();
        }
        if let Some(file) = &mut self.state_file {
            file.rewrite(&self.copied, tree)?;
        }
        let mut changed = 0;
        for node in &tree.znodes {
            let (stat, children) = (&node.stat, children[node.path.as_str()]);
            let (aversion, cversion) = (stat.aversion.into(), stat.cversion.into());
            let versions = vec![stat.mzxid, aversion, cversion, children.into(), stat.pzxid];
            if self.copied.get(&node.path) != Some(&versions) {
                changed += 1;
                let (record, directory) = records(node, children)?;
                self.add(&node.path, Some(versions), [Some(record), directory])
                    .await?;
            }
        }
        let paths = self.copied.keys();
        let deleted = paths.filter(|path| !children.contains_key(path.as_str()));
        for path in deleted.cloned().collect::<Vec<String>>() {
            changed += 1;
            self.add(&path, None, [None, None]).await?;
        }
        self.flush().await?;
        Ok(changed)
    }

    /// Fails if a copied child count omits the znode of another client.
    pub(super) async fn check_child_counts(&self) -> Result<(), Fatal> {
        let root = String::from_utf8_lossy(&self.root);
        let is_copied = |path: &str| self.copied.contains_key(path);
        let checked = self.remote.check_child_counts(&root, is_copied).await;
        checked.map_err(Fatal::failed)
    }

    /// Buffers the record of a znode and its directory record. `None` deletes a record.
    async fn add(
        &mut self,
        path: &str,
        versions: Option<ZnodeVersions>,
        records: [Option<Record>; 2],
    ) -> Result<(), Fatal> {
        let keys = [znode::key, znode::directory].map(|key| key(&self.root, path.as_bytes()));
        let new = records[0]
            .as_ref()
            .filter(|_| !self.copied.contains_key(path));
        let new = new.map(|record| (path.to_owned(), Some(vec![data_hash(&record.value)])));
        let mut entries = BytesMut::new();
        for (key, record) in keys.into_iter().zip(records) {
            let kind = match record {
                Some(_) => Kind::Key(Item { key, record }),
                None => Kind::Deleted(Deleted { key, revision: 0 }),
            };
            Entry::from(kind).append(&mut entries);
        }
        if self.body.len() + entries.len() > BODY_BYTES_MAX {
            self.flush().await?;
        }
        self.body.extend_from_slice(&entries);
        self.announced.extend(new);
        self.pending.push((path.to_owned(), versions));
        Ok(())
    }

    /// Writes the buffered entries, and then records them in the state file.
    async fn flush(&mut self) -> Result<(), Fatal> {
        let done = std::mem::take(&mut self.pending);
        let Some((first, _)) = done.first() else {
            return Ok(());
        };
        let announced = std::mem::take(&mut self.announced);
        if let Some(file) = &self.state_file {
            file.append(&announced)?;
        }
        let written = self.remote.write(self.body.split().freeze()).await;
        written.map_err(|why| {
            let first = shown(first);
            Fatal::failed(format!("{why}; the batch starts with the znode {first}"))
        })?;
        if let Some(file) = &self.state_file {
            file.append(&done)?;
        }
        for (path, versions) in done {
            match versions {
                Some(versions) => _ = self.copied.insert(path, versions),
                None => _ = self.copied.remove(&path),
            }
        }
        Ok(())
    }
}

fn unsigned(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

/// Describes the limit that a znode exceeds, if any.
fn exceeded_limit(root: &[u8], node: &SourceZnode) -> Option<String> {
    let path_bytes_max = znode::new_path_bytes_max(root);
    let data_bytes = node.data.as_ref().map_or(0, Bytes::len);
    let (what, bytes, limit) = match node.path.len() {
        bytes if bytes > path_bytes_max => ("path", bytes, path_bytes_max),
        _ if data_bytes > ZNODE_BYTES_MAX => ("data", data_bytes, ZNODE_BYTES_MAX),
        _ => return None,
    };
    Some(format!(
        "the znode {} is too large: its {what} has {bytes} bytes, and the limit is {limit}",
        shown(&node.path)
    ))
}

/// Returns the record of a znode, and its directory record if it has ever had children.
fn records(node: &SourceZnode, children: u32) -> Result<(Record, Option<Record>), Fatal> {
    let Some(acl) = node.acl.as_deref().map(stored_acl) else {
        return Err(Fatal::failed(format!(
            "{}: its ACL is hidden: use --auth with a user who has admin permission on it",
            node.path
        )));
    };
    // This znode lists the source's servers, and clients would connect to them.
    let data = node.data.clone().filter(|_| node.path != CONFIG_PATH);
    let stat = &node.stat;
    let new = Record {
        version: 1,
        create_revision: unsigned(stat.czxid),
        ..Record::default()
    };
    let directory = (node.created > 0 || children > 0).then(|| {
        let directory = Directory {
            created: node.created,
            children,
            child_revision: unsigned(stat.pzxid),
            acl: acl.clone(),
            ..Directory::default()
        };
        Record {
            directory: Some(directory.into()),
            ..new.clone()
        }
    });
    let znode = Znode {
        version: stat.version,
        data_revision: unsigned(stat.mzxid),
        created_ms: unsigned(stat.ctime),
        modified_ms: unsigned(stat.mtime),
        acl_version: stat.aversion,
        acl,
        is_null: data.is_none(),
        ..Znode::default()
    };
    let record = Record {
        value: data.unwrap_or_default(),
        znode: Some(znode.into()),
        ..new
    };
    Ok((record, directory))
}

/// Converts an ACL to its stored form, in which the open ACL is empty.
fn stored_acl(acl: &[Acl]) -> Vec<ZnodeAcl> {
    if matches!(acl, [entry] if entry.permissions == 31 && entry.scheme == "world") {
        return Vec::new();
    }
    let entries = acl.iter().map(|entry| ZnodeAcl {
        permissions: entry.permissions.cast_unsigned(),
        scheme: entry.scheme.clone(),
        id: entry.id.clone(),
    });
    entries.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_znodes_are_named_with_their_limit() {
        let exceeded = |path: &str, bytes: usize| {
            let node = SourceZnode {
                path: path.to_owned(),
                data: Some(vec![0; bytes].into()),
                ..SourceZnode::default()
            };
            exceeded_limit(&znode::root("main"), &node)
        };
        assert_eq!(exceeded("/a/b", ZNODE_BYTES_MAX), None);
        let why = exceeded("/a/b", ZNODE_BYTES_MAX + 1).unwrap();
        assert!(why.contains("/a/b") && why.ends_with(&ZNODE_BYTES_MAX.to_string()));
        let why = exceeded(&"/a".repeat(2500), 0).unwrap();
        assert!(why.contains("path has 5000 bytes") && why.len() < 400);
    }
}
