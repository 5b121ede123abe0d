//! Membership changes: the leader reconciles the Raft membership with the catalog, and a node deletes replicas that
//! have left.
//!
//! ```text
//!   map: change 7, 14 joins, 11 leaves
//!     └─▶ leader: is 7 still wanted? ─▶ add 14 as learner ─▶ 14 catches up ─▶ 14 replaces 11 as voter ─▶ 7 is done
//!   map without 11 ─▶ node of 11: is 11 a member? ─ no ─▶ delete the replica
//! ```
//!
//! The leader checks with the placement group before each step, and takes the step only if the membership has not
//! changed since before the check. A leader with a stale map therefore cannot re-add a removed replica: a later change
//! starts only after this one has ended, and by then the membership differs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use caucus_api::shard::{FindMember, MemberFound};
use caucus_api::{Failure, ReplyBody, RequestBody};
use caucus_metrics::BackgroundTask;
use caucus_planted as planted;
use caucus_raft::{Group, Members, TRANSFER_TIMEOUT};
use caucus_ring::{ClusterMap, GroupId, ReplicaChange, ReplicaId};
use caucus_sync::watch;
use futures::future::join_all;
use tokio::time::Instant;

use super::begin::members;
use super::shard::ShardParts;
use crate::PlacementReporter;
use crate::replica::await_change;

/// The interval between checks of a change in progress.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A learner is promoted after it has kept up for this many consecutive checks.
const CAUGHT_UP_CHECKS: u32 = 4;
/// The timeout for checking whether a replica is still a member of its group.
const FIND_MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

/// A membership change of this group, according to the map.
struct MembershipTarget {
    change: ReplicaChange,
    /// The final voters and their nodes.
    voters: BTreeMap<u64, u32>,
}

impl MembershipTarget {
    fn of(map: &ClusterMap, group: u32) -> Option<MembershipTarget> {
        let change = *map.pending().replicas.get(&GroupId(group))?;
        let record = map.group(GroupId(group))?;
        let (kept, mut voters) = (change.voters(record), members(record));
        voters.retain(|id, _| kept.contains(id));
        Some(MembershipTarget { change, voters })
    }

    fn voters(&self) -> BTreeSet<u64> {
        self.voters.keys().copied().collect()
    }
}

/// Carries out the membership changes in the cluster map while this replica leads. A shard runs this automatically for
/// data groups.
pub async fn follow_changes(
    group: Group,
    mut maps: watch::Receiver<Option<Arc<ClusterMap>>>,
    placement: Arc<dyn PlacementReporter>,
) {
    let mut leadership = group.watch_leadership();
    let mut looks = 0;
    loop {
        let leads = leadership.borrow_and_update().here;
        let map = maps.borrow_and_update().clone();
        let wanted = map.and_then(|map| MembershipTarget::of(&map, group.id()));
        let pause = match wanted.filter(|_| leads) {
            Some(wanted) => {
                step(&group, &wanted, &*placement, &mut looks).await;
                POLL_INTERVAL
            }
            None => {
                looks = 0;
                Duration::MAX
            }
        };
        if !await_change(&mut maps, &mut leadership, pause).await {
            return;
        }
    }
}

/// Takes the next step, if one is due. A failed step is retried at the next check.
async fn step(
    group: &Group,
    wanted: &MembershipTarget,
    placement: &dyn PlacementReporter,
    looks: &mut u32,
) {
    let Some(seen) = group.members() else { return };
    let (number, voters) = (wanted.change.number, wanted.voters());
    if seen.voters == voters && seen.learners.is_empty() && !seen.is_joint {
        // A deposed leader must not end a rollback while its successor still carries out the original change.
        if seen.is_committed && group.confirm().await.is_ok() && group.members() == Some(seen) {
            placement.end_change(group.id(), number).await;
        }
        return;
    }
    if !placement.wants_change(group.id(), number).await {
        return;
    }
    let done = next(group, wanted, &seen, voters, looks).await;
    if let Err(error) = done {
        BackgroundTask::Membership.retries(format_args!("group {}: {error}", group.id()));
    }
}

async fn next(
    group: &Group,
    wanted: &MembershipTarget,
    seen: &Members,
    voters: BTreeSet<u64>,
    looks: &mut u32,
) -> Result<(), String> {
    let mut missing = wanted.voters.clone();
    missing.retain(|id, _| !seen.voters.contains(id) && !seen.learners.contains(id));
    if !missing.is_empty() {
        *looks = 0;
        let added = group.add_learners(missing, seen).await;
        return added.map_err(|error| error.to_string());
    }
    let extra: BTreeSet<u64> = seen.learners.difference(&voters).copied().collect();
    if !extra.is_empty() {
        let dropped = group.drop_learners(extra, seen).await;
        return dropped.map_err(|error| error.to_string());
    }
    if planted::is(planted::VOTER_BEFORE_CAUGHT_UP) && voters.contains(&group.replica()) {
        let set = group.set_voters(voters, seen).await;
        return set.map_err(|error| error.to_string());
    }
    let is_behind = |replica: &&u64| !group.keeps_up(**replica);
    let joins = wanted.change.joins.map(|joins| joins.0);
    if let Some(joins) = joins.as_ref().filter(is_behind) {
        *looks = 0;
        tracing::debug!(group = group.id(), joins, "a new replica is catching up");
        return Ok(());
    }
    // A minority may be down; those replicas are replaced next.
    if 2 * voters.iter().filter(is_behind).count() >= voters.len() {
        *looks = 0;
        return Err("no quorum of the new voters has caught up".to_owned());
    }
    *looks += 1;
    if *looks < CAUGHT_UP_CHECKS {
        return Ok(());
    }
    if seen.voters.is_disjoint(&voters) {
        // Only a voter can take over the leadership, so the successor of a sole voter is promoted first.
        let set = group.set_voters(&seen.voters | &voters, seen).await;
        return set.map_err(|error| error.to_string());
    }
    if !voters.contains(&group.replica()) {
        // The next leader continues the change.
        let transfer_targets = group.transfer_targets();
        let heir = transfer_targets
            .iter()
            .find(|heir| voters.contains(&heir.replica));
        let heir = heir.ok_or("no replica can take over leadership")?;
        let handed = group.transfer_lead(heir.replica, TRANSFER_TIMEOUT).await;
        return handed.map(drop).map_err(|error| error.to_string());
    }
    let set = group.set_voters(voters, seen).await;
    set.map_err(|error| error.to_string())
}

/// Returns the stored data replicas that the map omits, and whether the removal of each is confirmed.
///
/// The checks run concurrently: each group without a leader takes the whole timeout, and the node starts no replica meanwhile.
pub(super) async fn departed_replicas(
    parts: &ShardParts,
    map: &ClusterMap,
) -> Vec<((u32, u64), bool)> {
    let mut checks = Vec::new();
    for (group, replica) in parts.host.stored() {
        let leaves_too_soon = removes_replica_early(map, GroupId(group), replica);
        let is_lost = map.has_lost(GroupId(group), ReplicaId(replica)) || leaves_too_soon;
        if group == GroupId::PLACEMENT.0 || !is_lost {
            continue;
        }
        checks.push(async move {
            let is_confirmed = leaves_too_soon
                || map.is_gone(GroupId(group))
                || has_left(parts, group, replica).await;
            ((group, replica), is_confirmed)
        });
    }
    join_all(checks).await
}

/// Whether the group confirms that a replica is no longer a member. Protects it if the group is disputed.
async fn has_left(parts: &ShardParts, group: u32, replica: u64) -> bool {
    let body = RequestBody::FindMember(FindMember { replica });
    let deadline = Instant::now() + FIND_MEMBER_TIMEOUT;
    let body = parts.others.call_leader(group, body, deadline).await;
    let body = body.inspect_err(|error| BackgroundTask::Membership.retries(error));
    let Some(ReplyBody::MemberFound(it)) = body.ok().and_then(|reply| reply.body) else {
        return false;
    };
    !it.is_member && (!it.is_disputed || parts.host.protect_removed((group, replica)).await)
}

/// Planted bug: treats a replica that the map schedules for removal as already removed.
fn removes_replica_early(map: &ClusterMap, group: GroupId, replica: u64) -> bool {
    let change = map.pending().replicas.get(&group);
    let leaves = change.and_then(|change| change.leaves);
    planted::is(planted::WIPED_BY_OLD_MAP) && leaves.map(|leaves| leaves.0) == Some(replica)
}

/// Replies whether a replica is currently a member of the group.
pub(crate) async fn find_member(group: Group, replica: u64) -> Result<ReplyBody, Failure> {
    let confirmed = group.confirm().await;
    let Some(members) = group.members().filter(|_| confirmed.is_ok()) else {
        let leader = group.leadership().leader;
        return Err(Failure::NotLeader { leader });
    };
    Ok(ReplyBody::MemberFound(MemberFound {
        is_member: members.may_have(replica),
        is_disputed: group.is_disputed(),
    }))
}
