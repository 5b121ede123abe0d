//! Read operations. A znode and its children are always read at one revision.

use bytes::Bytes;
use caucus_api::range::prefix_end;
use caucus_api::shard::{Directory, Item, ReadMode, Record, Znode};
use caucus_api::znode::{self, permission};
use caucus_ring::Revision;
use caucus_router::{Listing, Page};
use caucus_zookeeper::{Code, MultiStepResult, Request, Stat, ZkResponse};
use futures::future::{BoxFuture, try_join_all};
use tokio::time::Instant;

use super::acl;
use super::client::{Client, ZkReadResult};
use super::failure::ZkFailure;
use super::stat::stat;
use super::usage;
use super::watches::ZkWatchKind;

/// The number of children listed per page.
const PAGE: usize = 10_000;
/// The number of steps of a `multiRead` that execute concurrently.
const STEPS_MAX: usize = 64;
/// The maximum size of the data, names and ACLs in the response to a `multiRead`.
const MULTI_READ_BYTES_MAX: usize = 64 << 20;

/// A znode as it was read.
struct LoadedZnode {
    record: Record,
    znode: Znode,
    directory: Option<Directory>,
    at: u64,
}

impl LoadedZnode {
    fn stat(&self) -> Stat {
        stat(&self.record, &self.znode, self.directory.as_ref())
    }
}

/// Returns the path and kind of the watch that a request sets, if any.
fn watched(request: &Request) -> Option<(&str, ZkWatchKind)> {
    let (read, kind) = match request {
        Request::Exists(read) | Request::GetData(read) => (read, ZkWatchKind::Data),
        Request::GetChildren(read) | Request::GetChildren2(read) => (read, ZkWatchKind::Child),
        _ => return None,
    };
    read.watch.then_some((&read.path, kind))
}

impl Client {
    /// Executes a read. A requested watch is registered before the read starts, and stays pending for any result.
    pub(super) async fn read(
        &self,
        request: &Request,
        seen: u64,
        deadline: Instant,
    ) -> Result<ZkReadResult, ZkFailure> {
        let Some((path, kind)) = watched(request) else {
            return self.look(request, seen, deadline).await;
        };
        Box::pin(self.tree.lane.ensure_started(deadline)).await?;
        let watch = self.tree.lane.table().add_pending(&self.reader, path, kind);
        let Ok(watch) = watch else {
            return Ok(ZkReadResult {
                answer: Err(Code::QuotaExceeded),
                at: u64::MAX,
                shown: 0,
                watch: None,
            });
        };
        let mut found = self.look(request, seen, deadline).await?;
        found.watch = Some(watch);
        Ok(found)
    }

    /// Executes a read without setting a watch. An error code, such as a permission failure, is part of the result.
    pub(super) fn look<'a>(
        &'a self,
        request: &'a Request,
        seen: u64,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<ZkReadResult, ZkFailure>> {
        Box::pin(async move {
            let (mut at, mut shown) = (u64::MAX, 0);
            let answer = self.answer(request, seen, deadline, (&mut at, &mut shown));
            let answer = match answer.await {
                Ok(answer) => Ok(answer),
                Err(ZkFailure::Code(code)) => Err(code),
                Err(cut) => return Err(cut),
            };
            Ok(ZkReadResult {
                answer,
                at,
                shown,
                watch: None,
            })
        })
    }

    async fn answer(
        &self,
        request: &Request,
        seen: u64,
        deadline: Instant,
        (at, shown): (&mut u64, &mut u64),
    ) -> Result<ZkResponse, ZkFailure> {
        // All but the most frequent operations are boxed, to keep this future small.
        let path = match request {
            Request::Exists(read)
            | Request::GetData(read)
            | Request::GetChildren(read)
            | Request::GetChildren2(read) => &read.path,
            Request::GetAcl(body)
            | Request::Sync(body)
            | Request::GetAllChildrenNumber(body)
            | Request::GetEphemerals(body) => &body.path,
            Request::MultiRead(reads) => {
                return Box::pin(self.multi_read(reads, seen, deadline, (at, shown))).await;
            }
            _ => return Err(Code::BadArguments.into()),
        };
        match request {
            Request::GetChildren(_) | Request::GetChildren2(_) => {
                let children = self.children(path, seen, deadline, (at, shown));
                let (names, node) = Box::pin(children).await?;
                let names = names.into_iter().map(|name| text(&name)).collect();
                return Ok(match request {
                    Request::GetChildren(_) => ZkResponse::Names(names),
                    _ => ZkResponse::Children(names, node),
                });
            }
            Request::GetEphemerals(_) => {
                let names = Box::pin(self.ephemerals(path, deadline)).await?;
                *shown = self.frontend.highest().0;
                return Ok(names);
            }
            Request::Exists(_) if path.contains('\0') => return Err(Code::BadArguments.into()),
            _ => {}
        }
        let (read_path, source) = match request {
            Request::Sync(_) => ("/", (ReadMode::Local, Revision(seen))),
            _ => (path.as_str(), self.source(seen)),
        };
        let mut node = self.node(read_path, source, deadline, (at, shown)).await?;
        if let Some(counted) = usage::quota_subject(read_path) {
            self.may(&node.znode, permission::READ)?;
            let count = usage::quota_stats(&self.frontend, &self.tree.root, counted, deadline);
            node.record.value = Box::pin(count).await?.into();
        }
        match request {
            Request::GetAllChildrenNumber(_) => {
                self.may(&node.znode, permission::READ)?;
                let (root, path) = (&self.tree.root, named(path)?);
                let count = usage::count_below(&self.frontend, root, path, deadline);
                let count = Box::pin(count).await?;
                *shown = self.frontend.highest().0;
                Ok(ZkResponse::Number(count.try_into().unwrap_or(i32::MAX)))
            }
            // All earlier events are sent before the response to `sync`.
            Request::Sync(_) => {
                *shown = node.at;
                Ok(ZkResponse::Path(path.clone()))
            }
            _ => Ok(self.shown(request, &node)?),
        }
    }

    async fn multi_read(
        &self,
        reads: &[Request],
        seen: u64,
        deadline: Instant,
        (at, shown): (&mut u64, &mut u64),
    ) -> Result<ZkResponse, ZkFailure> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        for steps in reads.chunks(STEPS_MAX) {
            let looks = steps.iter().map(|read| self.look(read, seen, deadline));
            for step in try_join_all(looks).await? {
                bytes += step.answer.as_ref().map_or(0, response_bytes);
                found.push(step);
            }
            if bytes > MULTI_READ_BYTES_MAX {
                return Err(Code::QuotaExceeded.into());
            }
        }
        let done = reads.iter().zip(found).map(|(read, found)| {
            *at = (*at).min(found.at);
            *shown = (*shown).max(found.shown);
            match found.answer {
                Ok(answer) => MultiStepResult::Applied(read.kind(), answer),
                Err(code) => MultiStepResult::Refused(code),
            }
        });
        Ok(ZkResponse::Multi(done.collect()))
    }

    /// Returns the stat of a znode if its ACL allows reading, and sets the revisions as in a [`ZkReadResult`].
    pub(super) async fn readable_stat(
        &self,
        path: &str,
        seen: u64,
        deadline: Instant,
        revisions: (&mut u64, &mut u64),
    ) -> Result<Stat, ZkFailure> {
        let node = self
            .node(path, self.source(seen), deadline, revisions)
            .await?;
        self.may(&node.znode, permission::READ)?;
        Ok(node.stat())
    }

    /// Builds the response for a znode that was read, after checking its ACL.
    fn shown(&self, request: &Request, node: &LoadedZnode) -> Result<ZkResponse, Code> {
        if let Request::GetAcl(_) = request {
            self.may(&node.znode, permission::READ | permission::ADMIN)?;
            let hides = self.may(&node.znode, permission::ADMIN).is_err();
            return Ok(ZkResponse::Acl(
                acl::shown(&node.znode.acl, hides),
                node.stat(),
            ));
        }
        self.may(&node.znode, permission::READ)?;
        match request {
            Request::Exists(_) => Ok(ZkResponse::Stat(node.stat())),
            Request::GetData(read) => {
                let is_null = node.znode.is_null && !is_built_in_empty(&read.path, &node.znode);
                let data = (!is_null).then(|| node.record.value.clone());
                Ok(ZkResponse::Data(data, node.stat()))
            }
            _ => Err(Code::BadArguments),
        }
    }

    fn may(&self, znode: &Znode, permissions: u32) -> Result<(), Code> {
        match self.is_super() || znode::allows(&znode.acl, &self.ids, permissions) {
            true => Ok(()),
            false => Err(Code::NoAuth),
        }
    }

    /// Returns the mode of a read, and the revision that it must reflect. Even a sequential read is never older than its
    /// connection, or than an event that this node has dispatched: its client may have received that event, and a new
    /// watch would miss it.
    fn source(&self, seen: u64) -> (ReadMode, Revision) {
        if !self.tree.options.has_sequential_reads {
            return (ReadMode::Local, Revision(seen));
        }
        let dispatched = self.tree.lane.dispatched();
        let at_least = seen.max(dispatched).max(self.session.attach);
        (ReadMode::Sequential, Revision(at_least))
    }

    async fn node(
        &self,
        path: &str,
        (mode, at_least): (ReadMode, Revision),
        deadline: Instant,
        (at, shown): (&mut u64, &mut u64),
    ) -> Result<LoadedZnode, ZkFailure> {
        let path = named(path)?;
        let (root, path) = (&self.tree.root, path.as_bytes());
        let (key, below) = (znode::key(root, path), znode::directory(root, path));
        let read = self
            .frontend
            .get_with_sibling((key, below), mode, at_least, deadline);
        let (read, beside) = read.await?;
        *at = read.revision.0;
        let Some((znode, record)) = parted(read.record) else {
            // The time of the deletion is unknown, so the absence reflects the read's revision.
            *shown = read.revision.0;
            return Err(Code::NoNode.into());
        };
        let beside_at = beside.as_ref().map_or(0, |record| record.mod_revision);
        *shown = record.mod_revision.max(beside_at);
        Ok(LoadedZnode {
            znode,
            directory: beside.and_then(|record| Some(*record.directory?)),
            at: *at,
            record,
        })
    }

    /// Returns the names of a znode's children and its stat.
    async fn children(
        &self,
        path: &str,
        seen: u64,
        deadline: Instant,
        (at, shown): (&mut u64, &mut u64),
    ) -> Result<(Vec<Bytes>, Stat), ZkFailure> {
        let path = named(path)?;
        let prefix = znode::directory(&self.tree.root, path.as_bytes());
        let (mode, at_least) = self.source(seen);
        let mut listing = Listing {
            mode,
            end: prefix_end(&prefix).unwrap_or_default(),
            start: prefix.clone(),
            limit: PAGE,
            keys_only: true,
            delimiter: Bytes::from_static(b"/"),
            prefix_length: prefix.len(),
            beside: znode::key(&self.tree.root, path.as_bytes()),
            ..Listing::default()
        };
        let (first, (znode, record)) = loop {
            let mut page = self.frontend.list(&listing, at_least, deadline).await?;
            if let Some(found) = parted(page.beside.take().map(|record| *record)) {
                break (page, found);
            }
            // The deletion may be newer than the page's revision. Only a read of the znode has an exact revision.
            self.node(path, (mode, at_least), deadline, (at, shown))
                .await?;
        };
        let Page {
            items,
            mut next,
            revision,
            ..
        } = first;
        (*at, *shown) = (revision.0, record.mod_revision);
        self.may(&znode, permission::READ)?;
        let mut names = Vec::new();
        let mut directory = None;
        collect(items, &prefix, &mut names, &mut directory);
        // Read the remaining pages at the first page's revision.
        listing.revision = Some(revision);
        listing.beside = Bytes::new();
        while let Some(start) = next {
            listing.start = start;
            let page = self.frontend.list(&listing, Revision(0), deadline).await?;
            next = page.next;
            collect(page.items, &prefix, &mut names, &mut directory);
        }
        let (directory_at, directory) = directory.unwrap_or_default();
        *shown = record.mod_revision.max(directory_at);
        Ok((names, stat(&record, &znode, directory.as_ref())))
    }

    async fn ephemerals(&self, prefix: &str, deadline: Instant) -> Result<ZkResponse, ZkFailure> {
        let lease = self.frontend.lease(self.session.id, deadline).await?;
        let keys = self.frontend.lease_keys(&lease, deadline).await?;
        let paths = keys.iter();
        let paths = paths.filter_map(|key| znode::path(&self.tree.root, key));
        let paths = paths.filter(|path| path.starts_with(prefix.as_bytes()));
        Ok(ZkResponse::Names(paths.map(|path| text(&path)).collect()))
    }
}

/// Returns the approximate memory that the variable part of a response takes.
fn response_bytes(response: &ZkResponse) -> usize {
    match response {
        ZkResponse::Data(Some(data), _) => data.len(),
        ZkResponse::Names(names) | ZkResponse::Children(names, _) => {
            size_of_val(&names[..]) + names.iter().map(String::len).sum::<usize>()
        }
        ZkResponse::Acl(acl, _) => {
            size_of_val(&acl[..]) + acl.iter().map(|entry| entry.id.len()).sum::<usize>()
        }
        _ => 0,
    }
}

/// Returns the path if a znode can have it. As in ZooKeeper, the empty path means the root.
fn named(path: &str) -> Result<&str, Code> {
    match path {
        "" | "/" => Ok("/"),
        path if path.starts_with('/') && !path.ends_with('/') => Ok(path),
        _ => Err(Code::NoNode),
    }
}

/// Whether a built-in znode has zero bytes of data, as in ZooKeeper, although it is stored as null. Curator's
/// `EnsembleTracker` throws on null. The stored form cannot change, because replicas of all releases must create the same tree.
fn is_built_in_empty(path: &str, znode: &Znode) -> bool {
    path == "/zookeeper/config" || (path == "/zookeeper/quota" && znode.version == 0)
}

fn parted(record: Option<Record>) -> Option<(Znode, Record)> {
    let mut record = record?;
    Some((*record.znode.take()?, record))
}

/// Converts a path to text. Clients send paths as UTF-8.
fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Collects child names from a listing. The first key is the directory's own record.
fn collect(
    items: Vec<Item>,
    prefix: &Bytes,
    names: &mut Vec<Bytes>,
    directory: &mut Option<(u64, Option<Directory>)>,
) {
    for item in items {
        if item.key == *prefix {
            let record = item.record.unwrap_or_default();
            *directory = Some((record.mod_revision, record.directory.map(|known| *known)));
            continue;
        }
        let name = item.key.slice(prefix.len()..);
        if let Some(child) = name.strip_suffix(b"/")
            && caucus_planted::is(caucus_planted::CHILD_LISTED_TWICE)
            && names.last().is_some_and(|last| last[..] != *child)
        {
            names.push(name.slice(..child.len()));
        }
        // A folded prefix stands for the descendants of a child, which has its own key. A name that starts with a zero
        // byte is internal.
        if !name.ends_with(b"/") && name.first() != Some(&0) {
            names.push(name);
        }
    }
}
