//! Describes the applied state of a data replica for a group recovery.

use caucus_api::recovery::{DataSurvey, FollowerPosition};
use caucus_ring::wire;
use caucus_state::{COPY_LOCK, PublishedState, ReplicaView};

use super::shard::Shard;

impl Shard {
    /// Returns the state of the local replica of a group, or `None` before the group's first command.
    pub fn survey(&self, group: u32) -> Option<DataSurvey> {
        let published = self.replicas().get(&group)?.replica.published.clone();
        let view = published.view();
        describe(&published, &view)
    }
}

pub(super) fn describe(published: &PublishedState, view: &ReplicaView) -> Option<DataSurvey> {
    let (scope, moves) = (&view.scope, &view.moves);
    let mut owned = scope.owned.clone();
    owned.union_with(&moves.closed);
    let frozen = moves.frozen.iter();
    // A commit enters the recent commits before it leaves the prepared transactions.
    let attempts = published.prepared().all();
    let (commits_known_above, partners) = published.prepared().recent().survey();
    Some(DataSurvey {
        resolved: view.resolved,
        rules_version: scope.routing.as_ref()?.rules.version(),
        owned: owned.to_packed().into(),
        frozen: frozen.map(|(n, set)| (*n, set.to_packed())).collect(),
        taken: view.taken,
        attempts: attempts.iter().map(|attempt| attempt.attempt).collect(),
        partners,
        commits_known_above,
        rules: Some(wire::Rules::from(&*scope.routing.as_ref()?.rules)),
        closed: moves.closed.to_packed().into(),
        following: Some(FollowerPosition {
            is_active: view.is_following,
            driver: view.last_ingest.0,
            serial: view.last_ingest.1,
        }),
        is_copying: view.locks.holds(COPY_LOCK),
    })
}
