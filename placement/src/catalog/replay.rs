//! The rules of earlier format levels. No other file of this crate knows those levels.
//!
//! A log can still contain the entries of any release, including refused commands. Each entry must have the same effect on
//! every replica, so the catalog applies it under the rules of the level at its position in the log. These rules must never
//! change. All of them hold from [`FormatLevel::FLOOR`](caucus_ring::FormatLevel::FLOOR) on, so only the application of
//! entries consults them.

use caucus_accounts::{AccountRules, Change as AccountsChange};
use caucus_api::holds::HoldCommand;

use super::state::CatalogCluster;
use super::{Catalog, Command, NodeChange, Refusal};

/// The level at which every log starts. The encodings store it as 0.
pub(super) const INITIAL_LEVEL: u32 = 1;
const MOVES: u32 = 2;
const ACCOUNTS: u32 = 3;
const PRIVILEGES: u32 = 6;
const RECOVERY: u32 = 8;
const SPLITS: u32 = 9;
const SASL_AND_ALARMS: u32 = 10;
const RELEASE_0_4: u32 = 12;
const RELEASE_0_5: u32 = 13;
const RELEASE_0_6: u32 = 14;

/// Whether the command that raises the catalog to a level has the encoding of the first releases.
pub(super) fn is_early_level(level: u32) -> bool {
    level <= RELEASE_0_6
}

/// The rules under which the catalog applies an entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplayRules {
    level: u32,
}

impl CatalogCluster {
    /// Returns the rules of the current level.
    pub(super) fn replay_rules(&self) -> ReplayRules {
        ReplayRules {
            level: self.pending.level,
        }
    }
}

impl Catalog {
    /// Returns the rules of the current level.
    pub(crate) fn replay_rules(&self) -> ReplayRules {
        ReplayRules {
            level: self.level(),
        }
    }
}

/// The commands that a level refuses.
impl ReplayRules {
    /// Refuses a command before its evaluation. A refusal names the first required level that the cluster lacks.
    pub(super) fn admit(self, command: &Command) -> Result<(), Refusal> {
        match command {
            Command::ChangeReplicas(_)
            | Command::BeginMove(_)
            | Command::EmptyGroup(..)
            | Command::RetireGroup(_)
            | Command::Plan(_)
            | Command::Pause(_) => self.require(MOVES),
            Command::ChangeNode(_, NodeChange::DrainAndRemove | NodeChange::FinishRemoval) => {
                self.require(MOVES)?;
                self.require(RELEASE_0_5)
            }
            Command::ChangeNode(..) => self.require(MOVES),
            Command::ChangeAccounts(change) => self.admit_accounts_change(change),
            Command::MarkTimes(_) | Command::Rebuild(_) => self.require(RECOVERY),
            Command::ScaleGroups(_) | Command::Split(_) => self.require(SPLITS),
            Command::SetReplication(_) | Command::ReserveStop(..) | Command::Follow(_) => {
                self.require(RELEASE_0_4)
            }
            Command::Holds(command) => self.admit_hold_command(command),
            Command::EndRebuild(_) | Command::Plans(_) => self.require(RELEASE_0_5),
            // The evaluation of these two calls `admit_rule_change` and `admit_recovery`.
            Command::SetRules(_) | Command::Recover(_) => Ok(()),
            Command::InitCluster(_)
            | Command::RegisterNode(_)
            | Command::CreateGroups(_)
            | Command::ActivateGroup(_)
            | Command::StepRules(..)
            | Command::RaiseCeiling(_)
            | Command::RaiseLevel(_)
            | Command::UndoReplicas(_)
            | Command::EndReplicas(_)
            | Command::StepMove(..)
            | Command::ReleaseStop(_) => Ok(()),
        }
    }

    fn admit_accounts_change(self, change: &AccountsChange) -> Result<(), Refusal> {
        self.require(ACCOUNTS)?;
        match change {
            AccountsChange::SetUser(user) if !user.sasl_digest.is_empty() => {
                self.require(SASL_AND_ALARMS)
            }
            AccountsChange::ActivateAlarm(_) => self.require(SASL_AND_ALARMS),
            AccountsChange::StartRestore(_) | AccountsChange::EndRestore(_) => {
                self.require(RELEASE_0_4)
            }
            AccountsChange::Atomic(_) | AccountsChange::RestoreRun(_) => self.require(RELEASE_0_5),
            _ => Ok(()),
        }
    }

    fn admit_hold_command(self, command: &HoldCommand) -> Result<(), Refusal> {
        self.require(RELEASE_0_4)?;
        match command {
            HoldCommand::Skip(_) | HoldCommand::Restore(_) => self.require(RELEASE_0_5),
            HoldCommand::Tick(_) => self.require(RELEASE_0_6),
            _ => Ok(()),
        }
    }

    /// Refuses a valid change of the routing rules in a cluster that has groups.
    pub(super) fn admit_rule_change(self) -> Result<(), Refusal> {
        self.require(MOVES)
    }

    /// Refuses the reinstatement of a registered node.
    pub(super) fn admit_reinstatement(self) -> Result<(), Refusal> {
        self.require(RECOVERY)
    }

    /// Refuses a group recovery. The rules are those of the map that it has adopted.
    pub(super) fn admit_recovery(self) -> Result<(), Refusal> {
        self.require(RECOVERY)
    }

    /// Refuses the request identity that the current driver of a follower sends.
    pub(super) fn admit_request_identity(self) -> Result<(), Refusal> {
        self.require(RELEASE_0_5)
    }

    fn require(self, needed: u32) -> Result<(), Refusal> {
        let level = self.level;
        if level < needed {
            return Err(Refusal::Level { needed, level });
        }
        Ok(())
    }
}

/// The effects that depend on the level.
impl ReplayRules {
    /// Returns the rules for changes of users, roles and quotas.
    pub(super) fn accounts(self) -> AccountRules {
        AccountRules {
            records_privileges: self.level >= PRIVILEGES,
            records_incarnations: self.level >= RELEASE_0_5,
            stores_cost_limits: self.level >= RELEASE_0_5,
            has_full_capacity: self.level >= RELEASE_0_5,
        }
    }

    /// Whether a node without the shard role can be replaced by another such node.
    pub(super) fn allows_heirs_without_shard_role(self) -> bool {
        self.level >= RECOVERY
    }

    /// Whether directories can be split.
    pub(super) fn has_splits(self) -> bool {
        self.level >= SPLITS
    }

    /// Whether the catalog records the ratio of groups to nodes.
    pub(super) fn records_group_ratio(self) -> bool {
        self.level >= SPLITS
    }

    /// Whether history holds exist.
    pub(super) fn has_holds(self) -> bool {
        self.level >= RELEASE_0_4
    }

    /// Whether the map contains the replication factor.
    pub(super) fn publishes_replication_factor(self) -> bool {
        self.level >= RELEASE_0_4
    }

    /// Whether the placement group grows with the replication factor.
    pub(super) fn sizes_placement_by_factor(self) -> bool {
        self.level >= RELEASE_0_4
    }

    /// Whether the catalog records plans and their outcomes.
    pub(super) fn records_plans(self) -> bool {
        self.level >= RELEASE_0_5
    }

    /// Whether a group of the maximum size has room for the successor of a replica.
    pub(super) fn has_room_for_successor(self) -> bool {
        self.level >= RELEASE_0_5
    }

    /// Whether the removal of a voter can be rolled back.
    pub(super) fn rolls_back_removals(self) -> bool {
        self.level >= RELEASE_0_5
    }

    /// Whether a group that has not started can be retired.
    pub(super) fn retires_unstarted_groups(self) -> bool {
        self.level >= RELEASE_0_5
    }

    /// Whether a group recovery pauses compaction.
    pub(super) fn recovery_pauses_compaction(self) -> bool {
        self.level >= RELEASE_0_5
    }

    /// Whether a group recovery adopts the replication factor of its map.
    pub(super) fn recovery_adopts_factor(self) -> bool {
        self.level >= RELEASE_0_5
    }

    /// Whether a group recovery in follower mode skips revisions once that mode ends.
    pub(super) fn recovery_defers_skip(self) -> bool {
        self.level >= RELEASE_0_5
    }

    /// Whether a clock that is far behind must stay behind before it replaces time marks.
    pub(crate) fn delays_clock_rewinds(self) -> bool {
        self.level >= RELEASE_0_5
    }
}
