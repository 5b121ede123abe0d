//! Znode operations of ZooKeeper clients, and the restrictions on other clients in a znode tree.
//!
//! The rules are checked in the state machine, in log order, so many clients can create children of one znode
//! concurrently without retries. A znode and its child metadata are two keys: the data is not rewritten for each child,
//! and a child watch is a watch of a single key.

use std::collections::BTreeMap;

use bytes::Bytes;
use caucus_api::range::prefix_end;
use caucus_api::shard::{
    Directory, Record, Span, Znode, ZnodeAcl, ZnodeDone, ZnodeStep, Znodes, ZnodesDone,
};
use caucus_api::znode::{self, permission};
use caucus_api::{ProblemKind, ZnodeKind, ZnodeRefusal, ZnodeStepKind};
use caucus_planted as planted;

use super::import_acls::{self, with_znode_acl};
use super::journal::{self, JournalWriter};
use super::view::{ExecError, View};
use crate::versions::Needs;

/// The znodes that every tree starts with, each with its number of children. They are never deleted.
const BUILT_IN_ZNODES: [(&str, u32); 4] = [
    ("/", 1),
    ("/zookeeper", 2),
    ("/zookeeper/config", 0),
    ("/zookeeper/quota", 0),
];

/// The reason a step failed.
enum ZnodeStepError {
    Refused(ZnodeRefusal),
    Failed(ExecError),
}

impl From<ExecError> for ZnodeStepError {
    fn from(failure: ExecError) -> ZnodeStepError {
        ZnodeStepError::Failed(failure)
    }
}

impl From<ZnodeRefusal> for ZnodeStepError {
    fn from(refusal: ZnodeRefusal) -> ZnodeStepError {
        ZnodeStepError::Refused(refusal)
    }
}

/// The execution state of a list of steps.
struct ZnodeExecutor<'v, 'a> {
    request: &'v Znodes,
    view: &'v mut View<'a>,
    /// The undo log: the view's write of each key before the first step.
    before: BTreeMap<Bytes, Option<Option<Record>>>,
    /// The grant revision of the session's lease.
    grant: u64,
    journal: Option<JournalWriter>,
}

/// Executes all steps atomically. Returns `None` if the tree belongs to another group.
pub(super) fn execute(
    request: &Znodes,
    view: &mut View<'_>,
) -> Result<Option<ZnodesDone>, ExecError> {
    if view.mine(&request.root).is_none() {
        return Ok(None);
    }
    let mut executor = ZnodeExecutor {
        request,
        view,
        before: BTreeMap::new(),
        grant: 0,
        journal: journal::is_needed(request).then(JournalWriter::default),
    };
    let done = executor.run()?;
    let ZnodeExecutor { view, before, .. } = executor;
    if let Some(layers) = &mut view.layers {
        let keys = before.into_keys();
        let writes = keys.filter_map(|key| Some((key.clone(), view.written.get(&key)?.clone())));
        layers.push(writes.collect());
    }
    Ok(Some(done))
}

impl ZnodeExecutor<'_, '_> {
    fn run(&mut self) -> Result<ZnodesDone, ExecError> {
        let request = self.request;
        let refused = |at: usize, refusal: ZnodeRefusal| ZnodesDone {
            refusal: refusal as i32,
            refused: at as u32,
            ..ZnodesDone::default()
        };
        self.grant = match self.view.session(request.session, request.attach) {
            Ok(grant) => grant,
            Err(refusal) => return Ok(refused(0, refusal)),
        };
        let mut done = Vec::with_capacity(request.steps.len());
        for (at, step) in request.steps.iter().enumerate() {
            match self.step(step) {
                Ok(did) => done.push(did),
                Err(ZnodeStepError::Failed(failure)) => return Err(failure),
                Err(ZnodeStepError::Refused(refusal)) => {
                    self.undo();
                    return Ok(refused(at, refusal));
                }
            }
        }
        if let Some(journal) = self.journal.take().and_then(JournalWriter::finish) {
            let directory = Directory {
                journal: Some(journal.into()),
                ..Directory::default()
            };
            let record = Record {
                directory: Some(directory.into()),
                ..new(self.view.revision)
            };
            self.set(znode::journal(&request.root), Some(record));
        }
        Ok(ZnodesDone {
            done,
            ..ZnodesDone::default()
        })
    }

    fn note(&mut self, kind: ZnodeStepKind, path: &Bytes, acls: [&[ZnodeAcl]; 2]) {
        if let Some(journal) = &mut self.journal {
            journal.add(kind, path, acls);
        }
    }

    fn get(&self, key: &Bytes) -> Result<Option<Record>, ExecError> {
        match self.view.mine(key) {
            Some(vnode) => self.view.get(vnode, key),
            // A routing rule splits the tree across vnodes, which makes it unusable.
            None => Err(ExecError::problem(ProblemKind::KeyNotFound)),
        }
    }

    fn set(&mut self, key: Bytes, record: Option<Record>) {
        let before = self.view.written.insert(key.clone(), record);
        self.before.entry(key).or_insert(before);
    }

    fn undo(&mut self) {
        while let Some((key, before)) = self.before.pop_last() {
            match before {
                Some(before) => _ = self.view.written.insert(key, before),
                None => _ = self.view.written.remove(&key),
            }
        }
    }

    fn step(&mut self, step: &ZnodeStep) -> Result<ZnodeDone, ZnodeStepError> {
        match step.kind() {
            ZnodeStepKind::Create => self.create(step),
            ZnodeStepKind::Delete => {
                let above = self.parent(znode::parent(&step.path))?;
                self.may(&above.acl, permission::DELETE)?;
                let node = self.node(&step.path)?;
                has_version(step, node.1.version)?;
                self.remove(&step.path, &node.1)
            }
            ZnodeStepKind::Set => {
                let (old, znode) = self.node(&step.path)?;
                self.may(&znode.acl, permission::WRITE)?;
                has_version(step, znode.version)?;
                self.note(ZnodeStepKind::Set, &step.path, [&znode.acl; 2]);
                let znode = Znode {
                    is_null: step.is_null,
                    ..znode::changed(&znode, self.view.revision, Some(self.request.now_ms))
                };
                let value = step.data.clone();
                let mut record = Record { value, ..old };
                if self.view.store.clears_content_type {
                    record.content_type.clear();
                }
                self.replace(step, record, znode)
            }
            ZnodeStepKind::SetAcl => self.set_acl(step),
            ZnodeStepKind::Check => {
                let (_, znode) = self.node(&step.path)?;
                self.may(&znode.acl, permission::READ)?;
                has_version(step, znode.version)?;
                Ok(ZnodeDone::default())
            }
            ZnodeStepKind::Expire => self.expire(step),
            ZnodeStepKind::Found => self.found(),
            ZnodeStepKind::Import => {
                if !import_acls::allow(&self.request.root, step, self.view)? {
                    return Err(ZnodeRefusal::NoRight.into());
                }
                if let Some(above) =
                    import_acls::protected_parent(&self.request.root, step, self.view)?
                {
                    let parent = self.parent(&above)?;
                    self.count(&above, parent, step.record.is_some())?;
                }
                let key = [&self.request.root[..], &step.path].concat().into();
                let record = step.record.clone();
                let record = record.map(|record| imported(record, step, self.view.revision));
                self.set(key, record);
                Ok(ZnodeDone::default())
            }
            ZnodeStepKind::None => Err(ZnodeRefusal::Invalid.into()),
        }
    }

    fn may(&self, acl: &[ZnodeAcl], permission: u32) -> Result<(), ZnodeRefusal> {
        match self.request.is_super || znode::allows(acl, &self.request.ids, permission) {
            true => Ok(()),
            false => Err(ZnodeRefusal::NoRight),
        }
    }

    fn node(&self, path: &[u8]) -> Result<(Record, Znode), ZnodeStepError> {
        let record = self.get(&znode::key(&self.request.root, path))?;
        let znode = |mut record: Record| Some((record.znode.take()?, record));
        let (znode, record) = record.and_then(znode).ok_or(ZnodeRefusal::NoNode)?;
        Ok((record, *znode))
    }

    /// Returns a znode's child metadata. The znode itself is read only if it never had children, or after a restore.
    fn parent(&self, path: &[u8]) -> Result<Directory, ZnodeStepError> {
        let directory = self.get(&znode::directory(&self.request.root, path))?;
        if let Some(directory) = directory.and_then(|record| record.directory) {
            let root = &self.request.root;
            return Ok(with_znode_acl(root, path, *directory, self.view)?);
        }
        let (_, znode) = self.node(path)?;
        Ok(Directory {
            acl: znode.acl,
            importer: znode.importer,
            ..Directory::default()
        })
    }

    fn create(&mut self, step: &ZnodeStep) -> Result<ZnodeDone, ZnodeStepError> {
        let (root, revision) = (&self.request.root, self.view.revision);
        let above = znode::parent(&step.path);
        let parent = self.parent(above)?;
        self.may(&parent.acl, permission::CREATE)?;
        if step.is_misnamed {
            return Err(ZnodeRefusal::Invalid.into());
        }
        let path = match step.is_sequential {
            true => {
                let number = format!("{:010}", parent.created.cast_signed());
                Bytes::from([&step.path[..], number.as_bytes()].concat())
            }
            false => step.path.clone(),
        };
        let key = znode::key(root, &path);
        if self.get(&key)?.is_some() {
            return Err(ZnodeRefusal::Exists.into());
        }
        if parent.created == 0 && self.node(above)?.0.lease != 0 {
            return Err(ZnodeRefusal::NoChildrenHere.into());
        }
        let now_ms = self.request.now_ms;
        let znode = Znode {
            data_revision: revision,
            created_ms: now_ms,
            modified_ms: now_ms,
            acl: step.acl.clone(),
            is_null: step.is_null,
            kind: step.node,
            ttl_ms: step.ttl_ms,
            ..Znode::default()
        };
        let (lease, lease_grant) = match step.is_ephemeral {
            true => (self.request.session, self.grant),
            false => (0, 0),
        };
        let record = Record {
            value: step.data.clone(),
            lease,
            lease_grant,
            znode: Some(znode.into()),
            ..new(revision)
        };
        if step.node() != ZnodeKind::Plain {
            let due = Record {
                directory: Some(Directory::default().into()),
                ..new(revision)
            };
            self.set(znode::due(root, &path), Some(due));
        }
        let done = step_result(&record, None);
        self.set(key, Some(record));
        self.note(ZnodeStepKind::Create, &path, [&step.acl, &parent.acl]);
        self.count(above, parent, true)?;
        Ok(ZnodeDone { path, ..done })
    }

    /// Records that a child was created or deleted.
    fn count(
        &mut self,
        path: &[u8],
        directory: Directory,
        is_new: bool,
    ) -> Result<(), ZnodeStepError> {
        let key = znode::directory(&self.request.root, path);
        let old = self.get(&key)?;
        let record = counted(old, directory, is_new, self.view.revision);
        self.set(key, Some(record));
        Ok(())
    }

    /// Deletes a znode. The caller has checked its version and the permission.
    fn remove(&mut self, path: &Bytes, node: &Znode) -> Result<ZnodeDone, ZnodeStepError> {
        let root = &self.request.root;
        let below = znode::directory(root, path);
        let children = self.get(&below)?;
        let has = |record: &Record| record.directory.as_ref().is_some_and(|d| d.children > 0);
        if children.as_ref().is_some_and(has) {
            return Err(ZnodeRefusal::NotEmpty.into());
        }
        if node.kind() != ZnodeKind::Plain {
            self.set(znode::due(root, path), None);
        }
        if children.is_some() {
            self.set(below, None);
        }
        self.set(znode::key(root, path), None);
        let above = znode::parent(path);
        let parent = self.parent(above)?;
        self.note(ZnodeStepKind::Delete, path, [&node.acl, &parent.acl]);
        self.count(above, parent, false)?;
        Ok(ZnodeDone::default())
    }

    /// Rewrites a znode with new data or a new ACL.
    fn replace(
        &mut self,
        step: &ZnodeStep,
        old: Record,
        znode: Znode,
    ) -> Result<ZnodeDone, ZnodeStepError> {
        let record = Record {
            mod_revision: self.view.revision,
            version: match planted::is(planted::ZNODE_VERSION_OVERFLOWS) {
                true => old.version + 1,
                false => old.version.saturating_add(1),
            },
            znode: Some(znode.into()),
            ..old
        };
        let below = znode::directory(&self.request.root, &step.path);
        let directory = self
            .view
            .stat_for_response(&below)
            .map_err(ExecError::from)?;
        let key = znode::key(&self.request.root, &step.path);
        let done = step_result(&record, directory);
        self.set(key, Some(record));
        Ok(done)
    }

    fn set_acl(&mut self, step: &ZnodeStep) -> Result<ZnodeDone, ZnodeStepError> {
        let (old, znode) = self.node(&step.path)?;
        self.may(&znode.acl, permission::ADMIN)?;
        has_version(step, znode.acl_version)?;
        let key = znode::directory(&self.request.root, &step.path);
        if let Some(mut record) = self.get(&key)?
            && let Some(directory) = &mut record.directory
        {
            (directory.acl, directory.importer) = (step.acl.clone(), 0);
            record.mod_revision = self.view.revision;
            record.version = record.version.saturating_add(1);
            self.set(key, Some(record));
        }
        let znode = Znode {
            acl: step.acl.clone(),
            importer: 0,
            acl_version: znode.acl_version.wrapping_add(1),
            ..znode
        };
        self.replace(step, old, znode)
    }

    /// Deletes an expired znode. The condition is checked again, because the znode may have new children or data by
    /// this time.
    fn expire(&mut self, step: &ZnodeStep) -> Result<ZnodeDone, ZnodeStepError> {
        let (_, znode) = self.node(&step.path)?;
        let directory = self.get(&znode::directory(&self.request.root, &step.path))?;
        let directory = directory.and_then(|record| record.directory);
        match znode::is_over(&znode, directory.as_deref(), self.request.now_ms) {
            true => self.remove(&step.path, &znode),
            false => Err(ZnodeRefusal::NotEmpty.into()),
        }
    }

    fn found(&mut self) -> Result<ZnodeDone, ZnodeStepError> {
        let (root, revision) = (self.request.root.clone(), self.view.revision);
        if self.get(&znode::key(&root, b"/"))?.is_some() {
            return Ok(ZnodeDone::default());
        }
        let all = Span {
            start: root.clone(),
            end: prefix_end(&root).unwrap_or_default(),
            range: true,
            vnodes: self.view.store.vnodes.to_packed().into(),
        };
        if !self
            .view
            .collect(&all, None, Some(1), Needs::Head)?
            .is_empty()
        {
            return Err(ZnodeRefusal::Occupied.into());
        }
        for (path, children) in BUILT_IN_ZNODES {
            let znode = Znode {
                created_ms: self.request.now_ms,
                modified_ms: self.request.now_ms,
                acl: match path {
                    "/zookeeper/config" => vec![read_only()],
                    _ => Vec::new(),
                },
                is_null: children == 0,
                ..Znode::default()
            };
            let record = Record {
                znode: Some(znode.into()),
                ..new(revision)
            };
            self.set(znode::key(&root, path.as_bytes()), Some(record));
            if children > 0 {
                // Built-in children do not count as created, so the first sequence number is 0.
                let directory = Directory {
                    children,
                    ..Directory::default()
                };
                let record = Record {
                    directory: Some(directory.into()),
                    ..new(revision)
                };
                self.set(znode::directory(&root, path.as_bytes()), Some(record));
            }
        }
        Ok(ZnodeDone::default())
    }
}

pub(super) fn read_only() -> ZnodeAcl {
    ZnodeAcl {
        permissions: permission::READ,
        scheme: "world".to_owned(),
        id: "anyone".to_owned(),
    }
}

fn new(revision: u64) -> Record {
    Record {
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        ..Record::default()
    }
}

/// Clears the lease of an imported record and replaces its revisions, because they belong to another store. The step may
/// keep the zxids. All other fields can have any value, so arithmetic on them must saturate or wrap.
fn imported(record: Record, step: &ZnodeStep, revision: u64) -> Record {
    let zxid = |own: u64| if step.keeps_zxids { own } else { revision };
    let mut record = Record {
        // ZooKeeper's built-in znodes have the `czxid` 0, which as a create revision means that the key does not exist.
        create_revision: zxid(record.create_revision.max(1)),
        mod_revision: revision,
        lease: 0,
        lease_grant: 0,
        ..record
    };
    if let Some(znode) = &mut record.znode {
        znode.data_revision = zxid(znode.data_revision);
        znode.importer = step.importer;
    }
    if let Some(directory) = &mut record.directory {
        directory.child_revision = zxid(directory.child_revision);
        directory.importer = step.importer;
    }
    record
}

fn step_result(record: &Record, directory: Option<Record>) -> ZnodeDone {
    let value_bytes = u32::try_from(record.value.len()).unwrap_or(u32::MAX);
    ZnodeDone {
        path: Bytes::new(),
        record: Some(znode::stat_fields(record)),
        directory,
        value_bytes,
    }
}

fn has_version(step: &ZnodeStep, found: i32) -> Result<(), ZnodeRefusal> {
    match step.version == -1 || step.version == found {
        true => Ok(()),
        false => Err(ZnodeRefusal::BadVersion),
    }
}

/// Returns a znode's child metadata after a child was created or deleted.
fn counted(old: Option<Record>, directory: Directory, is_new: bool, revision: u64) -> Record {
    let directory = Directory {
        created: directory.created.wrapping_add(u32::from(is_new)),
        children: match is_new {
            true => directory.children.saturating_add(1),
            false => directory.children.saturating_sub(1),
        },
        child_revision: revision,
        ..directory
    };
    let old = old.unwrap_or_default();
    Record {
        create_revision: match old.create_revision {
            0 => revision,
            created => created,
        },
        mod_revision: revision,
        version: old.version.saturating_add(1),
        directory: Some(directory.into()),
        ..Record::default()
    }
}

/// Decrements the parent's child count when an ephemeral znode is deleted with its session.
pub(super) fn leave(key: &Bytes, view: &mut View<'_>) -> Result<(), ExecError> {
    let Some(above) = znode::directory_above(key) else {
        return Ok(());
    };
    let Some(vnode) = view.mine(&above) else {
        return Ok(());
    };
    let old = view.get(vnode, &above)?;
    let directory = old.as_ref().and_then(|record| record.directory.clone());
    if let Some(directory) = directory {
        let record = counted(old, *directory, false, view.revision);
        view.written.insert(above, Some(record));
    }
    Ok(())
}

/// Whether a key lies in an existing znode tree, where only ZooKeeper clients may create and delete keys.
pub(crate) fn is_kept<E>(
    key: &[u8],
    get: impl FnOnce(&Bytes) -> Result<Option<Record>, E>,
) -> Result<bool, E> {
    match znode::root_of(key) {
        Some(root) => Ok(get(&znode::key(root, b"/"))?.is_some()),
        None => Ok(false),
    }
}

/// Rejects puts by other clients in a znode tree, except updates of a znode's data.
pub(super) fn may_put(
    key: &Bytes,
    old: Option<&Record>,
    lease: u64,
    view: &View<'_>,
) -> Result<(), ExecError> {
    let get = |top: &Bytes| match view.mine(top) {
        Some(vnode) => view.get(vnode, top),
        None => Ok(None),
    };
    match znode::may_be_put(old, lease) || !is_kept(key, get)? {
        true => Ok(()),
        false => Err(ExecError::problem(ProblemKind::Znode)),
    }
}

/// Whether deleting a span would remove this record but only part of its tree. Only a whole tree may be deleted.
pub(super) fn is_torn((key, record): (&Bytes, &Record), span: &Span) -> bool {
    if !znode::is_part(record) {
        return false;
    }
    let root = znode::root_of(key).unwrap_or(key);
    let reaches = |end: Bytes| span.end.is_empty() || span.end >= end;
    let is_whole = span.range && span.start <= *root && prefix_end(root).is_some_and(reaches);
    !is_whole
}
