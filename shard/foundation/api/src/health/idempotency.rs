//! The effects of an explicit `idempotency.keys_max`.

use std::collections::BTreeSet;

use super::{HealthProblem, HealthWarning, Kind, Status, View, listed};
use crate::placement::IdempotencyLimit;

impl IdempotencyLimit {
    /// The remedy for a limit that is too low.
    pub const ADVICE: &str = "remove `idempotency.keys_max` from the configuration, and restart the nodes one at a time; \
                              only disk space then limits the records";
    /// A group is nearly full from this share of the limit.
    pub const NEARLY_FULL_PERCENT: u64 = 80;

    /// Names the write rate that the limit allows.
    pub fn describe(&self) -> String {
        let (keys_max, window_seconds) = (self.keys_max, self.window_seconds);
        let rate = keys_max as f64 / window_seconds.max(1) as f64;
        let decimals = if rate < 10.0 { 2 } else { 0 };
        format!(
            "idempotency.keys_max: {keys_max} keys in {window_seconds} s limit each group to {rate:.decimals$} writes per \
             second with an idempotency key, which Caucus's clients send by default"
        )
    }
}

impl View<'_> {
    fn idempotency_limits(&self) -> impl Iterator<Item = &IdempotencyLimit> {
        let reports = self
            .map
            .nodes()
            .iter()
            .filter_map(|node| self.about(node.id));
        reports.filter_map(|about| about.idempotency_limit.as_ref())
    }

    /// Names the lowest limit of any node.
    pub(super) fn idempotency_rate(&self) -> Option<HealthWarning> {
        let lowest = self.idempotency_limits().min_by_key(|it| it.keys_max)?;
        Some(HealthWarning {
            kind: "idempotency_rate",
            problem: lowest.describe(),
            advice: IdempotencyLimit::ADVICE.to_owned(),
        })
    }

    pub(super) fn nearly_full_idempotency_tables(&self) -> Option<HealthProblem> {
        let groups = self
            .idempotency_limits()
            .flat_map(|it| &it.nearly_full_groups);
        let groups = BTreeSet::from_iter(groups.copied());
        (!groups.is_empty()).then(|| HealthProblem {
            status: Status::Degraded,
            kind: Kind::IdempotencyLimit,
            problem: format!(
                "the idempotency records of {} have reached {} % of `idempotency.keys_max`; at the limit, writes with a \
                 new idempotency key fail",
                listed("group", groups),
                IdempotencyLimit::NEARLY_FULL_PERCENT
            ),
            advice: IdempotencyLimit::ADVICE.to_owned(),
        })
    }
}
