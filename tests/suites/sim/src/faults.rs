//! The kinds of faults, and their names on the command line.

/// The kinds of faults. Each run uses a subset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SimFaultKind {
    /// A process is killed, and its written data survives.
    Kill,
    /// A machine loses power, and a suffix of its unsynced batches is lost.
    PowerLoss,
    /// All nodes lose power at once.
    Blackout,
    /// A process is paused, and its clock jumps when it resumes.
    Pause,
    /// A one-way partition separates two hosts.
    CutOneWay,
    /// A two-way partition separates two hosts.
    CutPair,
    /// A node is isolated.
    Isolate,
    /// The network is slow and loses packets.
    Storm,
    /// The connections between two hosts are reset.
    Reset,
    /// A disk is slow.
    SlowDisk,
    /// A disk is full.
    FullDisk,
    /// A sync fails, and the node must be restarted.
    FailedSync,
    /// A wall clock jumps.
    WallJump,
    /// Groups transfer their leadership.
    TransferLeadership,
    /// A router is killed together with its clients.
    RouterKill,
    /// History is compacted.
    Compact,
    /// A machine's disk is replaced with an empty one.
    Wipe,
    /// Data on a disk is corrupted.
    Rot,
    /// All voters restart, two are partitioned from each other, and the one from which both request a vote loses power.
    LostVotes,
    /// Disks are slow and a leader is killed. Its successor loses power just after its election.
    YoungLeader,
    /// A leader is paused or partitioned from the other nodes until it has a successor. Clients stay connected to it.
    Deposed,
    /// Disks are slow, and then two nodes are isolated for a long time.
    NoMajority,
    /// Messages to a leader are delayed while it transfers its leadership, so it learns late that it is deposed.
    DelayedStepDown,
    /// The oracle and one other node are partitioned from the majority, but stay connected to each other and to the
    /// clients.
    OracleMinority,
    /// A replica moves to another node, or a node drain is started or cancelled.
    MoveReplica,
    /// Vnodes move to another group, or groups are added or emptied.
    MoveVnodes,
    /// A directory is split, merged or pinned while clients use it.
    Split,
    /// The routing rules are changed.
    SetRule,
    /// An incremental backup is taken and compared with the store.
    BackUp,
    /// A history hold is taken, a client raises the floor above it, and both are checked.
    Hold,
    /// The oracle's node reaches other nodes more slowly than clients, and nodes have writers too.
    SlowLinks,
    /// The oracle transfers leadership, and keeps offering early grants until it learns of its successor. Nodes have
    /// writers, and fronts only read keys and renew leases.
    StaleOracle,
    /// Participants receive delayed duplicates of the steps of transactions.
    DuplicateSteps,
    /// Many transactions contend for a few keys.
    Contention,
    /// A machine loses power, and states are recovered offline from copies of disks.
    OfflineRecover,
    /// A group loses a majority of its nodes and is recovered, once per run.
    RecoverGroup,
    /// No sync of a disk completes.
    HungDisk,
    /// A node's peer port drops all packets, while its own connections work.
    ClosedPort,
    /// No replica of a node applies its log.
    StuckApply,
    /// One write fails with an I/O error, and its replicas must restart within the process.
    FailedWrite,
    /// Two nodes restart with each other's address, and their names follow late.
    SwapAddresses,
    /// Routers have hundreds of watches, and history scans take time. `crowds` schedules its own disturbances.
    Crowd,
    /// A client abandons all kinds of operations. This fault has its own phase, and is in no plan.
    Cancellation,
}

impl SimFaultKind {
    /// The faults that any run may have.
    pub(crate) const COMMON: [SimFaultKind; 16] = [
        SimFaultKind::Kill,
        SimFaultKind::PowerLoss,
        SimFaultKind::Blackout,
        SimFaultKind::Pause,
        SimFaultKind::CutOneWay,
        SimFaultKind::CutPair,
        SimFaultKind::Isolate,
        SimFaultKind::Storm,
        SimFaultKind::Reset,
        SimFaultKind::SlowDisk,
        SimFaultKind::FullDisk,
        SimFaultKind::FailedSync,
        SimFaultKind::WallJump,
        SimFaultKind::TransferLeadership,
        SimFaultKind::RouterKill,
        SimFaultKind::Compact,
    ];

    /// The faults that most runs do not have.
    pub(crate) const RARE: [SimFaultKind; 7] = [
        SimFaultKind::Wipe,
        SimFaultKind::Rot,
        SimFaultKind::LostVotes,
        SimFaultKind::YoungLeader,
        SimFaultKind::Deposed,
        SimFaultKind::NoMajority,
        SimFaultKind::DelayedStepDown,
    ];

    /// The faults that a basic plan lacks. One run in the given number has each of them.
    pub(crate) const EXTENDED: [(SimFaultKind, u8); 15] = [
        (SimFaultKind::Split, 2),
        (SimFaultKind::SetRule, 3),
        (SimFaultKind::BackUp, 3),
        (SimFaultKind::SlowLinks, 6),
        (SimFaultKind::DuplicateSteps, 6),
        (SimFaultKind::Contention, 6),
        (SimFaultKind::OfflineRecover, 6),
        (SimFaultKind::OracleMinority, 8),
        // These two replace workloads or checkers.
        (SimFaultKind::StaleOracle, 10),
        (SimFaultKind::RecoverGroup, 10),
        (SimFaultKind::HungDisk, 3),
        (SimFaultKind::ClosedPort, 3),
        (SimFaultKind::StuckApply, 3),
        (SimFaultKind::Hold, 3),
        (SimFaultKind::FailedWrite, 5),
    ];

    pub(crate) fn all() -> impl Iterator<Item = SimFaultKind> {
        let all = SimFaultKind::COMMON.into_iter().chain(SimFaultKind::RARE);
        all.chain([SimFaultKind::MoveReplica, SimFaultKind::MoveVnodes])
            .chain(SimFaultKind::EXTENDED.map(|(kind, _)| kind))
            .chain([SimFaultKind::SwapAddresses, SimFaultKind::Crowd])
    }

    /// Whether the fault consists of requests from a front, and needs no healing.
    pub(crate) fn is_request(self) -> bool {
        let requests = [
            SimFaultKind::Contention,
            SimFaultKind::Compact,
            SimFaultKind::MoveReplica,
            SimFaultKind::MoveVnodes,
            SimFaultKind::Split,
            SimFaultKind::SetRule,
            SimFaultKind::BackUp,
            SimFaultKind::Hold,
        ];
        requests.contains(&self)
    }

    /// Parses a fault name. The error lists the valid names.
    pub(crate) fn named(name: &str) -> Result<SimFaultKind, String> {
        let all = || SimFaultKind::all().chain([SimFaultKind::Cancellation]);
        all().find(|kind| kind.name() == name).ok_or_else(|| {
            let names: Vec<&str> = all().map(SimFaultKind::name).collect();
            format!("expected one of: {}", names.join(", "))
        })
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            SimFaultKind::Kill => "kill",
            SimFaultKind::PowerLoss => "power-loss",
            SimFaultKind::Blackout => "blackout",
            SimFaultKind::Pause => "pause",
            SimFaultKind::CutOneWay => "cut-one-way",
            SimFaultKind::CutPair => "cut-pair",
            SimFaultKind::Isolate => "isolate",
            SimFaultKind::Storm => "storm",
            SimFaultKind::Reset => "reset",
            SimFaultKind::SlowDisk => "slow-disk",
            SimFaultKind::FullDisk => "full-disk",
            SimFaultKind::FailedSync => "failed-sync",
            SimFaultKind::WallJump => "wall-jump",
            SimFaultKind::TransferLeadership => "hand-over",
            SimFaultKind::RouterKill => "router-kill",
            SimFaultKind::Compact => "compact",
            SimFaultKind::Wipe => "wipe",
            SimFaultKind::Rot => "rot",
            SimFaultKind::LostVotes => "lost-votes",
            SimFaultKind::YoungLeader => "young-leader",
            SimFaultKind::Deposed => "deposed",
            SimFaultKind::NoMajority => "no-majority",
            SimFaultKind::DelayedStepDown => "delayed-step-down",
            SimFaultKind::OracleMinority => "oracle-minority",
            SimFaultKind::MoveReplica => "move-replica",
            SimFaultKind::MoveVnodes => "move-vnodes",
            SimFaultKind::Split => "split",
            SimFaultKind::SetRule => "set-rule",
            SimFaultKind::BackUp => "back-up",
            SimFaultKind::Hold => "hold",
            SimFaultKind::SlowLinks => "slow-links",
            SimFaultKind::StaleOracle => "stale-oracle",
            SimFaultKind::DuplicateSteps => "duplicate-steps",
            SimFaultKind::Contention => "contention",
            SimFaultKind::OfflineRecover => "offline-recover",
            SimFaultKind::RecoverGroup => "recover-group",
            SimFaultKind::HungDisk => "hung-disk",
            SimFaultKind::ClosedPort => "closed-port",
            SimFaultKind::StuckApply => "stuck-apply",
            SimFaultKind::FailedWrite => "failed-write",
            SimFaultKind::SwapAddresses => "swap-addresses",
            SimFaultKind::Crowd => "crowd",
            SimFaultKind::Cancellation => "cancellation",
        }
    }
}
