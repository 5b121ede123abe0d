//! The faults or tests that expose each planted bug.

use caucus_planted::{self as planted, Bug};

use crate::plan::Kind;

/// The bugs that require a fault that not every run has.
const NEEDS: &[(Bug, Kind)] = &[
    (planted::RECORD_NOT_CHECKED, Kind::Rot),
    (planted::TRANSFER_TO_ONE_BEHIND, Kind::HandOver),
    (planted::VOTER_BEFORE_CAUGHT_UP, Kind::MoveReplica),
    (planted::WIPED_BY_OLD_MAP, Kind::MoveReplica),
    (planted::REPLICA_BORN_TWICE, Kind::MoveReplica),
    (planted::PLACEMENT_ID_IS_NODE_ID, Kind::MoveReplica),
    (planted::LEFT_NOT_TOLD, Kind::MoveVnodes),
    (planted::RING_KEPT_AT_TAKE, Kind::MoveVnodes),
    (planted::HOME_LEAVES_KEYS, Kind::MoveVnodes),
    (planted::TAKE_WITHOUT_NEW_REVISION, Kind::MoveVnodes),
    (planted::RULE_BEFORE_CLOSED, Kind::SetRule),
    (planted::PARTS_BY_OTHER_RULES, Kind::SetRule),
    (planted::PARTS_BY_OTHER_RULES, Kind::SlowDisk),
    (planted::BACKED_BY_TOO_FEW, Kind::Split),
    (planted::BACKED_IN_ANY_TERM, Kind::LateNews),
    (planted::DECISION_FORGOTTEN_EARLY, Kind::NoMajority),
    (planted::TOLD_BEFORE_DECIDED, Kind::NoMajority),
    (planted::KEEPALIVE_NOT_CONFIRMED, Kind::Deposed),
    (planted::GRANTED_ABOVE_CEILING, Kind::YoungLeader),
];

/// The bugs that no simulation has exposed, each with the test that covers it instead.
const ELSEWHERE: &[(Bug, &str)] = &[
    (planted::LOST_DISK_VOTES, "tests/tests/lost_disk.rs"),
    (planted::LOST_TAIL_ACCEPTED, "tests/tests/damage.rs"),
    (planted::CONTENT_NOT_FENCED, "model N"),
];

/// Returns the faults to include in every run that searches for this bug.
pub(crate) fn faults_for(name: &str) -> impl Iterator<Item = Kind> {
    let own = NEEDS.iter().filter(move |(bug, _)| bug.name == name);
    own.map(|(_, kind)| *kind)
}

/// Returns the test that covers this bug, if the simulator does not.
pub(crate) fn left_to(name: &str) -> Option<&'static str> {
    let own = ELSEWHERE.iter().find(|(bug, _)| bug.name == name);
    own.map(|(_, guard)| *guard)
}
