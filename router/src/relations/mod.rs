//! Compares the state that the catalog and the groups both hold, or that two groups hold about each other, and repairs
//! it after a group recovery (router/protocols/group-recovery.md).
//!
//! A check and a reconciliation are the same pass. The pass keeps no state, and each repair is safe in a serving cluster,
//! so passes may overlap, fail and repeat.

mod attachments;
mod catalog;
pub(crate) mod comparison;
mod report;

use std::time::Duration;

use caucus_api::holds::HistoryHolds;
use caucus_api::relations::{GroupRelations, RelationsQuery};
use caucus_api::{Failure, ReplyBody, RequestBody};
use caucus_metrics::BackgroundTask;
use caucus_planted as planted;
use caucus_ring::{ClusterMap, GroupId, VnodeRanges};
use futures::future::BoxFuture;
use prost::Message;
use tokio::time::{Instant, sleep};

pub use self::report::{Disagreement, SharedState};
use crate::router::unexpected_reply;
use crate::{Error, Outcome, Router};

/// The timeout of each request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The time for which a reconciliation retries without any progress.
const STALL_MAX: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The interval at which the placement leader looks for a recovery.
const WATCH_INTERVAL: Duration = Duration::from_secs(15);

fn deadline() -> Instant {
    Instant::now() + REQUEST_TIMEOUT
}

fn failed(group: GroupId, failure: &Failure) -> Error {
    Error::unavailable(format!("group {group}: {failure}"), Outcome::Read)
}

fn serving_groups(map: &ClusterMap) -> Vec<GroupId> {
    let serving = map.groups().iter().filter(|it| it.state.can_serve());
    serving.map(|it| it.id).collect()
}

/// One check or reconciliation.
struct RelationsPass {
    router: Router,
    repairs: bool,
    found: Vec<Disagreement>,
    /// The keys that the pass has examined. Moves preserve their relations.
    covered: VnodeRanges,
    /// The groups whose open records the pass has closed.
    closed: Vec<GroupId>,
}

impl Router {
    /// Returns the lasting disagreements of one data group, or of all, with the catalog and the other groups. The check
    /// changes nothing.
    ///
    /// # Errors
    ///
    /// A group does not respond within 15 s, and the check has found nothing before.
    pub async fn check_relations(&self, only: Option<GroupId>) -> Result<Vec<Disagreement>, Error> {
        let Some(map) = self.map() else {
            return Ok(Vec::new());
        };
        let mut pass = RelationsPass::new(self, false);
        let mut groups = serving_groups(&map);
        groups.retain(|group| only.is_none_or(|only| only == *group));
        let visited = pass.visit(&groups, &mut Vec::new()).await;
        if pass.found.is_empty() {
            visited?;
        }
        Ok(pass.found)
    }

    /// Returns the lowest revision of a recent transaction that a group has committed and another participant lacks.
    ///
    /// # Errors
    ///
    /// A group does not respond within 15 s.
    pub async fn check_commits(&self, group: GroupId) -> Result<Option<u64>, Error> {
        let groups = self.map().map(|map| serving_groups(&map));
        let Some(groups) = groups.filter(|groups| groups.contains(&group)) else {
            return Ok(None);
        };
        let pass = RelationsPass::new(self, false);
        let query = RelationsQuery {
            lists_commits: true,
            ..RelationsQuery::default()
        };
        // Each participant has a record before the first commit, so the later reads must find one.
        let own = pass.read_group(group, &query).await?;
        let mut partial: Vec<u64> = Vec::new();
        for shared in &own.data.partners {
            if groups.contains(&GroupId(shared.group)) {
                let other = pass.read_group(GroupId(shared.group), &query).await?;
                let after = comparison::commits_known_above(&other.data, group).max(own.compacted);
                partial.extend(comparison::missing_commits(&other.data, shared, after));
            }
        }
        Ok(partial.into_iter().min())
    }

    /// Repairs what [`Router::check_relations`] finds, as far as that is safe, and returns all findings.
    pub(crate) async fn reconcile(&self) -> Result<Vec<Disagreement>, Error> {
        if self.map().is_none() {
            return Ok(Vec::new());
        }
        let mut pass = RelationsPass::new(self, true);
        let (mut visited, mut progressed) = (Vec::new(), Instant::now());
        let done = loop {
            let before = pass.covered.clone();
            let done = Box::pin(pass.visit_remaining(&mut visited)).await;
            if pass.covered != before {
                progressed = Instant::now();
            }
            if done.is_ok() || progressed.elapsed() >= STALL_MAX {
                break done;
            }
            sleep(RETRY_DELAY).await;
        };
        for finding in &pass.found {
            tracing::warn!(?finding, "the reconciliation has found a disagreement");
        }
        done.map(|()| pass.found)
    }

    /// Reconciles after each recovery, in case its command was interrupted. The pause of compaction identifies the
    /// recovery. Runs until the future is dropped, and is active while this node leads the placement group.
    pub(crate) async fn complete_recoveries(&self, as_leader: impl Fn() -> Option<HistoryHolds>) {
        let (mut previous, mut done) = (None, None);
        loop {
            sleep(WATCH_INTERVAL).await;
            // The leases of a demoted primary can be repaired only after it has resumed.
            let is_following = self.shared.following.load().is_some();
            let pause = as_leader().and_then(|holds| holds.pause);
            let due = pause.map(|pause| (pause.serial, is_following));
            // The command has one interval to make the repairs itself, so that its report lists them.
            if due.is_some() && due == previous && due != done {
                match self.reconcile().await {
                    Ok(_) => done = due,
                    Err(error) => BackgroundTask::ConsistencyCheck.retries(error),
                }
            }
            previous = due;
        }
    }
}

impl RelationsPass {
    fn new(router: &Router, repairs: bool) -> RelationsPass {
        RelationsPass {
            router: router.clone(),
            repairs,
            found: Vec::new(),
            covered: VnodeRanges::new(),
            closed: Vec::new(),
        }
    }

    /// Visits each group that is new or has unexamined keys, and fails unless all keys are then covered.
    async fn visit_remaining(&mut self, visited: &mut Vec<GroupId>) -> Result<(), Error> {
        let map = self.read_catalog().await?.map;
        let groups = serving_groups(&map);
        self.visit(&groups, visited).await?;
        visited.retain(|group| map.owned_by(*group).is_subset(&self.covered));
        match groups.iter().all(|group| visited.contains(group)) {
            true => Ok(()),
            false => Err(Error::unavailable(
                "some keys are frozen for a move or a routing rule",
                Outcome::Read,
            )),
        }
    }

    /// Compares all groups with the catalog before any key with its lease, because any group can be the lease's home.
    fn visit<'a>(
        &'a mut self,
        groups: &'a [GroupId],
        visited: &'a mut Vec<GroupId>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let mut remaining = groups.to_vec();
            remaining.retain(|group| !visited.contains(group));
            for &group in &remaining {
                let compared = self.compare_with_catalog(group).await;
                if !self.is_gone(group) {
                    compared?;
                }
            }
            for group in remaining {
                let examined = self.examine_keys(group).await;
                if !self.is_gone(group) {
                    examined?;
                }
                visited.push(group);
            }
            Ok(())
        })
    }

    /// Whether a group was removed. It then has no state left, and its errors do not matter.
    fn is_gone(&self, group: GroupId) -> bool {
        self.router.map().is_some_and(|map| map.is_gone(group))
    }

    async fn examine_keys(&mut self, group: GroupId) -> Result<(), Error> {
        let catalog = self.read_catalog().await?;
        // A follower's promotion matches its leases with its keys. The offline recovery may find the missing leases, and
        // a stuck transaction would block the read.
        let skips_leases = catalog.following.is_active
            || self.found.iter().any(|it| !it.state.is_repairable())
            || (self.repairs && planted::is(planted::LEASES_NOT_RECONCILED));
        let examined = match skips_leases {
            true => catalog.map.owned_by(group),
            false => self.compare_with_leases(group).await?,
        };
        self.covered.union_with(&examined);
        Ok(())
    }

    async fn read_group(
        &self,
        group: GroupId,
        query: &RelationsQuery,
    ) -> Result<GroupRelations, Error> {
        let body = RequestBody::Relations(query.encode_to_vec().into());
        let reply = self.router.call_group(group.0, &body, deadline()).await;
        let reply = reply.map_err(|failure| failed(group, &failure))?;
        let Some(ReplyBody::Relations(encoded)) = reply.body else {
            return Err(unexpected_reply(Outcome::Read));
        };
        GroupRelations::decode(encoded).map_err(|_| unexpected_reply(Outcome::Read))
    }

    /// Returns the report's entry for a state of a group, and adds it if necessary.
    fn entry(&mut self, group: GroupId, state: SharedState) -> &mut Disagreement {
        let is_same = |it: &Disagreement| it.group == group.0 && it.state == state;
        let known = self.found.iter().position(is_same);
        let index = known.unwrap_or(self.found.len());
        if known.is_none() {
            self.found
                .push(Disagreement::new(group, state, self.repairs));
        }
        &mut self.found[index]
    }
}
