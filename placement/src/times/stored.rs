//! The engine records of the time table, one per mark. The layout must never change.
//!
//! ```text
//! key     META_TIMES | revision u64
//! value   tier u8 | since_s u64 | until_s u64          integers are big endian
//! ```

use bytes::Bytes;
use caucus_api::placement::TimeMark;
use caucus_engine::{Error, keys};
use caucus_raft::{StateView, Txn};

use super::table::{MarkWrite, TimeTable};
use crate::catalog::ReplayRules;

/// Reads the table from the records under the [`keys::meta`] number `meta`. Returns `None` if a record is malformed.
pub(crate) fn load(state: &StateView, meta: u8) -> Result<Option<TimeTable>, Error> {
    let prefix = keys::meta(state.storage(), meta);
    let mut records = state.scan(&(prefix.clone()..keys::prefix_end(&prefix)))?;
    let mut table = TimeTable::default();
    while let Some((key, value)) = records.next()? {
        let loaded =
            decode(&key[prefix.len()..], &value).and_then(|(mark, tier)| table.load(mark, tier));
        if loaded.is_none() {
            return Ok(None);
        }
    }
    Ok(Some(table))
}

/// Appends the marks of a log entry to the table and to its records.
pub(crate) fn store(
    txn: &mut Txn,
    meta: u8,
    table: &mut TimeTable,
    marks: Vec<TimeMark>,
    rules: ReplayRules,
) {
    let prefix = keys::meta(txn.storage(), meta);
    let key = |revision: u64| Bytes::from([&prefix[..], &revision.to_be_bytes()].concat());
    let append = |mark| {
        if rules.delays_clock_rewinds() {
            table.append_cautiously(mark)
        } else {
            table.append(mark)
        }
    };
    for write in marks.into_iter().flat_map(append) {
        match write {
            MarkWrite::Put(mark, tier) => txn.put(key(mark.revision), encode(mark, tier)),
            MarkWrite::Delete(revision) => txn.delete(key(revision)),
        }
    }
}

fn encode(mark: TimeMark, tier: u8) -> Vec<u8> {
    [
        &[tier][..],
        &mark.since_s.to_be_bytes(),
        &mark.until_s.to_be_bytes(),
    ]
    .concat()
}

fn decode(revision: &[u8], value: &[u8]) -> Option<(TimeMark, u8)> {
    let number = |bytes: &[u8]| bytes.try_into().ok().map(u64::from_be_bytes);
    let (tier, seconds) = value.split_first()?;
    let (since_s, until_s) = seconds.split_at_checked(8)?;
    let mark = TimeMark {
        revision: number(revision)?,
        since_s: number(since_s)?,
        until_s: number(until_s)?,
    };
    Some((mark, *tier))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::META_TIMES;

    #[test]
    fn the_record_layout_is_pinned() {
        let mark = TimeMark {
            revision: 7,
            since_s: 8,
            until_s: 9,
        };
        let value = [2, 0, 0, 0, 0, 0, 0, 0, 8, 0, 0, 0, 0, 0, 0, 0, 9];
        assert_eq!((META_TIMES, encode(mark, 2)), (27, value.to_vec()));
        assert_eq!(decode(&7_u64.to_be_bytes(), &value), Some((mark, 2)));
        assert_eq!(decode(&7_u64.to_be_bytes(), &value[1..]), None);
    }
}
