//! The plan that a seed determines: the cluster's size, its timing and its faults.

use crate::wire::LinkConditions;

/// The salt of the separate random stream for [`SimPlan::with_more`].
const MORE: u64 = 3_122_047;
/// The salt for [`SimPlan::with_moves`].
const MOVES: u64 = 7_340_033;
/// The salt for [`SimFaultKind::SetRule`], which only seeds from `RULES_FROM` onward can draw.
const RULES: u64 = 10_485_767;
const RULES_FROM: u64 = 1_797_811_200_000;
/// The salt for [`SimFaultKind::BackUp`].
const SAVES: u64 = 13_631_477;
const SAVES_FROM: u64 = 1_797_984_000_000;
/// The salt for [`SimFaultKind::OracleMinority`].
const MINORITIES: u64 = 16_777_259;
const MINORITIES_FROM: u64 = 1_798_200_000_000;
/// The salt for [`SimFaultKind::Split`].
const SPLITS: u64 = 19_922_947;
const SPLITS_FROM: u64 = 1_798_300_000_000;
/// The earlier seeds that can also draw [`SimFaultKind::Split`]. They include the gate's seeds, but neither a
/// regression seed nor those that search for planted bugs.
const SPLIT_SEEDS: std::ops::Range<u64> = 1000..1_000_000;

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
    /// The oracle's node reaches other nodes more slowly than clients, and nodes have writers too. No seed draws this fault.
    SlowLinks,
    /// The oracle transfers leadership, and keeps offering early grants until it learns of its successor. Nodes have
    /// writers, and fronts only read keys and renew leases. No seed draws this fault.
    StaleOracle,
    /// Participants receive delayed duplicates of the steps of transactions. No seed draws this fault.
    DuplicateSteps,
    /// Many transactions contend for a few keys. No seed draws this fault.
    Contention,
    /// A machine loses power, and states are recovered offline from copies of disks. No seed draws this fault.
    OfflineRecover,
    /// A group loses a majority of its nodes and is recovered, once per run. No seed draws this fault.
    RecoverGroup,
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

    fn all() -> impl Iterator<Item = SimFaultKind> {
        let all = SimFaultKind::COMMON.into_iter().chain(SimFaultKind::RARE);
        all.chain([
            SimFaultKind::OracleMinority,
            SimFaultKind::MoveReplica,
            SimFaultKind::MoveVnodes,
            SimFaultKind::Split,
            SimFaultKind::SetRule,
            SimFaultKind::BackUp,
        ])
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
        ];
        requests.contains(&self)
    }

    /// Parses a fault name. The error lists the valid names.
    pub(crate) fn named(name: &str) -> Result<SimFaultKind, String> {
        let on_request = [
            SimFaultKind::RecoverGroup,
            SimFaultKind::OfflineRecover,
            SimFaultKind::SlowLinks,
            SimFaultKind::StaleOracle,
            SimFaultKind::DuplicateSteps,
            SimFaultKind::Contention,
        ];
        let all = || SimFaultKind::all().chain(on_request);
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
            SimFaultKind::SlowLinks => "slow-links",
            SimFaultKind::StaleOracle => "stale-oracle",
            SimFaultKind::DuplicateSteps => "duplicate-steps",
            SimFaultKind::Contention => "contention",
            SimFaultKind::OfflineRecover => "offline-recover",
            SimFaultKind::RecoverGroup => "recover-group",
        }
    }
}

/// All parameters that a seed determines before the run. Times are in ms.
#[derive(Debug, Clone)]
pub(crate) struct SimPlan {
    pub(crate) seed: u64,
    pub(crate) nodes: usize,
    /// The number of placement group voters, which run on the first nodes.
    pub(crate) voters: usize,
    pub(crate) groups: u32,
    /// The number of fronts: hosts with a router and clients.
    pub(crate) fronts: usize,
    /// The number of clients per front.
    pub(crate) clients: u64,
    /// The length of a step, which is also the minimum network delay.
    pub(crate) step: u64,
    pub(crate) link_conditions: LinkConditions,
    pub(crate) sync_max: u64,
    /// The clock rate of each node, in thousandths.
    pub(crate) rates: Vec<u64>,
    /// The maximum think time of a client.
    pub(crate) think_max: u64,
    /// The number of key directories.
    pub(crate) directories: u64,
    pub(crate) log_bytes_max: u64,
    pub(crate) snapshot_chunk_bytes: usize,
    pub(crate) tail_bytes_max: usize,
    /// Whether the run includes the plain workload.
    pub(crate) has_plain: bool,
    /// Whether the run includes clients that use a key as a lock, clients that only renew leases, and watchers that
    /// disconnect for a while.
    pub(crate) has_odd: bool,
    /// Whether the last front runs only readers and lease renewers, so that no other traffic informs its router of a
    /// new leader.
    pub(crate) has_quiet: bool,
    /// The fault kinds of this run.
    pub(crate) kinds: Vec<SimFaultKind>,
    /// The maximum duration of a fault.
    pub(crate) fault_max: u64,
    /// The maximum interval between the starts of two faults.
    pub(crate) gap_max: u64,
    /// The duration of the fault injection phase.
    pub(crate) length: u64,
}

impl SimPlan {
    /// Derives the plan from a seed. `length` is in ms.
    pub(crate) fn new(seed: u64, length: u64) -> SimPlan {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut more = fastrand::Rng::with_seed(seed ^ MORE);
        let nodes = random.usize(3..=5);
        let step = *random.choice(&[1, 2, 2, 4, 4, 8]).expect("some");
        let delay_max = step + random.u64(0..=2 * step);
        let mut kinds: Vec<SimFaultKind> = SimFaultKind::COMMON.to_vec();
        random.shuffle(&mut kinds);
        let count = random.usize(2..=7);
        kinds.truncate(count);
        kinds.sort_unstable();
        let is_small = random.bool();
        let plan = SimPlan {
            seed,
            nodes,
            voters: if nodes == 5 && random.bool() { 5 } else { 3 },
            groups: random.u32(2..=6),
            fronts: 2,
            clients: random.u64(2..=4),
            step,
            link_conditions: LinkConditions {
                delay_min: step,
                delay_max,
                loss: random.u64(0..4),
            },
            sync_max: random.u64(1..=12),
            rates: (0..nodes).map(|_| rate(&mut random)).collect(),
            think_max: random.u64(50..1500),
            directories: random.u64(2..=8),
            log_bytes_max: if is_small { 24 << 10 } else { 64 << 20 },
            snapshot_chunk_bytes: if is_small { 2 << 10 } else { 256 << 10 },
            tail_bytes_max: if is_small { 4 << 10 } else { 1 << 20 },
            has_plain: false,
            has_odd: false,
            has_quiet: false,
            kinds,
            fault_max: random.u64(1_000..20_000),
            gap_max: random.u64(500..15_000),
            length,
        };
        plan.with_more(&mut more)
    }

    /// Adds rare faults and more workloads. They come from a separate random stream, so that regression seeds keep
    /// their plans.
    fn with_more(mut self, random: &mut fastrand::Rng) -> SimPlan {
        if random.u8(0..3) == 0 {
            let kind = random.choice(&SimFaultKind::RARE);
            self.kinds.push(*kind.expect("some"));
        }
        if self.nodes == 5 && random.u8(0..3) == 0 {
            self.nodes = random.usize(6..=7);
            self.rates.resize(self.nodes, 1000);
        }
        let others = random.u8(0..4);
        self.has_plain = matches!(others, 1 | 3);
        self.has_odd = matches!(others, 2 | 3);
        if others != 0 {
            self.even_more(random);
        }
        let is_new = self.seed >= MINORITIES_FROM;
        if is_new && fastrand::Rng::with_seed(self.seed ^ MINORITIES).u8(0..8) == 0 {
            self.kinds.push(SimFaultKind::OracleMinority);
        }
        self.large_enough().with_moves()
    }

    /// Adds vnode moves to most runs, directory splits to half of them, and replica moves to most runs that have a spare node.
    fn with_moves(mut self) -> SimPlan {
        let draws = fastrand::Rng::with_seed(self.seed ^ MOVES).u8(0..4);
        if self.nodes > 3 && draws > 0 {
            self.kinds.push(SimFaultKind::MoveReplica);
        }
        if draws < 3 {
            self.kinds.push(SimFaultKind::MoveVnodes);
        }
        // Earlier seeds keep their plans.
        let is_new = self.seed >= SPLITS_FROM || SPLIT_SEEDS.contains(&self.seed);
        if is_new && fastrand::Rng::with_seed(self.seed ^ SPLITS).bool() {
            self.kinds.push(SimFaultKind::Split);
        }
        let is_new = self.seed >= RULES_FROM;
        if is_new && fastrand::Rng::with_seed(self.seed ^ RULES).u8(0..3) == 0 {
            self.kinds.push(SimFaultKind::SetRule);
        }
        let is_new = self.seed >= SAVES_FROM;
        if is_new && fastrand::Rng::with_seed(self.seed ^ SAVES).u8(0..3) == 0 {
            self.kinds.push(SimFaultKind::BackUp);
        }
        self
    }

    /// Adds a fault kind if the plan does not have it yet.
    pub(crate) fn with(mut self, kind: SimFaultKind) -> SimPlan {
        if !self.kinds.contains(&kind) {
            self.kinds.push(kind);
        }
        self.has_plain |= kind == SimFaultKind::SlowLinks;
        self.large_enough()
    }

    /// Whether the run includes a group recovery.
    pub(crate) fn recovers_groups(&self) -> bool {
        self.kinds.contains(&SimFaultKind::RecoverGroup)
    }

    fn large_enough(mut self) -> SimPlan {
        if self.recovers_groups() {
            // A corrupt disk would be a third lost node, and the checks of backups and counters allow no lost writes.
            let excluded = [
                SimFaultKind::Wipe,
                SimFaultKind::Rot,
                SimFaultKind::BackUp,
                SimFaultKind::Contention,
            ];
            self.kinds.retain(|kind| !excluded.contains(kind));
            self.nodes = self.nodes.max(5);
            self.rates.resize(self.nodes, 1000);
        }
        if self.kinds.contains(&SimFaultKind::OracleMinority) {
            // With fewer voters, two nodes would not be a minority.
            self.voters = 5;
            self.nodes = self.nodes.max(self.voters);
            self.rates.resize(self.nodes, 1000);
        }
        let needs_four = [SimFaultKind::NoMajority, SimFaultKind::MoveReplica];
        if self.kinds.iter().any(|kind| needs_four.contains(kind)) && self.nodes == 3 {
            // Losing two of three nodes would also cost the placement group its quorum.
            self.nodes = 4;
            self.rates.push(1000);
        }
        self
    }

    /// Adds further faults and variations to runs that have extra workloads.
    fn even_more(&mut self, random: &mut fastrand::Rng) {
        let is_plain = !self
            .kinds
            .iter()
            .any(|kind| SimFaultKind::RARE.contains(kind));
        if is_plain && random.bool() {
            self.kinds.extend(random.choice(&SimFaultKind::RARE));
        }
        self.has_quiet = random.bool();
        self.fronts += usize::from(self.has_quiet);
        // Coarser steps suffice for most runs, and halve their cost.
        if self.step < 8 {
            self.step *= 2;
            self.link_conditions.delay_min *= 2;
            self.link_conditions.delay_max *= 2;
        }
        if random.u8(0..4) == 0 {
            // A lightly loaded cluster exercises other long-lived states, such as an idle group or a lease that is
            // always renewed in time.
            self.think_max *= 4;
            if self.think_max > 4_000 && self.length < 120_000 {
                // Otherwise such a short run would have too few operations to check.
                self.clients = self.clients.max(4);
            }
        }
        if random.u8(0..3) == 0 {
            // With tiny logs, a returning node has missed more entries than the others retain.
            self.log_bytes_max = 3 << 10;
            self.snapshot_chunk_bytes = 1 << 10;
            self.tail_bytes_max = 1 << 10;
        }
    }
}

/// Returns a random clock rate. Most clocks are accurate.
fn rate(random: &mut fastrand::Rng) -> u64 {
    match random.u8(0..4) {
        0 => random.u64(950..=1050),
        _ => 1000,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers the regression seeds of `tests/tests/simulation.rs` that predate the separate random streams.
    #[test]
    fn regression_seeds_keep_their_plans() {
        let failed = [2, 10, 22, 37, 1795835108542, 1795835108631, 1795835108636];
        for seed in failed {
            let plan = SimPlan::new(seed, 1000);
            let is_rare = |kind: &SimFaultKind| SimFaultKind::RARE.contains(kind);
            let is_new = plan.has_plain || plan.has_odd;
            assert!(
                plan.nodes <= 5 && !plan.kinds.iter().any(is_rare) && !is_new,
                "{seed}"
            );
        }
    }

    /// Verifies the minimum coverage that the simulator promises.
    #[test]
    fn plans_cover_all_sizes_and_faults() {
        // The sample is large enough that a rare fault, which one run in twelve has, does not fall below one in twenty
        // by chance.
        let seeds = SPLITS_FROM..SPLITS_FROM + 4000;
        let plans: Vec<SimPlan> = seeds.map(|seed| SimPlan::new(seed, 1000)).collect();
        for nodes in 3..=7 {
            assert!(plans.iter().any(|p| p.nodes == nodes), "{nodes} nodes");
        }
        for groups in 2..=6 {
            assert!(plans.iter().any(|p| p.groups == groups), "{groups} groups");
        }
        for kind in SimFaultKind::all() {
            let with = plans.iter().filter(|p| p.kinds.contains(&kind)).count();
            assert!(with >= 200, "{} in {with} of 4000", kind.name());
        }
    }
}
