//! A plan and its steps, as values.

use std::fmt;

use caucus_ring::Epoch;

use crate::catalog::{Command, GroupRecord};

/// Steps that are decided but not yet executed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlacementPlan {
    /// The catalog epoch that the plan was computed from. The catalog rejects steps that have become stale.
    pub basis: Epoch,
    /// The steps in execution order. Each is one command.
    pub steps: Vec<PlacementStep>,
}

/// One idempotent step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlacementStep {
    /// Creates data groups with a single command.
    CreateGroups(Vec<PlannedGroup>),
}

/// A group to create, and its share of the ring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedGroup {
    /// The group's catalog record.
    pub record: GroupRecord,
    /// The group's total arc length, out of 2^64 positions.
    pub arc: u128,
}

/// The cost of a plan or a step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// The number of replicas to build.
    pub replicas: u64,
    /// The number of bytes to copy between nodes.
    pub bytes: u64,
    /// The total length of the arcs that change owner, out of 2^64 positions.
    pub arc: u128,
    /// The number of leadership transfers.
    pub leader_moves: u64,
}

impl PlacementPlan {
    /// Whether the plan has no steps.
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Returns the total cost of all steps.
    pub fn cost(&self) -> Cost {
        self.steps
            .iter()
            .map(PlacementStep::cost)
            .fold(Cost::default(), Cost::plus)
    }
}

impl PlacementStep {
    /// Returns the cost of the step.
    pub fn cost(&self) -> Cost {
        match self {
            // New groups are empty, and their arcs had no owner: nothing is copied.
            PlacementStep::CreateGroups(groups) => {
                let replicas = groups
                    .iter()
                    .map(|group| group.record.replicas.len() as u64)
                    .sum();
                Cost {
                    replicas,
                    ..Cost::default()
                }
            }
        }
    }

    /// Returns the catalog command for the step.
    pub fn command(&self) -> Command {
        match self {
            PlacementStep::CreateGroups(groups) => {
                Command::CreateGroups(groups.iter().map(|group| group.record.clone()).collect())
            }
        }
    }
}

impl Cost {
    /// Returns the sum of both costs.
    #[must_use]
    pub fn plus(self, other: Cost) -> Cost {
        Cost {
            replicas: self.replicas.saturating_add(other.replicas),
            bytes: self.bytes.saturating_add(other.bytes),
            arc: self.arc.saturating_add(other.arc),
            leader_moves: self.leader_moves.saturating_add(other.leader_moves),
        }
    }
}

impl fmt::Display for PlacementPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "plan from epoch {}: {}", self.basis, self.cost())?;
        for (index, step) in self.steps.iter().enumerate() {
            writeln!(f, "{}. {step}", index + 1)?;
        }
        Ok(())
    }
}

impl fmt::Display for PlacementStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PlacementStep::CreateGroups(groups) => {
                write!(f, "create {} groups", groups.len())?;
                groups
                    .iter()
                    .try_for_each(|group| write!(f, "\n   {group}"))
            }
        }
    }
}

impl fmt::Display for PlannedGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "group {} on nodes", self.record.id)?;
        for replica in &self.record.replicas {
            write!(f, " {}", replica.node)?;
        }
        let vnodes = self.record.vnodes.len();
        write!(
            f,
            ", {vnodes} vnodes, {} of the ring",
            RingPercent(self.arc)
        )
    }
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Cost {
            replicas,
            bytes,
            arc,
            leader_moves,
        } = self;
        write!(f, "{replicas} replicas to build, {bytes} bytes to copy, ")?;
        write!(
            f,
            "{} of the ring and {leader_moves} leaders to move",
            RingPercent(*arc)
        )
    }
}

/// Formats an arc length as a percentage with two decimals.
struct RingPercent(u128);

impl fmt::Display for RingPercent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Integer arithmetic, rounded to nearest, gives the same output on all platforms.
        let hundredths = (self.0.saturating_mul(10_000).saturating_add(1 << 63)) >> 64;
        write!(f, "{}.{:02} %", hundredths / 100, hundredths % 100)
    }
}
