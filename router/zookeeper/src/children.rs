//! Lists the children of a znode. All sessions of a node share a long listing until the znode changes.

use std::time::Duration;

use bytes::Bytes;
use caucus_access::AuthAction;
use caucus_accounts::Access;
use caucus_api::range::prefix_end;
use caucus_api::shard::{Item, ReadMode, Record};
use caucus_api::znode;
use caucus_metrics::overload::count_shared_listing;
use caucus_ring::Revision;
use caucus_router::Listing;
use caucus_zookeeper_wire::Code;
use caucus_zookeeper_wire::jute::{Jute as _, frame};
use tokio::time::{Instant, timeout, timeout_at};

use super::client::Client;
use super::failure::ZkFailure;
use super::read::{ZkReadPoint, named, parted};
use super::stat::stat;
use super::watches::ZnodeSummary;

/// The number of children listed per page.
const PAGE: usize = 10_000;
/// A listing of fewer children costs little more than the read that validates a shared one.
const SHARED_CHILDREN_MIN: i32 = 16;
/// A request lists the children itself if the tree watch is further behind.
const LAG_MAX: Duration = Duration::from_secs(1);

impl Client {
    /// Returns a znode with its children, if the client may read them.
    pub(super) async fn children(
        &self,
        path: &str,
        point: ZkReadPoint,
        deadline: Instant,
        (at, shown): (&mut u64, &mut u64),
    ) -> Result<ZnodeSummary, ZkFailure> {
        let (path, lane) = (named(path)?, &self.tree.lane);
        let is_tracked = point.exact().is_none() && lane.caches().listings.is_tracked(path);
        if is_tracked {
            let shared = self.shared_children(path, point, deadline, (at, shown));
            if let Some(listed) = Box::pin(shared).await? {
                return Ok(listed);
            }
        }
        let listed = self
            .list_children(path, point, true, deadline, (at, shown))
            .await?;
        if !is_tracked && is_long(&listed) {
            lane.track_listing(path, None);
        }
        Ok(listed)
    }

    /// Returns the node's listing, or `None` if the request must read its own.
    async fn shared_children(
        &self,
        path: &str,
        point: ZkReadPoint,
        deadline: Instant,
        (at, shown): (&mut u64, &mut u64),
    ) -> Result<Option<ZnodeSummary>, ZkFailure> {
        let start = znode::directory(&self.tree.root, path.as_bytes());
        let end = prefix_end(&start).unwrap_or_default();
        let action = AuthAction::Range(Access::Read, &start, &end);
        let Some(charge) = self.accessor.admit_shared_scan(action, deadline).await? else {
            return Ok(None);
        };
        let (system, lane) = (self.as_system(), &self.tree.lane);
        let (mode, Revision(at_least)) = self.source(point);
        let (mut slot, is_new) = lane.caches().listings.slot(path);
        let mut barrier = 0;
        // The read of a new slot begins after this request, and needs no validation.
        if !is_new {
            barrier = at_least;
            if mode != ReadMode::Sequential {
                system.node(path, point, deadline, (at, shown)).await?;
                barrier = barrier.max(*at).max(*shown);
            }
            if timeout(LAG_MAX, lane.reach(barrier)).await.is_err() {
                return Ok(None);
            }
            slot = lane.caches().listings.slot(path).0;
        }
        let mut is_shared = true;
        let read = async {
            is_shared = false;
            let point = ZkReadPoint::Latest(at_least.max(lane.dispatched()));
            let listed =
                system.list_children(path, point, false, deadline, (&mut *at, &mut *shown));
            let listed = listed.await?;
            match is_long(&listed) {
                true => lane.track_listing(path, Some(&listed)),
                false => lane.caches().listings.untrack(path),
            }
            Ok::<_, ZkFailure>(listed)
        };
        let listed = timeout_at(deadline, slot.get_or_try_init(|| read)).await;
        let timed_out = |_| ZkFailure::Store("timed out waiting for a listing".to_owned());
        let listed = listed.map_err(timed_out)??;
        (*at, *shown) = (listed.at.max(barrier), listed.shown);
        // A session that has seen less may have filled the new slot.
        if *at < at_least {
            return Ok(None);
        }
        charge.finish_scan(listed.names.len(), listed.scanned_bytes);
        self.accessor.check_result(action, deadline).await?;
        if !self.may_read(&listed.acl) {
            return Err(Code::NoAuth.into());
        }
        if is_shared {
            count_shared_listing();
        }
        Ok(Some(listed.clone()))
    }

    /// Reads all pages. With `checks_acl`, a denial follows the first page.
    async fn list_children(
        &self,
        path: &str,
        point: ZkReadPoint,
        checks_acl: bool,
        deadline: Instant,
        (at, shown): (&mut u64, &mut u64),
    ) -> Result<ZnodeSummary, ZkFailure> {
        let prefix = znode::directory(&self.tree.root, path.as_bytes());
        let (mode, at_least) = self.source(point);
        let mut listing = Listing {
            revision: point.exact(),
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
        let (mut page, (znode, record)) = loop {
            let mut page = self.accessor.list(&listing, at_least, deadline).await?;
            if let Some(found) = parted(page.beside.take().map(|record| *record)) {
                break (page, found);
            }
            // The deletion may be newer than the page's revision. Only a read of the znode has an exact revision.
            self.node(path, point, deadline, (at, shown)).await?;
        };
        (*at, *shown) = (page.revision.0, record.mod_revision);
        if checks_acl && !self.may_read(&znode.acl) {
            return Err(Code::NoAuth.into());
        }
        // Read the remaining pages at the first page's revision.
        listing.revision = Some(page.revision);
        listing.beside = Bytes::new();
        let (mut names, mut below, mut scanned_bytes) = (Vec::new(), Record::default(), 0);
        loop {
            scanned_bytes += page.scanned_bytes;
            collect(page.items, &prefix, &mut names, &mut below);
            let Some(start) = page.next else {
                break;
            };
            listing.start = start;
            (listing.pin).get_or_insert_with(|| self.accessor.pin(page.revision));
            page = self.accessor.list(&listing, Revision(0), deadline).await?;
        }
        *shown = record.mod_revision.max(below.mod_revision);
        Ok(ZnodeSummary {
            stat: Some(stat(&record, &znode, below.directory.as_deref())),
            acl: znode.acl,
            names: encode(&names),
            scanned_bytes,
            at: *at,
            shown: *shown,
        })
    }
}

fn is_long(listed: &ZnodeSummary) -> bool {
    matches!(&listed.stat, Some(stat) if stat.children >= SHARED_CHILDREN_MIN)
}

/// Encodes names as a vector of strings.
fn encode(names: &[Bytes]) -> Bytes {
    let bytes: usize = names.iter().map(|name| 4 + name.len()).sum();
    let mut out = Vec::with_capacity(4 + bytes);
    i32::try_from(names.len())
        .unwrap_or(i32::MAX)
        .write(&mut out);
    for name in names {
        let text = String::from_utf8_lossy(name);
        frame(&mut out, |out| out.extend_from_slice(text.as_bytes()));
    }
    out.into()
}

/// Collects child names from a listing. The first key is the directory's own record.
fn collect(items: Vec<Item>, prefix: &Bytes, names: &mut Vec<Bytes>, directory: &mut Record) {
    for item in items {
        if item.key == *prefix {
            *directory = item.record.unwrap_or_default();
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
