//! The idempotency records of one format, in the order of their expiry.

use caucus_engine::{Direction, Error, Reader, Space, keys};
use caucus_raft::Txn;

use super::StoredRequest;
use crate::record::{IdempotencyQueue, corrupt};

impl IdempotencyQueue {
    pub(super) fn add(&mut self, stored: &StoredRequest) {
        if self.count == 0 || stored.time < self.oldest {
            self.oldest = stored.time;
        }
        self.count += 1;
        self.copies += u64::from(stored.record.is_copy);
    }

    pub(super) fn remove(&mut self, stored: &StoredRequest) {
        self.count -= 1;
        self.copies -= u64::from(stored.record.is_copy);
    }

    /// Returns at most `limit` of the records before a time, which the caller must remove. The scan starts at the oldest
    /// record, so it does not visit the tombstones of earlier calls.
    pub(super) fn take_before(
        &mut self,
        txn: &Txn,
        before: u64,
        limit: usize,
    ) -> Result<Vec<StoredRequest>, Error> {
        let mut expired = Vec::new();
        if self.count == 0 || self.oldest >= before {
            return Ok(expired);
        }
        let start = keys::idempotent(txn.storage(), self.oldest, 0, 0);
        let end = keys::kind_range(txn.storage(), keys::state_kind::IDEMPOTENT).end;
        let mut scan = txn.scan(Space::State, &start, &end, Direction::Forward)?;
        for _ in 0..self.count {
            let (key, value) = scan
                .next()?
                .ok_or_else(|| corrupt("the count of the idempotency records"))?;
            let stored = StoredRequest::decode(txn.storage(), &key, value)?;
            self.oldest = stored.time;
            if stored.time >= before || expired.len() == limit {
                break;
            }
            expired.push(stored);
        }
        Ok(expired)
    }
}
