//! Sends the steps of a recovery to the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use caucus_api::recovery::{
    CatalogRecovery, ForcedReplica, LostNodes, NodeStorage, RecoveryRequest, RecoveryResponse,
    RecoveryStep, ReplicaSurvey,
};
use caucus_ring::{ClusterMap, GroupId, NodeId};
use futures::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep};

use super::plan::{RecoveryPlan, plan};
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
/// The number of terms that a recovered group skips, so that its leader supersedes every lost one.
const TERMS_SKIPPED: u64 = 1_000_000;
/// The number of revisions that a recovered placement group skips: twelve days at a million per second.
const REVISIONS_SKIPPED: u64 = 1 << 40;

/// Corrects the remedy of a refusal that only the sealed logs have revealed.
fn after_fence(error: RecoveryError) -> RecoveryError {
    match error {
        RecoveryError::Refused(why) => RecoveryError::Refused(format!(
            "{why}; the lost nodes are already fenced and cannot be started, but `caucus recover` can still read their data \
             directories"
        )),
        error => error,
    }
}

impl Router {
    /// Sends a step, and repeats it after transport errors until `limit` has passed.
    async fn send_step(
        &self,
        map: &ClusterMap,
        node: u32,
        step: RecoveryStep,
        limit: Duration,
    ) -> Result<RecoveryResponse, RecoveryError> {
        let failed = |why: &str| RecoveryError::Interrupted(format!("node {node}: {why}"));
        let known = map
            .node(NodeId(node))
            .ok_or_else(|| failed("not in the map"))?;
        let request = RecoveryRequest {
            node,
            step: Some(step),
        };
        let (deadline, client) = (Instant::now() + limit, &self.shared.placement);
        loop {
            let called =
                client.call_recovery(&known.peer_address, &request, limit.min(ATTEMPT_TIMEOUT));
            match called.await {
                Ok(response) if response.error.is_empty() => return Ok(response),
                Ok(response) => return Err(failed(&response.error)),
                Err(why) if Instant::now() >= deadline => return Err(failed(&why)),
                // The error of the last attempt is returned.
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Inspects all nodes except `skipped`, including those that only another node's map lists.
    pub(super) async fn survey(
        &self,
        skipped: &BTreeSet<u32>,
        limit: Duration,
    ) -> Result<ClusterSurvey, RecoveryError> {
        let no_map = || RecoveryError::Unsettled("this node has no cluster map yet".to_owned());
        let mut survey = ClusterSurvey {
            map: self.map().ok_or_else(no_map)?,
            nodes: BTreeMap::new(),
        };
        let mut asked = skipped.clone();
        loop {
            let map = survey.map.clone();
            let nodes = map.nodes().iter().map(|node| node.id.0);
            let nodes: Vec<u32> = nodes.filter(|node| asked.insert(*node)).collect();
            if nodes.is_empty() {
                return Ok(survey);
            }
            let inspect = |node: &u32| {
                self.send_step(&map, *node, RecoveryStep::Inspect(map.epoch().0), limit)
            };
            let responses = join_all(nodes.iter().map(inspect)).await;
            for (node, response) in nodes.into_iter().zip(responses) {
                let Some(mut found) = response.ok().and_then(|response| response.survey) else {
                    continue;
                };
                let newer = ClusterMap::decode(&std::mem::take(&mut found.map)).ok();
                if let Some(newer) = newer.filter(|newer| newer.epoch() > survey.map.epoch()) {
                    survey.map = Arc::new(newer);
                }
                survey.nodes.insert(node, found);
            }
        }
    }

    /// Inspects all nodes, to find out which of them are lost.
    pub(super) async fn first_survey(&self) -> Result<ClusterSurvey, RecoveryError> {
        // The second survey sees the survivors after the wait for the lost nodes, and not before it.
        let lost = self
            .survey(&BTreeSet::new(), LOST_AFTER)
            .await?
            .lost_nodes();
        self.survey(&lost, LOST_AFTER).await
    }

    /// Inspects the nodes that are not lost, all of which must respond.
    async fn survey_survivors(&self, lost: &BTreeSet<u32>) -> Result<ClusterSurvey, RecoveryError> {
        let survey = self.survey(lost, ATTEMPT_TIMEOUT).await?;
        match survey.lost_nodes().difference(lost).next() {
            Some(node) => Err(RecoveryError::Interrupted(format!(
                "node {node} does not respond"
            ))),
            None => Ok(survey),
        }
    }

    pub(super) async fn execute_recovery(
        &self,
        named: &BTreeSet<u32>,
        lost: &BTreeSet<u32>,
    ) -> Result<RecoveryReport, RecoveryError> {
        let survey = self.first_survey().await?;
        let preview = plan(&survey, named)?.report(&survey);
        if preview.lost_nodes != *lost {
            return Err(RecoveryError::OtherNodes(preview.lost_nodes));
        }
        tracing::warn!(plan = ?preview, "recovering groups that have lost their quorum");
        let named = preview.groups.iter().map(|it| it.group).collect();
        let nodes = lost.iter().copied().collect();
        let fence = RecoveryStep::Fence(LostNodes { nodes });
        let send = |node: &u32| self.send_step(&survey.map, *node, fence.clone(), STEP_TIMEOUT);
        try_join_all(survey.nodes.keys().map(send)).await?;
        // Only the fence has made the survivors' logs final.
        let survey = self.survey_survivors(lost).await?;
        let fenced = plan(&survey, &named).map_err(after_fence)?;
        self.force_data_groups(&fenced, RecoveryStep::Seal).await?;
        let survey = self.survey_survivors(lost).await?;
        let sealed = plan(&survey, &named).map_err(after_fence)?;
        self.update_catalog(&sealed, lost).await?;
        // Transactions that waited for the oracle have ended by now, and the recovered data groups are still unchanged.
        let waited = self.granted(Instant::now() + STEP_TIMEOUT).await;
        waited.map_err(|error| RecoveryError::Interrupted(error.to_string()))?;
        let mut report = sealed.report(&self.survey_survivors(lost).await?);
        report.lost_nodes.clone_from(lost);
        tracing::warn!(?report, "groups continue from their surviving replicas");
        self.force_data_groups(&sealed, RecoveryStep::Resume)
            .await?;
        self.shared.metrics.recovered(report.groups.len());
        Ok(report)
    }

    async fn force_data_groups(
        &self,
        plan: &RecoveryPlan<'_>,
        step: fn(ForcedReplica) -> RecoveryStep,
    ) -> Result<(), RecoveryError> {
        for survivor in plan.data_groups() {
            let (map, node) = (&plan.survey.map, survivor.member.node);
            let step = step(forced(plan.survey, survivor));
            self.send_step(map, node, step, STEP_TIMEOUT).await?;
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
        let accounts = self.send_step(map, newest, RecoveryStep::Accounts(0), STEP_TIMEOUT);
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
        let resume = RecoveryStep::Resume(ForcedReplica {
            ceiling: seen.unwrap_or(0).saturating_add(REVISIONS_SKIPPED),
            catalog: Some(catalog),
            ..forced(survey, survivor)
        });
        let resumed = self.send_step(map, survivor.member.node, resume, STEP_TIMEOUT);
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
                .send_step(&survey.map, *node, step, ATTEMPT_TIMEOUT)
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
    ForcedReplica {
        group: survivor.member.group,
        replica: survivor.member.replica,
        term_min: replicas.map(|it| it.term).max().unwrap_or(0) + TERMS_SKIPPED,
        membership_index: survivor.membership_index,
        ..ForcedReplica::default()
    }
}
