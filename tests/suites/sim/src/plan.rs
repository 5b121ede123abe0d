//! The plan that a seed determines: the cluster's size, its timing, its thresholds and its faults.

use caucus_planted::NameProfile;

use crate::faults::SimFaultKind;
use crate::tuning::Tuning;
use crate::wire::LinkConditions;

/// The salt of the separate random stream for [`SimPlan::with_more`].
const MORE: u64 = 3_122_047;
/// The salt for [`SimPlan::with_moves`].
const MOVES: u64 = 7_340_033;
/// The salt for [`SimPlan::extended`].
const EXTENDED: u64 = 10_485_767;
/// The multiples of this number have crowds. No regression seed with an extended plan is among them.
const CROWD_SEEDS: u64 = 8;
/// One seed in this many has range reads. No regression seed with an extended plan is among them.
const RANGE_READ_SEEDS: u64 = 3;
/// One seed in this many swaps addresses. No regression seed with an extended plan is among them.
const SWAP_SEEDS: u64 = 7;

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
    pub(crate) tuning: Tuning,
    /// Whether the run includes the plain workload.
    pub(crate) has_plain: bool,
    /// Whether the run includes clients that use a key as a lock, clients that only renew leases, and watchers that
    /// disconnect for a while.
    pub(crate) has_odd: bool,
    /// Whether the last front runs only readers and lease renewers, so that no other traffic informs its router of a
    /// new leader.
    pub(crate) has_quiet: bool,
    /// Whether the workloads use awkward names instead of numbers.
    pub(crate) has_awkward_names: bool,
    /// Whether some writing transactions read ranges, whose groups are read after the commit.
    pub(crate) has_range_reads: bool,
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
    /// Derives the basic plan from a seed. `length` is in ms. The regression seeds depend on these plans.
    pub(crate) fn basic(seed: u64, length: u64) -> SimPlan {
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
            tuning: Tuning::default(),
            has_plain: false,
            has_odd: false,
            has_quiet: false,
            has_awkward_names: false,
            has_range_reads: false,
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
        self.large_enough().with_moves()
    }

    /// Adds vnode moves to most runs, and replica moves to most runs that have a spare node.
    fn with_moves(mut self) -> SimPlan {
        let draws = fastrand::Rng::with_seed(self.seed ^ MOVES).u8(0..4);
        if self.nodes > 3 && draws > 0 {
            self.kinds.push(SimFaultKind::MoveReplica);
        }
        if draws < 3 {
            self.kinds.push(SimFaultKind::MoveVnodes);
        }
        self
    }

    /// Adds the faults that a basic plan lacks, and randomizes the thresholds.
    pub(crate) fn extended(mut self) -> SimPlan {
        let mut random = fastrand::Rng::with_seed(self.seed ^ EXTENDED);
        self.tuning = Tuning::draw(&mut random);
        self.has_awkward_names = true;
        self.has_range_reads = self.seed % RANGE_READ_SEEDS == RANGE_READ_SEEDS - 1;
        if self.seed % SWAP_SEEDS == SWAP_SEEDS - 1 {
            self.kinds.push(SimFaultKind::SwapAddresses);
        }
        let drawn = SimFaultKind::EXTENDED.into_iter();
        let drawn = drawn.filter(|(_, one_in)| random.u8(0..*one_in) == 0);
        let plan = drawn.fold(self, |plan, (kind, _)| plan.with(kind));
        match plan.seed.is_multiple_of(CROWD_SEEDS) {
            true => plan.with(SimFaultKind::Crowd),
            false => plan,
        }
    }

    /// Adds a fault kind if the plan does not have it yet.
    pub(crate) fn with(mut self, kind: SimFaultKind) -> SimPlan {
        if !self.kinds.contains(&kind) && kind != SimFaultKind::Cancellation {
            self.kinds.push(kind);
        }
        if kind == SimFaultKind::Crowd && self.has_crowds() {
            // A paused coordinator leaves its transactions prepared in the other groups.
            self = self.with(SimFaultKind::Split).with(SimFaultKind::Pause);
        }
        self.has_plain |= kind == SimFaultKind::SlowLinks;
        if matches!(kind, SimFaultKind::SlowLinks | SimFaultKind::StaleOracle) {
            // These faults aim at early grants.
            self.tuning.shard.slow_grant = Tuning::default().shard.slow_grant;
        }
        self.large_enough()
    }

    /// Returns distinct endings for keys that are written together. It uses no random stream.
    pub(crate) fn key_names(&self, salt: u64, count: usize) -> Vec<String> {
        match self.has_awkward_names {
            true => NameProfile::TEXT_KEY.texts(self.seed ^ salt, count),
            false => (0..count).map(|number| number.to_string()).collect(),
        }
    }

    /// Whether the run includes a group recovery.
    pub(crate) fn recovers_groups(&self) -> bool {
        self.kinds.contains(&SimFaultKind::RecoverGroup)
    }

    /// Whether the run has crowds. A recovery may lose delivered events, and watches invalidate a stale oracle's grants.
    pub(crate) fn has_crowds(&self) -> bool {
        let has = |kind| self.kinds.contains(&kind);
        has(SimFaultKind::Crowd) && !has(SimFaultKind::StaleOracle) && !self.recovers_groups()
    }

    fn large_enough(mut self) -> SimPlan {
        if self.recovers_groups() {
            // A corrupt disk would be a third lost node, and the checks of the other faults allow no lost writes.
            let excluded = [
                SimFaultKind::Wipe,
                SimFaultKind::Rot,
                SimFaultKind::BackUp,
                SimFaultKind::Hold,
                SimFaultKind::Contention,
                SimFaultKind::OfflineRecover,
                // These two run writers on the nodes, but a recovery requires that the lost nodes have no clients.
                SimFaultKind::StaleOracle,
                SimFaultKind::SlowLinks,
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

    /// Covers the regression seeds of `tests/suites/sim/tests/simulation.rs` that predate the separate random streams.
    #[test]
    fn regression_seeds_keep_their_plans() {
        let failed = [2, 10, 22, 37, 1795835108542, 1795835108631, 1795835108636];
        for seed in failed {
            let plan = SimPlan::basic(seed, 1000);
            let is_rare = |kind: &SimFaultKind| SimFaultKind::RARE.contains(kind);
            let is_new = plan.has_plain || plan.has_odd;
            assert!(
                plan.nodes <= 5 && !plan.kinds.iter().any(is_rare) && !is_new,
                "{seed}"
            );
        }
    }

    #[test]
    fn extended_regression_seeds_draw_no_later_fault() {
        for seed in [5002, 5020, 5035, 30046, 30301, 30327] {
            let plan = SimPlan::basic(seed, 1000).extended();
            assert!(!plan.has_range_reads, "{seed}");
            let kinds = plan.kinds;
            assert!(!kinds.contains(&SimFaultKind::FailedWrite), "{seed}");
            assert!(!kinds.contains(&SimFaultKind::SwapAddresses), "{seed}");
            assert!(!kinds.contains(&SimFaultKind::Crowd), "{seed}");
        }
    }

    /// Verifies the minimum coverage that the simulator promises.
    #[test]
    fn plans_cover_all_sizes_and_faults() {
        // The sample is large enough that a rare fault, which one run in twelve has, does not fall below one in twenty
        // by chance.
        let plan = |seed| SimPlan::basic(seed, 1000).extended();
        let plans: Vec<SimPlan> = (0..4000).map(plan).collect();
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
        assert!(plans.iter().filter(|p| p.has_range_reads).count() > 1000);
        let tunings = plans.iter().map(|plan| format!("{:?}", plan.tuning));
        assert!(std::collections::BTreeSet::from_iter(tunings).len() > 1000);
    }
}
