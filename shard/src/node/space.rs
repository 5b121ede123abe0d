//! Admission of writes by the disk space of a group's replicas.

use bytes::Bytes;
use caucus_api::{Failure, FullNodes};
use caucus_raft::Group;

use super::requests::{ValidatedWrite, check_write};

/// Checks a write on the leader of `group`. The leader and a quorum must both have room for it.
pub(super) fn admit(group: &Group, encoded: &Bytes) -> Result<ValidatedWrite, Failure> {
    let space = group.space();
    match check_write(encoded, space.quorum.max(space.leader)) {
        // The router retries this failure and reaches the next leader.
        Err(Failure::NoSpace(_)) if check_write(encoded, space.quorum).is_ok() => {
            Err(Failure::leader_short_of_space(group.id()))
        }
        Err(Failure::NoSpace(_)) => Err(Failure::NoSpace(FullNodes(space.short_nodes))),
        checked => checked,
    }
}
