//! The limit on the bytes that denials and ZooKeeper sessions add to the audit log.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;

/// The size of a budget.
#[derive(Debug, Clone, Copy)]
pub(super) struct AuditLimits {
    window: Duration,
    /// The bytes per window of one user or address.
    source_bytes_max: usize,
    /// The bytes per window of all users, and separately of all anonymous clients. This also bounds the number of sources.
    total_bytes_max: usize,
}

pub(super) const DENIAL_LIMITS: AuditLimits = AuditLimits {
    window: Duration::from_secs(60),
    source_bytes_max: 128 << 10,
    total_bytes_max: 1 << 20,
};

/// Actions have the total rate of denials. Their window is longer, because a deployment replaces all sessions at once.
pub(super) const ACTION_LIMITS: AuditLimits = AuditLimits {
    window: Duration::from_secs(600),
    source_bytes_max: 4 << 20,
    total_bytes_max: 10 << 20,
};

/// The client whose budget a denial uses.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DenialSource {
    User(String),
    Anonymous(Option<IpAddr>),
}

/// The bytes of the denials in the current window.
#[derive(Debug)]
pub(super) struct DenialBudget {
    limits: AuditLimits,
    started: Option<Instant>,
    by_source: BTreeMap<DenialSource, usize>,
    of_users: usize,
    of_anonymous: usize,
}

impl DenialBudget {
    pub(super) fn new(limits: AuditLimits) -> DenialBudget {
        DenialBudget {
            limits,
            started: None,
            by_source: BTreeMap::new(),
            of_users: 0,
            of_anonymous: 0,
        }
    }

    /// Returns whether a line fits the budget, and charges it if so.
    pub(super) fn admit(&mut self, source: DenialSource, bytes: usize, now: Instant) -> bool {
        let limits = self.limits;
        if self
            .started
            .is_none_or(|started| now >= started + limits.window)
        {
            *self = DenialBudget {
                started: Some(now),
                ..DenialBudget::new(limits)
            };
        }
        let total = match source {
            DenialSource::User(_) => &mut self.of_users,
            DenialSource::Anonymous(_) => &mut self.of_anonymous,
        };
        let own = self.by_source.get(&source).copied().unwrap_or(0) + bytes;
        let fits = own <= limits.source_bytes_max && *total + bytes <= limits.total_bytes_max;
        if fits {
            *total += bytes;
            self.by_source.insert(source, own);
        }
        fits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_denials_is_bounded_and_hides_no_user() {
        let (mut budget, now) = (DenialBudget::new(DENIAL_LIMITS), Instant::now());
        let host = |last: u8| DenialSource::Anonymous(Some([127, 0, 0, last].into()));
        let of_one = (0..200).filter(|_| budget.admit(host(0), 1 << 10, now));
        assert_eq!(of_one.count(), 128);
        let of_many = (1..200).filter(|last| budget.admit(host(*last), 64 << 10, now));
        assert_eq!(of_many.count(), 14);
        assert_eq!(budget.by_source.len(), 15);
        assert!(budget.admit(DenialSource::User("ann".to_owned()), 100, now));
        assert!(budget.admit(host(0), 100, now + DENIAL_LIMITS.window));
    }
}
