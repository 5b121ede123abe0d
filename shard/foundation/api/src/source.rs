//! Validates the data of a followed store before it enters a log (router/protocols/follower-mode.md).
//!
//! A large value is stored under its key and its record's revision. If two versions of a key had the same revision, the
//! compaction of one would delete the value of the other.

use std::collections::BTreeSet;

use crate::limits::ZNODE_BYTES_MAX;
use crate::shard::{Record, SourceChange};

/// The highest revision of a source. Lock holders and priorities use bit 63, and a promoted cluster needs room to grow.
pub const SOURCE_REVISION_MAX: u64 = 1 << 62;

/// The reason why the data of a source is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadSourceData {
    /// A revision exceeds [`SOURCE_REVISION_MAX`].
    #[error("its revision {0} exceeds the maximum of {SOURCE_REVISION_MAX}")]
    Revision(u64),
    /// The changes are unsorted, or outside their batch.
    #[error("its changes are out of order")]
    Order,
    /// A record's revision contradicts the revision of its change or copy.
    #[error("it has sent a record of revision {0} for revision {1}")]
    Record(u64, u64),
    /// A value is too large for a replica to unpack.
    #[error("its value of {0} bytes exceeds the maximum of {ZNODE_BYTES_MAX}")]
    Value(usize),
}

/// Checks the revision of a copy or of a frontier.
pub fn check_revision(revision: u64) -> Result<(), BadSourceData> {
    match revision <= SOURCE_REVISION_MAX {
        true => Ok(()),
        false => Err(BadSourceData::Revision(revision)),
    }
}

/// Checks a record of the copy at `revision`.
pub fn check_copied(record: &Record, revision: u64) -> Result<(), BadSourceData> {
    if record.value.len() > ZNODE_BYTES_MAX {
        return Err(BadSourceData::Value(record.value.len()));
    }
    match (1..=revision).contains(&record.mod_revision) {
        true => Ok(()),
        false => Err(BadSourceData::Record(record.mod_revision, revision)),
    }
}

/// Checks the changes after `frontier` up to `through`, and drops each put that its own revision replaces.
pub fn admit_changes(
    changes: &mut Vec<SourceChange>,
    frontier: u64,
    through: u64,
) -> Result<(), BadSourceData> {
    check_revision(through)?;
    let mut revisions = changes.iter().map(|change| change.revision);
    if !revisions.clone().is_sorted() || !revisions.all(|it| frontier < it && it <= through) {
        return Err(BadSourceData::Order);
    }
    let (mut later, mut kept) = (BTreeSet::new(), Vec::new());
    for change in changes.iter().rev() {
        if let Some(record) = &change.record {
            check_copied(record, change.revision)?;
            if record.mod_revision != change.revision {
                return Err(BadSourceData::Record(record.mod_revision, change.revision));
            }
        }
        kept.push(later.insert((change.revision, &change.key[..])) || change.record.is_none());
    }
    changes.retain(|_| kept.pop() == Some(true));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(revision: u64, mod_revision: Option<u64>) -> SourceChange {
        SourceChange {
            revision,
            record: mod_revision.map(|mod_revision| Record {
                mod_revision,
                ..Record::default()
            }),
            ..SourceChange::default()
        }
    }

    #[test]
    fn impossible_revisions_are_refused() {
        let admit = |change, through| admit_changes(&mut vec![change], 4, through);
        assert_eq!(admit(change(5, Some(5)), SOURCE_REVISION_MAX), Ok(()));
        assert_eq!(
            admit(change(5, None), u64::MAX),
            Err(BadSourceData::Revision(u64::MAX))
        );
        assert_eq!(admit(change(4, None), 5), Err(BadSourceData::Order));
        assert_eq!(
            admit(change(5, Some(6)), 6),
            Err(BadSourceData::Record(6, 5))
        );
        assert!(check_copied(&change(6, Some(6)).record.unwrap(), 5).is_err());
    }

    #[test]
    fn oversized_values_are_refused() {
        let refusal = Err(BadSourceData::Value(ZNODE_BYTES_MAX + 1));
        for (excess, expected) in [(0, Ok(())), (1, refusal)] {
            let mut change = change(5, Some(5));
            let record = change.record.as_mut().unwrap();
            record.value = vec![0; ZNODE_BYTES_MAX + excess].into();
            assert_eq!(check_copied(record, 5), expected);
            assert_eq!(admit_changes(&mut vec![change], 4, 5), expected);
        }
    }

    #[test]
    fn revision_keeps_one_version_of_a_key() {
        let all = [
            change(5, Some(5)),
            change(5, None),
            change(5, Some(5)),
            change(6, Some(6)),
        ];
        let mut changes = all.to_vec();
        admit_changes(&mut changes, 4, 6).unwrap();
        assert_eq!(changes, all[1..]);
    }
}
