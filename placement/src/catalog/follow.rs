//! The catalog of a cluster that follows another store (router/protocols/follower-mode.md). The oracle then grants no revisions, and its
//! ceiling is the *frontier*: the source's revision up to which all groups have the changes.

use caucus_accounts::{AccountChanges, AccountRules, FollowCommand, FollowEnvelope, Following};
use caucus_ring::{GroupState, Revision};

use super::change::{Change, HandlerResult};
use super::state::CatalogCluster;
use super::{Catalog, Command, CommandOutput, Refusal, ceiling};

impl Catalog {
    /// Whether a command needs revisions or the ceiling, which belong to a followed store.
    pub(super) fn is_barred_by_following(&self, command: &Command) -> bool {
        self.accounts.following().is_active
            && matches!(
                command,
                Command::RaiseCeiling(_)
                    | Command::BeginMove(_)
                    | Command::Plans(super::PlanCommand::MoveVnodes(_))
                    | Command::Split(_)
                    | Command::SetRules(_)
            )
    }

    pub(super) fn follow(&mut self, envelope: FollowEnvelope) -> HandlerResult {
        let cluster = self.cluster.as_ref().ok_or(Refusal::NotInitialized)?;
        let rules = cluster.replay_rules();
        let known = self.accounts.following();
        let is_driver = known.is_active && known.driver == envelope.driver;
        match envelope.command {
            Some(FollowCommand::Set(record)) => {
                if record.is_active && !known.is_active {
                    check_settled(cluster)?;
                }
                self.set_following(record)
            }
            Some(FollowCommand::Advance(frontier)) if is_driver => {
                ceiling::raise(&mut self.ceiling, Revision(frontier))
            }
            Some(FollowCommand::CopyAccounts(copied)) if is_driver => {
                self.copy_accounts(copied, rules.accounts())
            }
            Some(FollowCommand::AdoptIdentity(identity)) if is_driver => {
                rules.admit_request_identity()?;
                self.accounts.adopt_identity(&identity);
                let version = self.accounts.version();
                Ok((CommandOutput::Accounts { version }, Change::Accounts))
            }
            Some(
                FollowCommand::Advance(_)
                | FollowCommand::CopyAccounts(_)
                | FollowCommand::AdoptIdentity(_),
            )
            | None => Err(Refusal::Superseded),
        }
    }

    fn set_following(&mut self, mut record: Following) -> HandlerResult {
        let last = self.accounts.following();
        if last.is_active && !record.is_active && record.serial == last.serial + 1 {
            self.skip_deferred_revisions(record.switched_at);
        }
        let known = self.accounts.following();
        let switches = record.is_active != known.is_active;
        record.switched_at = match switches {
            true => self.ceiling.0,
            false => known.switched_at,
        };
        let change = if record == *known {
            Change::Nothing
        } else if record.serial == known.serial + 1 {
            self.accounts.set_following(record);
            // The scheduler reads the catalog of the last epoch.
            match switches {
                true => Change::MapAndAccounts,
                false => Change::Accounts,
            }
        } else {
            return Err(Refusal::Superseded);
        };
        let version = self.accounts.version();
        Ok((CommandOutput::Accounts { version }, change))
    }

    fn copy_accounts(&mut self, copied: AccountChanges, rules: AccountRules) -> HandlerResult {
        let mut accounts = self.accounts.clone();
        for change in copied.changes.into_iter().filter_map(|it| it.change) {
            accounts.apply_under(rules, change)?;
        }
        self.accounts = accounts;
        let version = self.accounts.version();
        Ok((CommandOutput::Accounts { version }, Change::Accounts))
    }
}

/// Rejects a cluster in which keys may still change their group, because that takes a revision.
fn check_settled(cluster: &CatalogCluster) -> Result<(), Refusal> {
    let mut groups = cluster.groups.values();
    let is_starting = groups.any(|group| group.state != GroupState::Active);
    let is_moving = !cluster.pending.moves.is_empty() || cluster.pending.rules.change.is_some();
    match cluster.groups.is_empty() || is_starting || is_moving {
        true => Err(Refusal::Unsettled),
        false => Ok(()),
    }
}
