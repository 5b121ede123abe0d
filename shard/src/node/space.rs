//! Admission of writes by the disk space of a group's replicas.

use bytes::Bytes;
use caucus_api::{Failure, FullNodes};
use caucus_engine::SpaceState;
use caucus_raft::Group;

use super::requests::{ValidatedWrite, check_write};
use crate::write::job::Step;

/// Checks a write on the leader of `group`. The leader and a quorum must both have room for it.
pub(super) fn admit(group: &Group, encoded: &Bytes) -> Result<ValidatedWrite, Failure> {
    let space = group.space();
    match check_write(encoded, space.quorum.max(space.leader)) {
        // The router retries this failure and reaches the next leader.
        Err(Failure::NoSpace(_)) if check_write(encoded, space.quorum).is_ok() => {
            Err(Failure::leader_short_of_space(group.id()))
        }
        Err(Failure::NoSpace(_))
            if awaits_sweep(group) && check_write(encoded, SpaceState::Low).is_ok() =>
        {
            Err(reclaiming(group))
        }
        Err(Failure::NoSpace(_)) => Err(Failure::NoSpace(FullNodes(space.short_nodes))),
        // Replication to a full follower pauses only while the quorum has room.
        Ok(write)
            if space.quorum == SpaceState::Low
                && starts_delete(&write, encoded)
                && !group.admit_delete() =>
        {
            Err(reclaiming(group))
        }
        checked => checked,
    }
}

/// Whether the leader counts as full only until it has compacted earlier deletes.
fn awaits_sweep(group: &Group) -> bool {
    let engine = group.view().engine();
    engine.delays_deletes() && engine.space() != SpaceState::Full
}

/// The failure of a delete that must wait. The router retries it until the request's deadline.
fn reclaiming(group: &Group) -> Failure {
    Failure::Busy(format!(
        "group {} must reclaim disk space before further deletes",
        group.id()
    ))
}

/// Whether a write that a low disk accepts is a new delete. A participant's share of a transaction does not count.
fn starts_delete(write: &ValidatedWrite, encoded: &Bytes) -> bool {
    matches!(write.step, None | Some(Step::Drive))
        && check_write(encoded, SpaceState::Full).is_err()
}
