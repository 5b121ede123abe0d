//! Stores and finds quotas.

use crate::{AccountRefusal, Accounts, Quota};

/// The maximum number of prefixes with a quota.
pub const QUOTAS_MAX: usize = 10_000;
/// The maximum length of a short list of quotas. A delta omits a longer list unless it has changed.
pub const SHORT_QUOTA_LIST_MAX: usize = 100;
/// The maximum size of all prefixes of more than [`SHORT_QUOTA_LIST_MAX`] quotas, which share one storage record.
const PREFIXES_BYTES_MAX: usize = 1 << 20;

impl Accounts {
    /// Returns the quota on exactly this prefix.
    pub fn quota(&self, prefix: &[u8]) -> Option<&Quota> {
        let next = self.quotas().get(self.quotas_before(prefix));
        next.filter(|quota| quota.prefix[..] == *prefix)
    }

    /// Returns the quotas that apply to a key, longest prefix first.
    pub fn quotas_of<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = &'a Quota> {
        covering(self.quotas(), key, |quota| &quota.prefix[..])
    }

    /// Returns the quotas whose prefix lies in a range. An empty end is unbounded.
    pub fn quotas_between(&self, start: &[u8], end: &[u8]) -> &[Quota] {
        let rest = &self.quotas()[self.quotas_before(start)..];
        &rest[..rest.partition_point(|quota| end.is_empty() || quota.prefix[..] < *end)]
    }

    fn quotas_before(&self, key: &[u8]) -> usize {
        self.quotas()
            .partition_point(|quota| quota.prefix[..] < *key)
    }

    pub(crate) fn set_quota(&mut self, quota: Quota, version: u64) -> Result<bool, AccountRefusal> {
        let quotas = &mut self.head.quotas;
        let known = quotas.binary_search_by(|known| known.prefix.cmp(&quota.prefix));
        match (known, quota.keys == 0 && quota.bytes == 0) {
            (Ok(place), false) if quotas[place] == quota => return Ok(false),
            (Ok(place), false) => quotas[place] = quota,
            (Ok(place), true) => _ = quotas.remove(place),
            (Err(_), true) => return Ok(false),
            (Err(place), false) => {
                let bytes: usize = quotas.iter().map(|it| it.prefix.len()).sum();
                let is_large = bytes + quota.prefix.len() > PREFIXES_BYTES_MAX;
                if quotas.len() >= QUOTAS_MAX || (quotas.len() >= SHORT_QUOTA_LIST_MAX && is_large)
                {
                    return Err(AccountRefusal::TooMany);
                }
                quotas.insert(place, quota);
            }
        }
        self.head.quotas_version = (quotas.len() > SHORT_QUOTA_LIST_MAX).then_some(version);
        Ok(true)
    }
}

/// Every prefix of a key is also a prefix of the key's predecessor in `sorted`. Each binary search therefore finds a match
/// or shortens the key.
fn covering<'a>(
    mut sorted: &'a [Quota],
    mut key: &'a [u8],
    prefix_of: impl Fn(&Quota) -> &[u8],
) -> impl Iterator<Item = &'a Quota> {
    std::iter::from_fn(move || {
        loop {
            let end = sorted.partition_point(|quota| prefix_of(quota) <= key);
            let (last, earlier) = sorted[..end].split_last()?;
            let common = last
                .prefix
                .iter()
                .zip(key)
                .take_while(|(a, b)| a == b)
                .count();
            (sorted, key) = (earlier, &key[..common]);
            if common == last.prefix.len() {
                return Some(last);
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use prost::Message as _;

    use super::*;
    use crate::Change;

    fn quota(prefix: &str) -> Quota {
        Quota {
            prefix: prefix.to_owned().into(),
            keys: 1,
            bytes: 0,
        }
    }

    fn full() -> Accounts {
        let mut accounts = Accounts::default();
        let tenants = (3..QUOTAS_MAX).map(|number| quota(&format!("/t/{number:04}/")));
        accounts.head.quotas = tenants.collect();
        for prefix in ["", "/t/", "/t/5"] {
            accounts.apply(Change::SetQuota(quota(prefix))).unwrap();
        }
        accounts
    }

    #[test]
    fn a_lookup_among_ten_thousand_quotas_takes_a_few_binary_searches() {
        let accounts = full();
        for key in ["", "/a", "/t/", "/t/5555/k", "/t/5555", "/t/9999/", "/u"].map(str::as_bytes) {
            let compared = Cell::new(0);
            let found = covering(accounts.quotas(), key, |quota| {
                compared.set(compared.get() + 1);
                &quota.prefix[..]
            });
            let all = accounts.quotas().iter().rev();
            assert!(found.eq(all.filter(|quota| key.starts_with(&quota.prefix))));
            assert!(compared.get() <= 100, "{compared:?}");
        }
        assert_eq!(accounts.quotas_between(b"/t/6", b"/t/7").len(), 1000);
    }

    #[test]
    fn many_quotas_are_bounded_and_sent_only_after_a_change() {
        let (mut accounts, mut copy) = (full(), Accounts::default());
        let refused = Err(AccountRefusal::TooMany);
        assert_eq!(accounts.apply(Change::SetQuota(quota("/u"))), refused);
        copy.take(accounts.delta(0));
        let removal = Change::SetQuota(Quota::default());
        for (change, bytes_max) in [(Change::AddRole("r".to_owned()), 100), (removal, 200_000)] {
            accounts.apply(change).unwrap();
            let delta = accounts.delta(copy.version());
            assert!(delta.encoded_len() < bytes_max);
            copy.take(delta);
            assert_eq!(copy, accounts);
        }
        let long = quota(&"x".repeat(PREFIXES_BYTES_MAX));
        assert_eq!(accounts.apply(Change::SetQuota(long)), refused);
    }
}
