//! How a group's leader applies changes of the routing rules.
//!
//! ```text
//!   the map shows pending rules       ──▶ scan for affected keys, report to the catalog
//!   all groups have scanned           ──▶ Close, scan again, report to the catalog
//!   the map shows newer active rules  ──▶ Rules: closed vnodes are served again
//! ```
//!
//! A scan ignores compacted history, so the other groups must reject its revisions too.

use bytes::Bytes;
use caucus_api::placement::RulesReport;
use caucus_api::shard::{Close, Compact};
use caucus_api::{CommandBody, Failure, RequestBody};
use caucus_planted as planted;
use caucus_ring::{ClusterMap, GroupId, Rules, RulesChange, VnodeSet, wire};
use caucus_state::rules::RelocationSearch;
use prost::Message;

use super::{Mover, no_placement};
use crate::failure::engine_failure;

impl Mover {
    /// Performs this group's part of a change of the routing rules.
    pub(super) async fn follow_rules(&self, map: &ClusterMap) -> Result<(), Failure> {
        let change = map.pending().rules.change.as_ref();
        let known = || {
            let scope = self.replica.published.view().scope.clone();
            let routing = scope.routing.as_ref();
            routing.map(|routing| routing.rules.clone())
        };
        let version = known().map(|rules| rules.version());
        if change.is_none() && version.unwrap_or(0) >= map.rules().version() {
            return Ok(());
        }
        let term = self.replica.confirm().await?;
        // Without rules, the group is not bootstrapped yet.
        let rules = known().ok_or(Failure::Moved { epoch: 0 })?;
        if rules.version() < map.rules().version() {
            let newer = wire::Rules::from(map.rules()).encode_to_vec();
            self.settle(term, CommandBody::Rules(newer.into())).await?;
        }
        match change {
            Some(change) => self.prepare_rules(map, change, term).await,
            None => Ok(()),
        }
    }

    /// Scans for keys that the new rules would relocate. The final scan runs while the affected vnodes are closed.
    async fn prepare_rules(
        &self,
        map: &ClusterMap,
        change: &RulesChange,
        term: u64,
    ) -> Result<(), Failure> {
        let group = self.replica.group.id();
        let share = map.owned_in(GroupId(group), change.vnodes.clone());
        // Wait for moves to finish; a later map triggers another check.
        if share.is_empty() || !map.pending().moves.is_empty() {
            return Ok(());
        }
        let version = change.rules.version();
        let is_skipped = change.is_closing && planted::is(planted::RULE_BEFORE_CLOSED);
        if change.is_closing && !is_skipped {
            let close = Close {
                version,
                vnodes: share.to_packed().into(),
            };
            self.settle(term, CommandBody::Close(close)).await?;
        }
        let found = match is_skipped {
            true => None,
            false => {
                self.misplaced(share.vnodes(), map.rules(), &change.rules)
                    .await?
            }
        };
        if found.is_none() {
            self.complete_compaction(map).await?;
        }
        // Watches of the new locations start at this revision, so it must not be compacted. It also covers the earlier
        // changes of the rules, which may have involved other groups.
        let highest = {
            let view = self.replica.published.view();
            let since = map.pending().rules.since.0;
            view.highest.max(view.compacted).max(since)
        };
        let report = RulesReport {
            version,
            group,
            highest,
            found: found.unwrap_or_default(),
            is_closed: change.is_closing,
        };
        match self.placement.report_rules(report).await {
            true => Ok(()),
            false => Err(no_placement()),
        }
    }

    /// Brings all groups up to this group's compacted revision. The new owners do not suffice: a watch that has missed
    /// several changes of the rules may still depend on an earlier owner.
    async fn complete_compaction(&self, map: &ClusterMap) -> Result<(), Failure> {
        let revision = self.replica.published.view().compacted;
        if revision == 0 {
            return Ok(());
        }
        let compact = |group: GroupId, deadline| async move {
            let body = RequestBody::Compact(Compact {
                revision,
                keeps_history: false,
                breaks_pins: false,
            });
            let reply = self.txns.call_group(group.0, body, deadline).await;
            reply.map(drop)
        };
        let groups = Vec::from_iter(map.shares().keys().copied());
        self.compactions
            .complete(map.epoch().0, revision, groups, compact)
            .await
    }

    /// Returns a key in `vnodes` that the `others` rules would relocate.
    async fn misplaced(
        &self,
        vnodes: &VnodeSet,
        rules: &Rules,
        others: &Rules,
    ) -> Result<Option<Bytes>, Failure> {
        let view = self.replica.published.view();
        let vnodes = view.occupied.intersection(vnodes);
        let (rules, others) = (rules.clone(), others.clone());
        let found = self.replica.blocking(move |_| {
            let snapshot = view.engine.snapshot();
            let search = RelocationSearch {
                reader: snapshot.as_ref(),
                storage: view.storage,
                compacted: view.compacted,
                vnodes: &vnodes,
                rules: &rules,
                others: &others,
            };
            search.first()
        });
        found.await?.map_err(engine_failure)
    }
}
