//! Sends the steps of a recovery to the nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use caucus_api::forks::{pause_before_fork, revision_after_recovery};
use caucus_api::recovery::{
    CatalogRecovery, ForcedReplica, LostNodes, NodeStorage, RecoveryRequest, RecoveryResponse,
    RecoveryStep, ReplicaSurvey,
};
use caucus_ring::{GroupId, NodeId};
use futures::future::BoxFuture;
use futures::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::discovery::discover;
use super::plan::{RecoveryPlan, has_all_quorums, plan, plan_after_fence};
use super::set_aside::TERMS_SKIPPED;
use super::survey::ClusterSurvey;
use super::{RecoveryError, RecoveryReport};
use crate::Router;

/// A node that does not respond for this long counts as lost.
const LOST_AFTER: Duration = Duration::from_secs(3);
/// The timeout of a step, which may apply a long log on a slow disk.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of one attempt of a step.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(100);

impl Router {
    /// Sends a step to the address at which a node has responded to the survey.
    async fn send_step(
        &self,
        survey: &ClusterSurvey,
        node: u32,
        step: RecoveryStep,
        limit: Duration,
    ) -> Result<RecoveryResponse, RecoveryError> {
        let silent = || RecoveryError::Interrupted(format!("node {node} does not respond"));
        let addr = survey.address(node).ok_or_else(silent)?;
        self.send_step_to(addr, survey.request(node, step), limit)
            .await
    }

    /// Sends a step, and repeats it after transport errors until `limit` has passed.
    async fn send_step_to(
        &self,
        addr: &str,
        request: RecoveryRequest,
        limit: Duration,
    ) -> Result<RecoveryResponse, RecoveryError> {
        let node = request.node;
        let failed = |why: &str| RecoveryError::Interrupted(format!("node {node}: {why}"));
        let (deadline, client) = (Instant::now() + limit, &self.shared.placement);
        loop {
            let called = client.call_recovery(addr, &request, limit.min(ATTEMPT_TIMEOUT));
            match called.await {
                Ok(response) if response.error.is_empty() => return Ok(response),
                Ok(response) => return Err(failed(&response.error)),
                Err(why) if Instant::now() >= deadline => return Err(failed(&why)),
                // The error of the last attempt is returned.
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Inspects all nodes except `skipped`, including those that only another node knows. The search continues from an
    /// `earlier` survey, because the fence closes the links that have carried the announcements.
    async fn survey(
        &self,
        earlier: Option<&ClusterSurvey>,
        skipped: &BTreeSet<u32>,
        limit: Duration,
    ) -> Result<ClusterSurvey, RecoveryError> {
        let no_map = || RecoveryError::Unsettled("this node has no cluster map yet".to_owned());
        let map = earlier.map(|it| it.map.clone()).or_else(|| self.map());
        let own = self.shared.placement.own_addr();
        let mut known = earlier.map(ClusterSurvey::addresses).unwrap_or_default();
        known.extend(own.clone());
        let inspect = |node: u32, addr: String, epoch: u64| async move {
            let request = RecoveryRequest {
                node,
                step: Some(RecoveryStep::Inspect(epoch)),
                lineage: None,
            };
            self.send_step_to(&addr, request, limit).await.ok()?.survey
        };
        let survey = discover(map.ok_or_else(no_map)?, known, skipped, inspect).await;
        match own.filter(|(node, _)| survey.map.node(NodeId(*node)).is_none()) {
            Some((node, _)) => Err(RecoveryError::Refused(format!(
                "node {node} is no longer a member; send the command to another node"
            ))),
            None => Ok(survey),
        }
    }

    /// Inspects all nodes, to find out which of them are lost.
    pub(super) async fn first_survey(&self) -> Result<ClusterSurvey, RecoveryError> {
        // The second survey sees the survivors after the wait for the lost nodes, and not before it.
        let first = self.survey(None, &BTreeSet::new(), LOST_AFTER).await?;
        let skipped = first.lost_nodes();
        let second = self.survey(Some(&first), &skipped, LOST_AFTER).await?;
        // A restart or an earlier fence drops the announcements, and the members repeat them during the wait.
        let late = second.announced_since(&first);
        if late.is_empty() {
            return Ok(second);
        }
        let skipped = &second.lost_nodes() - &late;
        self.survey(Some(&second), &skipped, LOST_AFTER).await
    }

    /// Inspects the nodes that are not lost, all of which must respond.
    async fn survey_survivors(
        &self,
        earlier: &ClusterSurvey,
        lost: &BTreeSet<u32>,
    ) -> Result<ClusterSurvey, RecoveryError> {
        let survey = self.survey(Some(earlier), lost, ATTEMPT_TIMEOUT).await?;
        survey.check_continues(earlier, lost)?;
        Ok(survey)
    }

    pub(super) fn execute_recovery<'a>(
        &'a self,
        named: &'a BTreeSet<u32>,
        lost: &'a BTreeSet<u32>,
    ) -> BoxFuture<'a, Result<RecoveryReport, RecoveryError>> {
        Box::pin(async move {
            let mut survey = self.first_survey().await?;
            if named.is_empty() && lost.is_empty() && has_all_quorums(&survey) {
                let report = self.plan_reconciliation().await?;
                return self.reconciled(report).await;
            }
            let preview = plan(&survey, named)?.report(&survey);
            if preview.lost_nodes != *lost {
                return Err(RecoveryError::OtherNodes(preview.lost_nodes));
            }
            tracing::warn!(plan = ?preview, "recovering groups that have lost their quorum");
            let named = preview.groups.iter().map(|it| it.group).collect();
            survey.start_generation();
            self.fence_survivors(&survey, lost).await?;
            // Only the fence has made the survivors' logs final.
            let survey = self.survey_survivors(&survey, lost).await?;
            let fenced = plan_after_fence(&survey, &named)?;
            let set_aside = fenced.set_aside();
            for it in &set_aside {
                let step = RecoveryStep::Protect(it.member);
                self.send_step(&survey, it.member.node, step, STEP_TIMEOUT)
                    .await?;
            }
            self.force_data_groups(&fenced, RecoveryStep::Seal).await?;
            let survey = self.survey_survivors(&survey, lost).await?;
            let sealed = plan_after_fence(&survey, &named)?;
            fenced.check_survivors_run(&survey)?;
            self.update_catalog(&sealed, lost).await?;
            // Transactions that waited for the oracle have ended by now, and the recovered data groups are still unchanged.
            let waited = self.granted(Instant::now() + STEP_TIMEOUT).await;
            waited.map_err(|error| RecoveryError::Interrupted(error.to_string()))?;
            let mut report = sealed.report(&self.survey_survivors(&survey, lost).await?);
            report.lost_nodes.clone_from(lost);
            report.set_aside = set_aside;
            tracing::warn!(?report, "groups continue from their surviving replicas");
            self.force_data_groups(&sealed, RecoveryStep::Resume)
                .await?;
            self.shared.metrics.recovered(report.groups.len());
            match sealed.restores_all_quorums() {
                true => self.reconciled(report).await,
                false => Ok(report),
            }
        })
    }

    /// Cuts the surveyed nodes off from all others. No node enters the new generation before all have prepared it, so an
    /// interruption fences no survivor.
    async fn fence_survivors(
        &self,
        survey: &ClusterSurvey,
        lost: &BTreeSet<u32>,
    ) -> Result<(), RecoveryError> {
        let (nodes, lineage) = (lost.iter().copied().collect(), survey.generation());
        let mut steps = Vec::from_iter(lineage.clone().map(RecoveryStep::PrepareGeneration));
        steps.push(RecoveryStep::Fence(LostNodes { nodes, lineage }));
        for step in steps {
            let send = |node: &u32| self.send_step(survey, *node, step.clone(), STEP_TIMEOUT);
            try_join_all(survey.nodes.keys().map(send)).await?;
        }
        Ok(())
    }

    /// Deletes the replica data that a node has set aside.
    ///
    /// # Errors
    ///
    /// The node is unknown, or has not confirmed the deletion by the deadline.
    pub async fn discard_set_aside(&self, node: u32, deadline: Instant) -> Result<(), String> {
        let map = self.map().ok_or("this node has no cluster map yet")?;
        let known = map.node(NodeId(node)).ok_or("the node is not a member")?;
        let request = RecoveryRequest {
            node,
            step: Some(RecoveryStep::DiscardSetAside(())),
            lineage: None,
        };
        let client = &self.shared.placement;
        let limit = deadline.saturating_duration_since(Instant::now());
        let response = client
            .call_recovery(&known.peer_address, &request, limit)
            .await?;
        match response.error.is_empty() {
            true => Ok(()),
            false => Err(response.error),
        }
    }

    async fn force_data_groups(
        &self,
        plan: &RecoveryPlan<'_>,
        step: fn(ForcedReplica) -> RecoveryStep,
    ) -> Result<(), RecoveryError> {
        for survivor in plan.data_groups() {
            let (survey, node) = (plan.survey, survivor.member.node);
            let step = step(forced(plan.survey, survivor));
            self.send_step(survey, node, step, STEP_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Records the recovery in the catalog. This precedes the resumption of the data groups, whose leaders would
    /// otherwise continue a membership change of the old members.
    async fn update_catalog(
        &self,
        plan: &RecoveryPlan<'_>,
        lost: &BTreeSet<u32>,
    ) -> Result<(), RecoveryError> {
        let (survey, map) = (plan.survey, &plan.survey.map);
        let recovery = CatalogRecovery {
            lost_nodes: lost.iter().copied().collect(),
            survivors: plan.members(),
            next_replica: map.pending().next_replica.0,
            ..CatalogRecovery::default()
        };
        let Some(survivor) = plan.placement() else {
            return self.record(survey, recovery).await;
        };
        let nodes = || survey.nodes.iter();
        let newest = nodes().max_by_key(|(_, it)| it.accounts_version);
        let newest = newest.map_or(survivor.member.node, |(node, _)| *node);
        let accounts = self.send_step(survey, newest, RecoveryStep::Accounts(0), STEP_TIMEOUT);
        let accounts = accounts.await?.accounts;
        let storages = nodes().map(|(node, it)| NodeStorage {
            node: *node,
            storage_id: it.storage_id.clone(),
        });
        let catalog = CatalogRecovery {
            map: map.encode().into(),
            storages: storages.collect(),
            accounts,
            flipped_moves: plan.flipped_moves.clone(),
            ..recovery
        };
        let replicas = nodes().flat_map(|(_, it)| &it.replicas);
        let resolved = replicas.filter_map(|it| Some(it.data.as_ref()?.resolved));
        let seen = resolved
            .chain(nodes().map(|(_, it)| it.highest_revision))
            .max();
        let (seen, unix_ms) = (seen.unwrap_or(0), self.options().unix_ms);
        if let Some(pause) = pause_before_fork(seen, unix_ms()) {
            sleep(pause).await;
        }
        let resume = RecoveryStep::Resume(ForcedReplica {
            ceiling: revision_after_recovery(seen, unix_ms()),
            catalog: Some(catalog),
            ..forced(survey, survivor)
        });
        let resumed = self.send_step(survey, survivor.member.node, resume, STEP_TIMEOUT);
        resumed.await.map(drop)
    }

    /// Offers the catalog change to each placement replica in turn, until the leader has committed it.
    async fn record(
        &self,
        survey: &ClusterSurvey,
        recovery: CatalogRecovery,
    ) -> Result<(), RecoveryError> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        let replicas = survey.replicas(GroupId::PLACEMENT);
        let nodes: Vec<u32> = replicas.map(|it| it.member.node).collect();
        let mut done = Ok(());
        for node in nodes.iter().cycle() {
            let step = RecoveryStep::Record(recovery.clone());
            done = self
                .send_step(survey, *node, step, ATTEMPT_TIMEOUT)
                .await
                .map(drop);
            if done.is_ok() || Instant::now() >= deadline {
                break;
            }
            sleep(RETRY_DELAY).await;
        }
        done
    }
}

fn forced(survey: &ClusterSurvey, survivor: &ReplicaSurvey) -> ForcedReplica {
    let replicas = survey.replicas(GroupId(survivor.member.group));
    let stopped = survey.doubtful(survivor.member.group).map(|it| it.term);
    ForcedReplica {
        group: survivor.member.group,
        replica: survivor.member.replica,
        term_min: replicas.map(|it| it.term).chain(stopped).max().unwrap_or(0) + TERMS_SKIPPED,
        membership_index: survivor.membership_index,
        ..ForcedReplica::default()
    }
}
