//! Reads the state that a group shares with the catalog and with other groups (router/protocols/group-recovery.md).

use std::sync::Arc;

use bytes::Bytes;
use caucus_api::relations::{GroupRelations, LeaseAttachment, RelationsQuery};
use caucus_api::{Failure, ReplyBody};
use caucus_engine::{Direction, Error, Space, keys};
use caucus_state::versions::{self, ReadAt};
use caucus_state::{COPY_LOCK, PublishedState, ReplicaView};
use prost::Message;
use tokio::time::{Instant, timeout_at};

use super::handle::ReplicaHandle;
use super::survey;
use crate::failure::engine_failure;
use crate::replica::LocalReplica;

/// The number of attached keys that one page examines. Their names take at most 2 MiB.
const ATTACHED_PAGE: usize = 500;
/// The number of open leases in one page.
const OPENED_PAGE: usize = 10_000;

/// Serves an encoded [`RelationsQuery`] on the leader.
pub(super) async fn read(
    handle: Arc<ReplicaHandle>,
    query: Bytes,
    deadline: Instant,
) -> Result<ReplyBody, Failure> {
    let query = RelationsQuery::decode(query).map_err(|it| Failure::Invalid(it.to_string()))?;
    let late = Failure::Deadline { unknown: false };
    let found = timeout_at(deadline, confirmed(&handle.replica, query)).await;
    let found = found.or(Err(late))??;
    Ok(ReplyBody::Relations(found.encode_to_vec().into()))
}

async fn confirmed(
    replica: &LocalReplica,
    query: RelationsQuery,
) -> Result<GroupRelations, Failure> {
    replica.confirm().await?;
    let published = replica.published.clone();
    let waits = query.attached_from.is_some() && !is_copy(&published.view());
    if waits {
        // A lease ends as soon as the deletion of its keys is decided, which this group may not have applied.
        published.await_current_locks(None, |_| true).await;
    }
    let mut found = replica
        .blocking(move |_| describe(&published, &query))
        .await??;
    let sets = replica.group.log_end().voters;
    found.voters = sets.iter().flat_map(|set| set.keys().copied()).collect();
    Ok(found)
}

/// Whether the group copies another store. Its leases then match its keys only after a promotion.
fn is_copy(view: &ReplicaView) -> bool {
    view.is_following || view.locks.holds(COPY_LOCK)
}

fn describe(published: &PublishedState, query: &RelationsQuery) -> Result<GroupRelations, Failure> {
    let view = published.view();
    let mut found = GroupRelations {
        data: survey::describe(published, &view).ok_or(Failure::Moved { epoch: 0 })?,
        highest: view.highest,
        compacted: view.compacted,
        floor: view.history_floor,
        ..GroupRelations::default()
    };
    let settings = caucus_state::stored_settings(&*view.engine.snapshot(), view.storage);
    (found.cluster_id, found.vnodes) = settings.map_err(engine_failure)?;
    let attempts = published.prepared().all();
    let undecided = attempts.iter().filter(|it| it.revision == 0);
    found.undecided = undecided.map(|it| it.attempt).collect();
    if !query.lists_commits {
        found.data.partners.clear();
    }
    if let Some(from) = query.attached_from.as_ref().filter(|_| !is_copy(&view)) {
        list_attached(&view, from, &mut found).map_err(engine_failure)?;
        let local_grant = |id: u64| published.leases().get(id).map(|lease| lease.grant);
        found
            .attached
            .retain(|it| local_grant(it.lease) != Some(it.grant));
    }
    if let Some(from) = query.opened_from {
        found.opened = published.leases().all_opened();
        found.opened.retain(|id| *id >= from);
        found.opened.sort_unstable();
        found.opened.truncate(OPENED_PAGE);
    }
    Ok(found)
}

/// Adds a page of the attached keys. The index also has the copies of moving keys, which the page omits.
fn list_attached(
    view: &ReplicaView,
    from: &LeaseAttachment,
    found: &mut GroupRelations,
) -> Result<(), Error> {
    let Some(routing) = &view.scope.routing else {
        return Ok(());
    };
    let (snapshot, storage) = (view.engine.snapshot(), view.storage);
    let start = keys::attached(storage, from.lease, &from.key);
    let end = keys::kind_range(storage, keys::state_kind::ATTACHED).end;
    let mut scan = snapshot.scan(Space::State, &start, &end, Direction::Forward)?;
    let mut page = Vec::new();
    while let Some((stored, _)) = scan.next()? {
        let corrupt = || Error::Corruption {
            context: "the key of an attachment".to_owned(),
        };
        let (lease, key) = keys::parse_attached(storage, &stored).ok_or_else(corrupt)?;
        let (key, grant) = (Bytes::copy_from_slice(key), 0);
        let item = LeaseAttachment { lease, key, grant };
        if page.len() == ATTACHED_PAGE {
            found.next_attached = Some(item);
            break;
        }
        page.push(item);
    }
    drop(scan);
    for mut item in page {
        let vnode = routing.vnode(&item.key);
        if view.scope.owned.contains(vnode, &item.key)
            && let Some(stored) =
                versions::find(snapshot.as_ref(), storage, vnode, &item.key, ReadAt::Now)?
            // The entry of a key in the wrong vnode does not describe the key's current record.
            && stored.record.lease == item.lease
        {
            item.grant = stored.record.lease_grant;
            found.attached.push(item);
        }
    }
    Ok(())
}
