//! Applies commands: the only way to modify the catalog.

use caucus_ring::PlannedMove;

use super::change::{Change, HandlerResult};
use super::state::CatalogCluster;
use super::{
    Catalog, CatalogOutcome, ChangedRecords, Command, CommandOutput, Refusal, ceiling, groups,
    holds, init, leaving, level, moves, nodes, plan, plan_commands, plan_history, rebuilds,
    replicas, replication, rules, scaling, splits, stops,
};

impl Catalog {
    /// Applies one entry of the log. Deterministic; never panics.
    pub fn apply(&mut self, command: Command) -> CatalogOutcome {
        let (epoch_before, ceiling_before) = (self.epoch, self.ceiling);
        let keeps_frontier = self.accounts.following().is_active
            && !matches!(command, Command::Follow(_) | Command::Recover(_));
        let verdict = match command {
            _ if let Err(refusal) = self.admit(&command) => Err(refusal),
            Command::InitCluster(init) => init::init_cluster(&mut self.cluster, init),
            Command::RegisterNode(node) => self.on_cluster(|c| nodes::register(c, node)),
            Command::CreateGroups(records) => self.resize(|c| groups::create(c, records)),
            Command::ScaleGroups(scale) => self.on_cluster(|c| scaling::scale(c, scale)),
            Command::ActivateGroup(id) => self.on_cluster(|c| groups::activate(c, id)),
            Command::SetRules(set) => self.on_cluster(|c| rules::set(c, set)),
            Command::StepRules(version, step) => self.on_cluster(|c| rules::step(c, version, step)),
            Command::RaiseCeiling(to) => ceiling::raise(&mut self.ceiling, to),
            Command::RaiseLevel(to) => self.on_cluster(|c| level::raise(c, to)),
            Command::MarkTimes(_) => {
                self.on_cluster(|_| Ok((CommandOutput::Done, Change::Nothing)))
            }
            Command::ChangeReplicas(change) => self.on_cluster(|c| replicas::change(c, change)),
            Command::UndoReplicas(id) => self.on_cluster(|c| replicas::undo(c, id)),
            Command::EndReplicas(id) => self.on_cluster(|c| rebuilds::end_change(c, id)),
            Command::Rebuild(rebuild) => self.on_cluster(|c| rebuilds::begin(c, rebuild)),
            Command::EndRebuild(id) => self.on_cluster(|c| replicas::end(c, id)),
            Command::BeginMove(begin) => self.on_cluster(|c| moves::begin(c, begin)),
            Command::Split(split) => self.on_cluster(|c| splits::apply(c, split)),
            Command::StepMove(number, step) => self.on_cluster(|c| moves::step(c, number, step)),
            Command::EmptyGroup(id, emptied) => self.resize(|c| moves::empty(c, id, emptied)),
            Command::RetireGroup(retire) => {
                self.on_cluster(|c| moves::retire(c, retire, epoch_before))
            }
            Command::Plan(made) => self.on_cluster(|c| plan::replace(c, made, epoch_before)),
            Command::Plans(it) => self.on_cluster(|c| plan_commands::apply(c, it, epoch_before)),
            Command::Pause(paused) => self.on_cluster(|c| moves::pause(c, paused)),
            Command::ChangeNode(node, change) => {
                self.on_cluster(|c| leaving::change(c, node, change))
            }
            Command::ChangeAccounts(change) => self.change_accounts(change),
            Command::Recover(recovery) => self.recover(&recovery),
            Command::SetReplication(factor) => self.on_cluster(|c| replication::set(c, factor)),
            Command::ReserveStop(node, time) => self.on_cluster(|c| stops::reserve(c, node, time)),
            Command::ReleaseStop(number) => self.on_cluster(|c| stops::release(c, number)),
            Command::Holds(command) => self.on_cluster(|c| holds::apply(c, &command)),
            Command::Follow(envelope) => self.follow(envelope),
        };
        let (response, change) = match verdict {
            Ok((response, change)) => (Ok(response), change),
            Err(refusal) => (Err(refusal), Change::Nothing),
        };
        let mut changed = self.record(change);
        changed.ceiling |= self.ceiling > ceiling_before;
        caucus_sync::invariant!(
            self.ceiling >= ceiling_before,
            "the ceiling must never decrease (placement/protocols/revisions.md)"
        );
        caucus_sync::invariant!(
            self.epoch >= epoch_before,
            "the epoch of the cluster map must never decrease (placement/protocols/routing.md)"
        );
        caucus_sync::invariant!(
            !keeps_frontier || self.ceiling == ceiling_before,
            "only a driver or a recovery may raise the frontier (router/protocols/follower-mode.md)"
        );
        caucus_planted::check_invariant!(
            self.check().is_ok(),
            "the catalog must stay consistent (placement/protocols/membership.md, shard/protocols/moves.md): {:?}",
            self.check()
        );
        CatalogOutcome { response, changed }
    }

    /// Returns the reason why the catalog would reject a command.
    pub(crate) fn refusal(&self, command: &Command) -> Option<Refusal> {
        self.clone().apply(command.clone()).response.err()
    }

    /// Returns the catalog as it would be after these moves, which must be valid and must not have started. Only forecasts use it.
    pub(crate) fn with_completed_moves(mut self, planned: &[PlannedMove]) -> Catalog {
        if let Ok((_, change)) = self.on_cluster(|c| moves::complete(c, planned)) {
            self.record(change);
        }
        self
    }

    /// The only place where the epoch advances.
    fn record(&mut self, change: Change) -> ChangedRecords {
        let has_new_map = matches!(change, Change::Map | Change::MapAndAccounts);
        if has_new_map {
            self.epoch = self.epoch.next();
        }
        ChangedRecords {
            catalog: has_new_map || change == Change::Hidden,
            ceiling: change == Change::Ceiling,
            accounts: matches!(change, Change::Accounts | Change::MapAndAccounts),
        }
    }

    /// Applies the refusals that precede the evaluation of a command.
    fn admit(&self, command: &Command) -> Result<(), Refusal> {
        if self.is_barred_by_following(command) {
            return Err(Refusal::Following);
        }
        let cluster = self.cluster.as_ref();
        cluster.map_or(Ok(()), |cluster| cluster.replay_rules().admit(command))
    }

    fn change_accounts(&mut self, change: caucus_accounts::Change) -> HandlerResult {
        let cluster = self.cluster.as_ref().ok_or(Refusal::NotInitialized)?;
        let rules = cluster.replay_rules().accounts();
        let changed = match self.accounts.apply_under(rules, change)? {
            true => Change::Accounts,
            false => Change::Nothing,
        };
        let version = self.accounts.version();
        Ok((CommandOutput::Accounts { version }, changed))
    }

    /// Applies a command that sets the number of groups.
    fn resize(&mut self, verb: impl FnOnce(&mut CatalogCluster) -> HandlerResult) -> HandlerResult {
        self.on_cluster(|cluster| scaling::with_new_ratio(cluster, verb))
    }

    fn on_cluster(
        &mut self,
        verb: impl FnOnce(&mut CatalogCluster) -> HandlerResult,
    ) -> HandlerResult {
        let cluster = self.cluster.as_mut().ok_or(Refusal::NotInitialized)?;
        let done = verb(cluster)?;
        plan::prune(cluster);
        if done.1 == Change::Map {
            plan_history::settle(cluster);
        }
        splits::settle(cluster);
        // Only a new epoch publishes the result.
        if done.1 == Change::Map {
            replication::settle(cluster);
        }
        Ok(done)
    }
}
