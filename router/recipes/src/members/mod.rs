//! Group membership for client applications: members with metadata, each under a lease, in join order. It serves the
//! same purpose as ZooKeeper's ephemeral sequential znodes.
//!
//! A member is a key in the group's directory. Its create revision is a unique number that orders the members, so the
//! first member can act as the leader.

use std::sync::Arc;

use bytes::Bytes;
use caucus_access::{Accessor, LeaseSlot, Upkeep};
use caucus_api::ProblemKind;
use caucus_api::shard::{Put, Record};
use caucus_api::txn::TxnBuilder;
use caucus_ring::Revision;
use caucus_router::{IdempotencyKey, Outcome, Transacted};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::queue::{read_in_order, release_entry};
use super::sharing::{SharedMirror, StateTransition};
use super::stored::encode;
use super::written::decode_with_metadata;
use super::{SharedResults, Written, directory, key_in};

/// The `kind` segment of the recipe's directory.
const KIND: &str = "member";

/// The parameters for joining a group.
#[derive(Debug, Clone)]
pub struct Joining {
    /// The member ID; `None` uses the lease ID.
    pub id: Option<String>,
    /// The metadata, visible to other clients.
    pub metadata: Written,
    /// The TTL in seconds. With `lease`, that lease's TTL applies instead.
    pub ttl_s: u64,
    /// The caller's lease.
    pub lease: Option<u64>,
}

/// A member.
#[derive(Debug, Clone, PartialEq)]
pub struct GroupMember {
    /// The member ID.
    pub id: String,
    /// The metadata, visible to other clients.
    pub metadata: Written,
    /// The lease that the member's key is attached to.
    pub lease: u64,
    /// The revision at which the member joined, which is higher than that of all earlier members.
    pub joined: u64,
    /// The revision of the last metadata change.
    pub changed: u64,
}

/// The error of a membership operation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The store request failed.
    #[error(transparent)]
    Store(#[from] caucus_router::Error),
    /// The lease does not exist.
    #[error("there is no such lease")]
    LeaseNotFound,
    /// A member with this ID exists.
    #[error("a member with this id already exists")]
    Exists,
    /// The member does not exist, or its `joined` revision does not match.
    #[error("there is no such member, or it joined at a different revision")]
    NotFound,
}

/// The value of a member's key.
#[derive(Serialize, Deserialize)]
struct MemberRecord {
    metadata: Written,
    /// Whether the lease is revoked when the member leaves.
    own_lease: bool,
}

fn put(metadata: &Written, own_lease: bool, lease: u64) -> Put {
    let stored = MemberRecord {
        metadata: metadata.clone(),
        own_lease,
    };
    encode(&stored, lease)
}

fn read(prefix_length: usize, key: &Bytes, record: &Record) -> Option<GroupMember> {
    let id = key.get(prefix_length..)?;
    let stored: MemberRecord = decode_with_metadata(&record.value)?;
    Some(GroupMember {
        id: String::from_utf8(id.to_vec()).ok()?,
        metadata: stored.metadata,
        lease: record.lease,
        joined: record.create_revision,
        changed: record.mod_revision,
    })
}

/// Joins a group, at most once per idempotency key.
pub async fn join(
    accessor: &Accessor,
    group: &str,
    joining: &Joining,
    name: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<(GroupMember, Revision), Error> {
    let own = joining.lease.is_none();
    let lease = match joining.lease {
        Some(lease) => lease,
        None => {
            let place = directory(KIND, group);
            accessor.draw_for_key(&place, name, deadline).await?
        }
    };
    let id = joining.id.clone();
    let id = id.unwrap_or_else(|| format!("{lease:016x}"));
    let key = key_in(KIND, group, &[&id]);
    let mut steps = TxnBuilder::new().if_created(&key, 0);
    let mut slot = LeaseSlot::default();
    if own {
        slot = accessor.reserve_lease(Some(lease), deadline).await?;
        steps = steps.grant(lease, joining.ttl_s);
    }
    let steps = steps.put(&key, put(&joining.metadata, own, lease));
    let done = accessor.execute(steps, name, deadline).await;
    match &done {
        Ok(done) => slot.finish((done.held && done.problem.is_none()).then_some(lease)),
        Err(error) if error.outcome == Outcome::NotApplied => slot.finish(None),
        Err(_) => drop(slot),
    }
    let done = done.map_err(|error| match error.reason {
        caucus_router::Reason::LeaseNotFound => Error::LeaseNotFound,
        _ => Error::Store(error),
    })?;
    match done.problem.map(|problem| problem.kind()) {
        None if done.held => {}
        Some(ProblemKind::LeaseNotFound | ProblemKind::LeaseNotOpen) => {
            return Err(Error::LeaseNotFound);
        }
        None | Some(_) => return Err(Error::Exists),
    }
    let member = GroupMember {
        id,
        metadata: joining.metadata.clone(),
        lease,
        joined: done.revision.0,
        changed: done.revision.0,
    };
    Ok((member, done.store))
}

/// Updates a member's metadata. If `joined` is set, the member must have joined at that revision.
pub async fn change(
    accessor: &Accessor,
    group: &str,
    id: &str,
    joined: Option<u64>,
    metadata: &Written,
    name: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<Revision, Error> {
    let key = key_in(KIND, group, &[id]);
    let Some((record, own)) = find(accessor, &key, joined, deadline).await? else {
        return executed_before(accessor, &key, joined, name, deadline).await;
    };
    let steps = TxnBuilder::new()
        .if_created(&key, record.create_revision)
        .put_under_same_lease(&key, put(metadata, own, 0));
    let done = accessor.execute(steps, name, deadline).await?;
    match done.held && done.problem.is_none() {
        true => Ok(done.revision),
        false => Err(Error::NotFound),
    }
}

/// Removes a member. `joined` is as for [`change`].
pub async fn leave(
    accessor: &Accessor,
    group: &str,
    id: &str,
    joined: Option<u64>,
    name: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<Revision, Error> {
    let accessor = &accessor.for_upkeep(Upkeep::Release);
    let key = key_in(KIND, group, &[id]);
    let Some((record, own)) = find(accessor, &key, joined, deadline).await? else {
        return executed_before(accessor, &key, joined, name, deadline).await;
    };
    let (created, own) = (record.create_revision, own.then_some(record.lease));
    let given = release_entry(accessor, &key, created, own, name, deadline).await?;
    given.ok_or(Error::NotFound)
}

/// Handles a retry for a member that no longer exists, and returns the revision at which the original request was
/// executed. A deduplicated transaction is evaluated at its original revision, when the member still existed.
async fn executed_before(
    accessor: &Accessor,
    key: &Bytes,
    joined: Option<u64>,
    name: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<Revision, Error> {
    if name.is_none() {
        return Err(Error::NotFound);
    }
    let before = accessor.granted(deadline).await?;
    let steps = match joined {
        Some(joined) => TxnBuilder::new().if_created(key, joined),
        None => TxnBuilder::new().if_there(key),
    };
    let (held, revision) = match accessor.execute(steps.read(key), name, deadline).await {
        Ok(done) => (done.held, done.revision),
        // The result of the read requires history, but the stored branch is sufficient.
        Err(error) => {
            let done = Transacted::branches_only(error)?.done;
            (done.path.first() == Some(&true), Revision(done.revision))
        }
    };
    match held && revision <= before {
        true => Ok(revision),
        false => Err(Error::NotFound),
    }
}

/// Returns the matching member's record and whether it owns its lease, or `None` if there is no such member.
async fn find(
    accessor: &Accessor,
    key: &Bytes,
    joined: Option<u64>,
    deadline: Instant,
) -> Result<Option<(Record, bool)>, Error> {
    let found = accessor
        .get(key.clone(), false, Revision(0), deadline)
        .await?;
    let is_meant = |record: &Record| joined.is_none_or(|joined| joined == record.create_revision);
    let Some(record) = found.record.filter(is_meant) else {
        return Ok(None);
    };
    let stored: Option<MemberRecord> = decode_with_metadata(&record.value);
    let own = stored.is_some_and(|stored| stored.own_lease);
    Ok(Some((record, own)))
}

/// Returns all members in join order, with the revision of the read.
pub async fn list(
    accessor: &Accessor,
    group: &str,
    deadline: Instant,
) -> Result<(Vec<GroupMember>, Revision), Error> {
    let prefix = directory(KIND, group);
    let (items, revision) = read_in_order(accessor, &prefix, 0, deadline).await?;
    let items = items.into_iter();
    let members = items.filter_map(|item| read(prefix.len(), &item.key, item.record.as_ref()?));
    Ok((members.collect(), revision))
}

/// A watch on the members of a group.
pub struct MemberWatch {
    mirror: SharedMirror<GroupMember>,
}

/// A membership change.
#[derive(Debug, Clone, PartialEq)]
pub enum MemberEvent {
    /// The member joined.
    Joined(GroupMember),
    /// The member's metadata changed.
    Changed(GroupMember),
    /// The member left, or its lease ended.
    Left(GroupMember),
}

impl MemberWatch {
    /// Loads the current members and starts watching.
    pub async fn open(
        accessor: &Accessor,
        group: &str,
        deadline: Instant,
    ) -> Result<MemberWatch, caucus_router::Error> {
        let mirror =
            SharedMirror::open(accessor, KIND, directory(KIND, group), read, deadline).await?;
        accessor.check_current(deadline).await?;
        Ok(MemberWatch { mirror })
    }

    /// Returns the members in join order.
    pub fn members(&self) -> Vec<GroupMember> {
        let mut members = Vec::from_iter(self.mirror.entries().values().cloned());
        members.sort_by_key(|member| member.joined);
        members
    }

    /// Returns the revision up to which changes have been applied.
    pub fn revision(&self) -> Revision {
        self.mirror.revision()
    }

    /// Returns the results that this watch shares with others at its current revision.
    pub fn results(&self) -> SharedResults<'_> {
        self.mirror.results()
    }

    /// Returns the changes of the next revision. Cancel safe.
    pub async fn next(&mut self) -> Result<Arc<Vec<MemberEvent>>, caucus_router::Error> {
        let transition = self.mirror.next().await?;
        let compute = || (member_events(&transition), transition.bytes);
        Ok(self.results().computed("events", compute))
    }
}

fn member_events(transition: &StateTransition<GroupMember>) -> Vec<MemberEvent> {
    let changes = transition.changes.iter().flat_map(|change| {
        let [before, now] = change.each_ref().map(|it| it.as_ref()?.value.clone());
        match (before, now) {
            (None, Some(now)) => vec![MemberEvent::Joined(now)],
            (Some(before), None) => vec![MemberEvent::Left(before)],
            (Some(before), Some(now)) if before.joined == now.joined => {
                vec![MemberEvent::Changed(now)]
            }
            (Some(before), Some(now)) => {
                vec![MemberEvent::Left(before), MemberEvent::Joined(now)]
            }
            (None, None) => Vec::new(),
        }
    });
    changes.collect()
}
