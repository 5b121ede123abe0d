//! The faults or tests that expose each planted bug.

use caucus_planted::{self as planted, Bug};

use crate::fairness::SteadyLoad;
use crate::faults::SimFaultKind;

/// The bugs that require a fault that not every run has.
const NEEDS: &[(Bug, SimFaultKind)] = &[
    (planted::RECORD_NOT_CHECKED, SimFaultKind::Rot),
    (
        planted::HALF_TRANSACTION_RECOVERED,
        SimFaultKind::OfflineRecover,
    ),
    (
        planted::TRANSFER_TO_ONE_BEHIND,
        SimFaultKind::TransferLeadership,
    ),
    (planted::VOTER_BEFORE_CAUGHT_UP, SimFaultKind::MoveReplica),
    (planted::WIPED_BY_OLD_MAP, SimFaultKind::MoveReplica),
    (planted::REPLICA_BORN_TWICE, SimFaultKind::MoveReplica),
    (planted::PLACEMENT_ID_IS_NODE_ID, SimFaultKind::MoveReplica),
    (planted::NO_FENCING, SimFaultKind::RecoverGroup),
    (planted::REVISIONS_REPEAT, SimFaultKind::RecoverGroup),
    (planted::LEFT_NOT_TOLD, SimFaultKind::MoveVnodes),
    (planted::RING_KEPT_AT_TAKE, SimFaultKind::MoveVnodes),
    (planted::HOME_LEAVES_KEYS, SimFaultKind::MoveVnodes),
    (planted::TAKE_WITHOUT_NEW_REVISION, SimFaultKind::MoveVnodes),
    (planted::PARTIAL_VNODE_SERVED, SimFaultKind::Split),
    (planted::SPLIT_LISTING_NOT_ATOMIC, SimFaultKind::Split),
    (planted::RANGE_LEAVES_REQUESTS, SimFaultKind::Split),
    (planted::RANGE_FROZEN_UNDER_TXN, SimFaultKind::Split),
    (planted::RULE_BEFORE_CLOSED, SimFaultKind::SetRule),
    (planted::PARTS_BY_OTHER_RULES, SimFaultKind::SetRule),
    (planted::PARTS_BY_OTHER_RULES, SimFaultKind::SlowDisk),
    (planted::BACKED_BY_TOO_FEW, SimFaultKind::OracleMinority),
    (planted::BACKED_IN_ANY_TERM, SimFaultKind::DelayedStepDown),
    (planted::GLOBAL_READ_UNRESOLVED, SimFaultKind::SlowLinks),
    (planted::EARLY_GRANT_PASSES_READS, SimFaultKind::SlowLinks),
    (planted::EARLY_GRANT_BELOW_RESOLVED, SimFaultKind::SlowLinks),
    (
        planted::EARLY_GRANT_NOT_CONFIRMED,
        SimFaultKind::StaleOracle,
    ),
    (planted::PREPARE_WITHOUT_FLOOR, SimFaultKind::DuplicateSteps),
    (planted::DECISION_FORGOTTEN_EARLY, SimFaultKind::NoMajority),
    (planted::TOLD_BEFORE_DECIDED, SimFaultKind::NoMajority),
    (planted::KEEPALIVE_NOT_CONFIRMED, SimFaultKind::Deposed),
    (planted::GRANTED_ABOVE_CEILING, SimFaultKind::YoungLeader),
    (
        planted::SLOW_QUORUM_SUSPENDS_EXPIRY,
        SimFaultKind::SlowLinks,
    ),
    (planted::REPLICA_NOT_RESTARTED, SimFaultKind::FailedWrite),
    (planted::RECIPIENT_NOT_CHECKED, SimFaultKind::SwapAddresses),
    (planted::HOLD_IGNORED, SimFaultKind::Hold),
    (planted::CANCELLED_STEPS_DROPPED, SimFaultKind::Cancellation),
    (
        planted::CANCELLED_RETRY_RELEASES,
        SimFaultKind::Cancellation,
    ),
];

/// The bugs that require the scenario of follower mode.
const IN_FOLLOWER: [Bug; 3] = [
    planted::SOURCE_NOT_FENCED,
    planted::STAGED_CHANGES_VISIBLE,
    planted::PROMOTION_REPEATS_REVISIONS,
];

/// The bugs that require the careless operator.
const UNDER_OPERATOR: [Bug; 4] = [
    planted::REPAIR_EXCEEDS_REPLICA_LIMIT,
    planted::FULL_DISK_TAKES_REPLICAS,
    planted::GROUP_ON_DEAD_NODES,
    planted::UNCONFIRMED_VOTERS,
];

/// The bugs that require a recovery from a stale survivor.
const IN_RECOVERY: [Bug; 3] = [
    planted::SURVEY_BY_MAP,
    planted::FENCE_BY_LIST,
    planted::LEASES_NOT_RECONCILED,
];

/// The bugs that require the scenario of overlaps.
const IN_OVERLAPS: [Bug; 3] = [
    planted::PURGE_NOT_RESUMED,
    planted::IDLE_WATCH_REWOUND,
    planted::EVENTS_BY_NEWER_RULES,
];

/// The bugs that require a load of the fairness phase.
const UNDER_LOAD: &[(Bug, SteadyLoad)] =
    &[(planted::READ_WAITS_FOR_LATER_TXNS, SteadyLoad::Committing)];

/// The bugs that no simulation has exposed, each with the test that covers it instead.
const ELSEWHERE: &[(Bug, &str)] = &[
    (planted::LOST_DISK_VOTES, "tests/tests/faults/lost_disk.rs"),
    (
        planted::LOST_TAIL_ACCEPTED,
        "tests/tests/faults/corruption.rs",
    ),
    (planted::CONTENT_NOT_FENCED, "model `moves`"),
    (
        planted::ZNODE_VERSION_OVERFLOWS,
        "tests/suites/state-machines",
    ),
    (
        planted::CHILD_LISTED_TWICE,
        "tests/tests/compat/zookeeper/differential.rs",
    ),
    (
        planted::MULTI_READ_NOT_ATOMIC,
        "tests/tests/compat/zookeeper/snapshots.rs",
    ),
    (
        planted::UNREADABLE_WATCH_DROPPED,
        "tests/tests/compat/zookeeper/permissions.rs",
    ),
    (planted::TOPIC_GAP_HIDDEN, "tests/tests/api/generations.rs"),
    (planted::SCOPE_BEFORE_FEED, "tests/long/pauses"),
    (planted::REVISION_OF_EARLIER_VIEW, "tests/long/pauses"),
    (planted::LOCKS_OF_EARLIER_VIEW, "tests/long/pauses"),
];

/// Returns the faults to include in every run that searches for this bug.
pub(crate) fn faults_for(name: &str) -> impl Iterator<Item = SimFaultKind> {
    let own = NEEDS.iter().filter(move |(bug, _)| bug.name() == name);
    own.map(|(_, kind)| *kind)
}

/// Whether the search for this bug uses `--follow`.
pub(crate) fn needs_follower(name: &str) -> bool {
    IN_FOLLOWER.iter().any(|bug| bug.name() == name)
}

/// Whether the search for this bug uses `--operator`.
pub(crate) fn needs_operator(name: &str) -> bool {
    UNDER_OPERATOR.iter().any(|bug| bug.name() == name)
}

/// Whether the search for this bug uses `--recovery`.
pub(crate) fn needs_recovery(name: &str) -> bool {
    IN_RECOVERY.iter().any(|bug| bug.name() == name)
}

/// Whether the search for this bug uses `--overlaps`.
pub(crate) fn needs_overlaps(name: &str) -> bool {
    IN_OVERLAPS.iter().any(|bug| bug.name() == name)
}

/// Returns the load, if the search for this bug uses `--fairness`.
pub(crate) fn load_for(name: &str) -> Option<SteadyLoad> {
    let own = UNDER_LOAD.iter().find(|(bug, _)| bug.name() == name);
    own.map(|(_, load)| *load)
}

/// Returns the test that covers this bug, if the simulator does not.
pub(crate) fn covered_by(name: &str) -> Option<&'static str> {
    let own = ELSEWHERE.iter().find(|(bug, _)| bug.name() == name);
    own.map(|(_, guard)| *guard)
}
