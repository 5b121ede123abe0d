//! Read operations. Each request reads one revision: its result holds at every revision from `shown` to `at`.

use std::time::Duration;

use bytes::Bytes;
use caucus_access::AuthAction;
use caucus_api::shard::{Directory, ReadMode, Record, Znode, ZnodeAcl};
use caucus_api::znode::{self, permission};
use caucus_planted as planted;
use caucus_ring::Revision;
use caucus_router::Read;
use caucus_sync::Backoff;
use caucus_zookeeper_wire::{Code, MultiStepResult, Request, Stat, ZkResponse};
use futures::future::{BoxFuture, try_join, try_join_all};
use tokio::time::{Instant, sleep_until};

use super::acl;
use super::client::{Client, ZkReadResult};
use super::failure::ZkFailure;
use super::stat::stat;
use super::usage;
use super::watches::{ZkWatchKind, ZnodeSummary};

/// The delays before a read that an overloaded group has refused is repeated.
const BUSY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
/// The number of reads of one request that execute concurrently.
const STEPS_MAX: usize = 64;
/// The maximum size of the data, names and ACLs in the response to a `multiRead`.
const MULTI_READ_BYTES_MAX: usize = 64 << 20;

/// The state that a read observes.
#[derive(Clone, Copy)]
pub(super) enum ZkReadPoint {
    /// The latest state, which is not older than this revision.
    Latest(u64),
    /// The state at exactly this revision.
    At(u64),
}

impl ZkReadPoint {
    pub(super) fn exact(self) -> Option<Revision> {
        match self {
            ZkReadPoint::Latest(_) => None,
            ZkReadPoint::At(revision) => Some(Revision(revision)),
        }
    }
}

/// A znode as it was read.
pub(super) struct LoadedZnode {
    record: Record,
    znode: Znode,
    directory: Option<Directory>,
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

fn over_limit() -> ZkReadResult {
    ZkReadResult {
        response: Err(Code::QuotaExceeded),
        at: u64::MAX,
        shown: 0,
        watch: None,
    }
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
            return self
                .charge_and_look(request, ZkReadPoint::Latest(seen), deadline)
                .await;
        };
        Box::pin(self.tree.lane.ensure_started(deadline)).await?;
        let watch = self.tree.lane.table().add_pending(&self.reader, path, kind);
        let Ok(watch) = watch else {
            return Ok(over_limit());
        };
        let mut found = self
            .charge_and_look(request, ZkReadPoint::Latest(seen), deadline)
            .await?;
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
        self.look_at(request, ZkReadPoint::Latest(seen), deadline)
    }

    /// Counts the first execution of a read against the rate limit. `sync` and `multiRead` charge themselves.
    fn charge_and_look<'a>(
        &'a self,
        request: &'a Request,
        point: ZkReadPoint,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<ZkReadResult, ZkFailure>> {
        let charges_itself = matches!(request, Request::Sync(_) | Request::MultiRead(_));
        match charges_itself || self.accessor.charge_request(None, false).is_ok() {
            true => self.look_at(request, point, deadline),
            false => Box::pin(std::future::ready(Ok(over_limit()))),
        }
    }

    fn look_at<'a>(
        &'a self,
        request: &'a Request,
        mut point: ZkReadPoint,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<ZkReadResult, ZkFailure>> {
        Box::pin(async move {
            let mut backoff = BUSY_BACKOFF;
            loop {
                let (mut at, mut shown) = (u64::MAX, 0);
                let response = self.respond(request, point, deadline, (&mut at, &mut shown));
                let response = response.await;
                let response = match (response, point) {
                    (Ok(response), _) => Ok(response),
                    (Err(ZkFailure::Code(code)), _) => Err(code),
                    (Err(ZkFailure::Compacted(oldest)), ZkReadPoint::Latest(seen))
                        if oldest > seen =>
                    {
                        point = ZkReadPoint::Latest(oldest);
                        continue;
                    }
                    // The protocol has no error that clients retry, and a reconnect would add load.
                    (Err(busy @ ZkFailure::Busy(_)), _) => {
                        let retry_at = Instant::now() + backoff.next_delay();
                        if retry_at >= deadline {
                            return Err(busy);
                        }
                        sleep_until(retry_at).await;
                        continue;
                    }
                    (Err(cut), _) => return Err(cut),
                };
                return Ok(ZkReadResult {
                    response,
                    at,
                    shown,
                    watch: None,
                });
            }
        })
    }

    async fn respond(
        &self,
        request: &Request,
        point: ZkReadPoint,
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
                return Box::pin(self.multi_read(reads, point, deadline, (at, shown))).await;
            }
            _ => return Err(Code::BadArguments.into()),
        };
        match request {
            Request::GetChildren(_) | Request::GetChildren2(_) => {
                let children = self.children(path, point, deadline, (at, shown));
                let listed = Box::pin(children).await?;
                let stat = listed
                    .stat
                    .filter(|_| matches!(request, Request::GetChildren2(_)));
                return Ok(ZkResponse::EncodedChildren(listed.names, stat));
            }
            Request::GetEphemerals(_) => {
                let (names, revision) = Box::pin(self.ephemerals(path, point, deadline)).await?;
                (*at, *shown) = (revision, revision);
                return Ok(ZkResponse::Names(names));
            }
            Request::Sync(_) => {
                // All earlier events are sent before the response.
                let revision = Box::pin(self.sync(point, deadline)).await?;
                (*at, *shown) = (revision, revision);
                return Ok(ZkResponse::Path(path.clone()));
            }
            Request::Exists(_) if path.contains('\0') => return Err(Code::BadArguments.into()),
            _ => {}
        }
        let mut node = self.node(path, point, deadline, (at, shown)).await?;
        let (root, revision) = (&self.tree.root, Revision(*at));
        if let Some(counted) = usage::quota_subject(path) {
            self.may(&node.znode, permission::READ)?;
            let count = usage::quota_stats(&self.accessor, root, counted, revision, deadline);
            node.record.value = Box::pin(count).await?.into();
            *shown = *at;
        }
        if let Request::GetAllChildrenNumber(_) = request {
            self.may(&node.znode, permission::READ)?;
            let count = usage::count_below(&self.accessor, root, named(path)?, revision, deadline);
            let count = Box::pin(count).await?;
            *shown = *at;
            return Ok(ZkResponse::Number(count.try_into().unwrap_or(i32::MAX)));
        }
        Ok(self.shown(request, &node)?)
    }

    /// Returns the tree's revision. The request reveals no znode, so it needs no permission on one.
    async fn sync(&self, point: ZkReadPoint, deadline: Instant) -> Result<u64, ZkFailure> {
        self.accessor.allow(AuthAction::SignedIn, deadline).await?;
        self.accessor.wait_for_rate_limit(None).await?;
        let seen = match point {
            ZkReadPoint::Latest(seen) => Revision(seen),
            ZkReadPoint::At(revision) => return Ok(revision),
        };
        let (system, root) = (self.tree.lane.accessor(), &self.tree.root);
        let keys = (znode::key(root, b"/"), root.clone());
        let read = system.get_with_sibling(keys, ReadMode::Local, seen, deadline);
        Ok(read.await?.0.revision.0)
    }

    /// Reads all steps, and then repeats those that may lack the newest change that any step shows, at its revision.
    async fn multi_read(
        &self,
        reads: &[Request],
        point: ZkReadPoint,
        deadline: Instant,
        (at, shown): (&mut u64, &mut u64),
    ) -> Result<ZkResponse, ZkFailure> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        for steps in reads.chunks(STEPS_MAX) {
            let looks = steps
                .iter()
                .map(|read| self.charge_and_look(read, point, deadline));
            for step in try_join_all(looks).await? {
                bytes += step.response.as_ref().map_or(0, response_bytes);
                found.push(step);
            }
            if bytes > MULTI_READ_BYTES_MAX {
                return Err(Code::QuotaExceeded.into());
            }
        }
        let newest = found.iter().map(|step| step.shown).max().unwrap_or(0);
        let is_stale =
            |step: &usize| found[*step].at < newest && !planted::is(planted::MULTI_READ_NOT_ATOMIC);
        let stale: Vec<usize> = (0..found.len()).filter(is_stale).collect();
        for steps in stale.chunks(STEPS_MAX) {
            let system = self.as_system();
            let mut looks = Vec::new();
            for step in steps {
                // A step that has succeeded has passed the user's permissions, and counts once against the rate limit.
                let client = if found[*step].response.is_ok() {
                    &system
                } else {
                    self
                };
                looks.push(client.look_at(&reads[*step], ZkReadPoint::At(newest), deadline));
            }
            let repeated = try_join_all(looks).await?;
            for (step, again) in steps.iter().zip(repeated) {
                bytes -= found[*step].response.as_ref().map_or(0, response_bytes);
                bytes += again.response.as_ref().map_or(0, response_bytes);
                found[*step] = again;
            }
            if bytes > MULTI_READ_BYTES_MAX {
                return Err(Code::QuotaExceeded.into());
            }
        }
        let done = reads.iter().zip(found).map(|(read, found)| {
            *at = (*at).min(found.at);
            *shown = (*shown).max(found.shown);
            match found.response {
                Ok(response) => MultiStepResult::Applied(read.kind(), response),
                Err(code) => MultiStepResult::Refused(code),
            }
        });
        Ok(ZkResponse::Multi(done.collect()))
    }

    /// Reads the stat and the ACL of a znode, at revision `seen` or later.
    pub(super) async fn summary(
        &self,
        path: &str,
        seen: u64,
        deadline: Instant,
    ) -> Result<ZnodeSummary, ZkFailure> {
        let (point, mut summary) = (ZkReadPoint::Latest(seen), ZnodeSummary::default());
        let revisions = (&mut summary.at, &mut summary.shown);
        let found = self.node(path, point, deadline, revisions).await;
        match found {
            Ok(node) => (summary.stat, summary.acl) = (Some(node.stat()), node.znode.acl),
            // No znode has a path that the store refuses.
            Err(ZkFailure::Code(Code::NoNode | Code::BadArguments)) => {}
            Err(failure) => return Err(failure),
        }
        Ok(summary)
    }

    pub(super) fn may_read(&self, acl: &[ZnodeAcl]) -> bool {
        self.is_super() || znode::allows(acl, &self.ids, permission::READ)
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
    pub(super) fn source(&self, point: ZkReadPoint) -> (ReadMode, Revision) {
        let ZkReadPoint::Latest(seen) = point else {
            return (ReadMode::Leader, Revision(0));
        };
        if !self.tree.options.has_sequential_reads {
            return (ReadMode::Local, Revision(seen));
        }
        let dispatched = self.tree.lane.dispatched();
        let at_least = seen.max(dispatched).max(self.session.attach);
        (ReadMode::Sequential, Revision(at_least))
    }

    pub(super) async fn node(
        &self,
        path: &str,
        point: ZkReadPoint,
        deadline: Instant,
        (at, shown): (&mut u64, &mut u64),
    ) -> Result<LoadedZnode, ZkFailure> {
        let path = named(path)?;
        let (root, path) = (&self.tree.root, path.as_bytes());
        let (key, below) = (znode::key(root, path), znode::directory(root, path));
        let (read, beside) = match point.exact() {
            Some(revision) => Box::pin(self.records_at((key, below), revision, deadline)).await?,
            None => {
                let (mode, at_least) = self.source(point);
                let read = self
                    .accessor
                    .get_with_sibling((key, below), mode, at_least, deadline);
                read.await?
            }
        };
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
            record,
        })
    }

    /// Reads a znode's record and its directory record at a revision. The permission on the first covers the second.
    async fn records_at(
        &self,
        (key, below): (Bytes, Bytes),
        revision: Revision,
        deadline: Instant,
    ) -> Result<(Read, Option<Record>), ZkFailure> {
        let (system, at) = (self.tree.lane.accessor(), Some(revision));
        let own = self.accessor.get_at(key, false, at, revision, deadline);
        let directory = system.get_at(below, false, at, revision, deadline);
        let (own, directory) = try_join(own, directory).await?;
        Ok((Read { revision, ..own }, directory.record))
    }

    /// Returns the session's ephemeral znodes, and their revision.
    async fn ephemerals(
        &self,
        prefix: &str,
        point: ZkReadPoint,
        deadline: Instant,
    ) -> Result<(Vec<String>, u64), ZkFailure> {
        let (system, root) = (self.tree.lane.accessor(), &self.tree.root);
        let lease = self.accessor.lease(self.session.id, deadline).await?;
        let before = system.highest();
        let mut keys = self.accessor.lease_keys(&lease, deadline).await?;
        keys.retain(|key| {
            znode::path(root, key).is_some_and(|it| it.starts_with(prefix.as_bytes()))
        });
        let revision = match point {
            ZkReadPoint::Latest(seen) => system.highest().max(Revision(seen)),
            ZkReadPoint::At(revision) => Revision(revision),
        };
        // The pages of a lease's keys are no snapshot. Other clients can only delete such keys, so the list lacks none.
        if revision > before {
            let listed = std::mem::take(&mut keys);
            for some in listed.chunks(STEPS_MAX) {
                let mut reads = Vec::new();
                for key in some {
                    reads.push(system.get_at(
                        key.clone(),
                        true,
                        Some(revision),
                        revision,
                        deadline,
                    ));
                }
                let reads = try_join_all(reads).await?;
                for (key, read) in some.iter().zip(reads) {
                    if read.record.is_some_and(|it| it.lease == self.session.id) {
                        keys.push(key.clone());
                    }
                }
            }
        }
        let paths = keys.iter().filter_map(|key| znode::path(root, key));
        Ok((paths.map(|path| text(&path)).collect(), revision.0))
    }
}

/// Returns the approximate memory that the variable part of a response takes.
pub(super) fn response_bytes(response: &ZkResponse) -> usize {
    match response {
        ZkResponse::Data(Some(data), _) | ZkResponse::EncodedChildren(data, _) => data.len(),
        ZkResponse::Names(names) => {
            size_of_val(&names[..]) + names.iter().map(String::len).sum::<usize>()
        }
        ZkResponse::Acl(acl, _) => {
            size_of_val(&acl[..]) + acl.iter().map(|entry| entry.id.len()).sum::<usize>()
        }
        ZkResponse::Multi(steps) => {
            let sizes = steps.iter().map(|step| match step {
                MultiStepResult::Applied(_, response) => response_bytes(response),
                MultiStepResult::Refused(_) => 0,
            });
            sizes.sum()
        }
        _ => 0,
    }
}

/// Returns the path if a znode can have it. As in ZooKeeper, the empty path means the root.
pub(super) fn named(path: &str) -> Result<&str, Code> {
    match path {
        "" | "/" => Ok("/"),
        path if path.starts_with('/') && !path.ends_with('/') && !path.contains('\0') => Ok(path),
        _ => Err(Code::NoNode),
    }
}

/// Whether a built-in znode has zero bytes of data, as in ZooKeeper, although it is stored as null. Curator's
/// `EnsembleTracker` throws on null. The stored form cannot change, because replicas of all releases must create the same tree.
fn is_built_in_empty(path: &str, znode: &Znode) -> bool {
    path == "/zookeeper/config" || (path == "/zookeeper/quota" && znode.version == 0)
}

pub(super) fn parted(record: Option<Record>) -> Option<(Znode, Record)> {
    let mut record = record?;
    Some((*record.znode.take()?, record))
}

/// Converts a path to text. Clients send paths as UTF-8.
fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_internal_key_is_no_path() {
        assert_eq!(named("/\0/root"), Err(Code::NoNode));
    }
}
