//! The idempotency records of one format, in the order of their expiry.

use caucus_engine::{Direction, Error, Reader, Space, keys};
use caucus_raft::Txn;

use super::RequestChunk;
use crate::record::{IdempotencyQueue, IdempotentRecord, corrupt};

impl IdempotencyQueue {
    pub(super) fn add(&mut self, time: u64, record: &IdempotentRecord) {
        if self.count == 0 || time < self.oldest {
            self.oldest = time;
        }
        self.count += 1;
        self.copies += u64::from(record.is_copy);
    }

    pub(super) fn remove(&mut self, record: &IdempotentRecord) {
        self.count -= 1;
        self.copies -= u64::from(record.is_copy);
    }

    /// Returns the chunks before a time until they have `limit` records. The caller must remove them. The scan starts at
    /// the oldest record, so it does not visit the tombstones of earlier calls.
    pub(super) fn take_before(
        &mut self,
        txn: &Txn,
        before: u64,
        limit: usize,
    ) -> Result<Vec<RequestChunk>, Error> {
        let mut expired = Vec::new();
        if self.count == 0 || self.oldest >= before {
            return Ok(expired);
        }
        let start = keys::idempotent(txn.storage(), self.oldest, 0, 0);
        let end = keys::kind_range(txn.storage(), keys::state_kind::IDEMPOTENT).end;
        let mut scan = txn.scan(Space::State, &start, &end, Direction::Forward)?;
        let mut taken = 0;
        while taken < self.count as usize {
            let (key, value) = scan
                .next()?
                .ok_or_else(|| corrupt("the count of the idempotency records"))?;
            let chunk = RequestChunk::decode(txn.storage(), &key, value)?;
            self.oldest = chunk.place.time;
            if self.oldest >= before || taken >= limit {
                break;
            }
            taken += chunk.records.len();
            expired.push(chunk);
        }
        Ok(expired)
    }
}
