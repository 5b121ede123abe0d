//! The limit on the bytes that denials add to the audit log.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;

const WINDOW: Duration = Duration::from_secs(60);
/// The bytes per window of one user or address.
const SOURCE_BYTES_MAX: usize = 128 << 10;
/// The bytes per window of all users, and separately of all anonymous clients. This also bounds the number of sources.
const TOTAL_BYTES_MAX: usize = 1 << 20;

/// The client whose budget a denial uses.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DenialSource {
    User(String),
    Anonymous(Option<IpAddr>),
}

/// The bytes of the denials in the current window.
#[derive(Debug, Default)]
pub(super) struct DenialBudget {
    started: Option<Instant>,
    by_source: BTreeMap<DenialSource, usize>,
    of_users: usize,
    of_anonymous: usize,
}

impl DenialBudget {
    /// Returns whether a line fits the budget, and charges it if so.
    pub(super) fn admit(&mut self, source: DenialSource, bytes: usize, now: Instant) -> bool {
        if self.started.is_none_or(|started| now >= started + WINDOW) {
            *self = DenialBudget {
                started: Some(now),
                ..DenialBudget::default()
            };
        }
        let total = match source {
            DenialSource::User(_) => &mut self.of_users,
            DenialSource::Anonymous(_) => &mut self.of_anonymous,
        };
        let own = self.by_source.get(&source).copied().unwrap_or(0) + bytes;
        let fits = own <= SOURCE_BYTES_MAX && *total + bytes <= TOTAL_BYTES_MAX;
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
        let (mut budget, now) = (DenialBudget::default(), Instant::now());
        let host = |last: u8| DenialSource::Anonymous(Some([127, 0, 0, last].into()));
        let of_one = (0..200).filter(|_| budget.admit(host(0), 1 << 10, now));
        assert_eq!(of_one.count(), 128);
        let of_many = (1..200).filter(|last| budget.admit(host(*last), 64 << 10, now));
        assert_eq!(of_many.count(), 14);
        assert_eq!(budget.by_source.len(), 15);
        assert!(budget.admit(DenialSource::User("ann".to_owned()), 100, now));
        assert!(budget.admit(host(0), 100, now + WINDOW));
    }
}
