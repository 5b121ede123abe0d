//! Turns samples of the users' counters into rates, and into a bounded number of metric series.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::load::{UserLoad, UserSelection};
use super::{NamedCounters, REPORTED_USERS_MAX};

/// The time constant of the ranking for the metrics, in seconds.
const DECAY_S: f64 = 300.0;

/// A user's counters on one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UserCounters {
    /// The total of requests, including those that a limit refused.
    pub requests: u64,
    /// The total of bytes written and returned.
    pub bytes: u64,
    /// The total of bytes scanned.
    pub scanned_bytes: u64,
    /// The total of waits at a limit.
    pub waits: u64,
    /// The total of refusals at a limit.
    pub refusals: u64,
    /// The total of granted leases, of the kinds that the lease limit counts.
    pub lease_grants: u64,
    /// The number of established connections.
    pub connections: u64,
    /// The number of open watches.
    pub watches: u64,
    /// The number of leases that count against the lease limit, or 0 without that limit.
    pub leases: u64,
}

impl UserCounters {
    /// Combines the totals with those of `other`, and keeps the current numbers of `self`.
    fn combine_totals(self, other: UserCounters, combine: fn(u64, u64) -> u64) -> UserCounters {
        UserCounters {
            requests: combine(self.requests, other.requests),
            bytes: combine(self.bytes, other.bytes),
            scanned_bytes: combine(self.scanned_bytes, other.scanned_bytes),
            waits: combine(self.waits, other.waits),
            refusals: combine(self.refusals, other.refusals),
            lease_grants: combine(self.lease_grants, other.lease_grants),
            ..self
        }
    }

    fn load(self, user: &str, seconds: f64) -> UserLoad {
        UserLoad {
            user: user.to_owned(),
            requests_per_s: self.requests as f64 / seconds,
            bytes_per_s: self.bytes as f64 / seconds,
            scanned_bytes_per_s: self.scanned_bytes as f64 / seconds,
            waits_per_s: self.waits as f64 / seconds,
            refusals_per_s: self.refusals as f64 / seconds,
            connections: self.connections,
            watches: self.watches,
        }
    }
}

#[derive(Default)]
struct SampledUser {
    last: UserCounters,
    increase: UserCounters,
    recent_cost: f64,
    /// The increases of the periods in which the metrics named this user.
    exported: UserCounters,
}

/// The last sample of one node. It holds only the users of that sample.
#[derive(Default)]
pub(crate) struct UserSampler {
    uptime: Duration,
    users: BTreeMap<Arc<str>, SampledUser>,
    /// The active users, busiest first.
    loads: Vec<UserLoad>,
    named: NamedCounters,
    unnamed: UserCounters,
}

impl UserSampler {
    /// Adds a sample, unless its interval is too short for a rate. The metrics then name up to `named_max` users.
    pub(crate) fn push(&mut self, uptime: Duration, sample: NamedCounters, named_max: usize) {
        let seconds = uptime.saturating_sub(self.uptime).as_secs_f64();
        if seconds < 1.0 {
            return;
        }
        self.uptime = uptime;
        let decay = (-seconds / DECAY_S).exp();
        let mut previous = std::mem::take(&mut self.users);
        self.loads.clear();
        for (name, counters) in sample {
            let mut user = previous.remove(&name).unwrap_or_default();
            // The counters of a recreated user can restart.
            user.increase = counters.combine_totals(user.last, u64::saturating_sub);
            user.last = counters;
            user.recent_cost *= decay;
            if user.increase != UserCounters::default() {
                let load = user.increase.load(&name, seconds);
                user.recent_cost += load.cost_per_s() * seconds;
                self.loads.push(load);
            }
            self.users.insert(name, user);
        }
        self.loads
            .sort_by(|one, other| other.cost_per_s().total_cmp(&one.cost_per_s()));
        self.export(named_max.min(REPORTED_USERS_MAX));
    }

    fn export(&mut self, named_max: usize) {
        let mut ranked = Vec::from_iter(&mut self.users);
        ranked.sort_by(|one, other| other.1.recent_cost.total_cmp(&one.1.recent_cost));
        self.named.clear();
        (self.unnamed.connections, self.unnamed.watches) = (0, 0);
        for (name, user) in ranked {
            let increase = user.increase;
            if self.named.len() < named_max && !name.is_empty() {
                user.exported = increase.combine_totals(user.exported, u64::saturating_add);
                self.named.push((name.clone(), user.exported));
            } else {
                self.unnamed = self.unnamed.combine_totals(increase, u64::saturating_add);
                self.unnamed.connections += increase.connections;
                self.unnamed.watches += increase.watches;
            }
        }
    }

    pub(crate) fn loads(&self, selection: &UserSelection) -> Vec<UserLoad> {
        let only = selection.only.as_deref();
        let is_selected = |load: &&UserLoad| only.is_none_or(|user| user == load.user);
        let selected = self.loads.iter().filter(is_selected);
        selected.take(REPORTED_USERS_MAX).cloned().collect()
    }

    pub(crate) fn series(&self) -> NamedCounters {
        let mut series = self.named.clone();
        series.push((Arc::from(""), self.unnamed));
        series
    }
}
