//! The limits on the attributes of a restored record: its content type, its ACLs and its journal.

use caucus_api::backup::{LARGE_ATTRIBUTES_BYTES_MAX, ORDINARY_ATTRIBUTE_BYTES_MAX};
use caucus_api::shard::{Item, Record, ZnodeAcl};
use caucus_api::{limits, znode};
use prost::Message;

use super::RestoreError;

/// The maximum size of a record with its largest value, for a caller without the `admin` privilege.
const UNPRIVILEGED_RECORD_BYTES_MAX: usize = (12 << 20) - 2 * limits::KEY_BYTES_MAX;

/// Rejects a record whose attributes exceed the caller's limit. An administrator can restore every record of a backup.
pub(super) fn check(item: &Item, is_admin: bool) -> Result<(), RestoreError> {
    // A journal can be as large as a znode's data, but a restore never stores it.
    let is_discarded = |record: &Record| znode::is_journal(&item.key) && znode::is_part(record);
    let Some(record) = item.record.as_ref().filter(|it| !is_discarded(it)) else {
        return Ok(());
    };
    let value_bytes_max = match znode::root_of(&item.key) {
        Some(_) => limits::ZNODE_BYTES_MAX,
        None => limits::VALUE_BYTES_MAX,
    };
    let (bytes, limit, scope) = match is_admin {
        true => (
            large_attribute_bytes(record),
            LARGE_ATTRIBUTES_BYTES_MAX,
            "",
        ),
        false => (
            record.encoded_len() - record.value.len(),
            UNPRIVILEGED_RECORD_BYTES_MAX - value_bytes_max,
            " without the `admin` privilege",
        ),
    };
    if bytes <= limit {
        return Ok(());
    }
    let why =
        format!("a record has {bytes} bytes of content type and ACLs; the limit{scope} is {limit}");
    Err(RestoreError::TooLarge(why))
}

/// Returns the size of the attributes that only a restore can store. Later writes therefore keep a record within the limit.
fn large_attribute_bytes(record: &Record) -> usize {
    let acl_bytes = |acl: &[ZnodeAcl]| -> usize {
        // Each entry has a tag and a length.
        acl.iter()
            .map(|entry| prost::encoding::message::encoded_len(1, entry))
            .sum()
    };
    let directory = record.directory.as_ref();
    let journal = directory.and_then(|it| it.journal.as_ref());
    let sizes = [
        record.content_type.len(),
        record.znode.as_ref().map_or(0, |it| acl_bytes(&it.acl)),
        directory.map_or(0, |it| acl_bytes(&it.acl)),
        journal.map_or(0, Message::encoded_len),
    ];
    sizes
        .into_iter()
        .filter(|it| *it > ORDINARY_ATTRIBUTE_BYTES_MAX)
        .sum()
}

#[cfg(test)]
mod tests {
    use caucus_api::shard::{Directory, ZnodeJournal, znode_journal};

    use super::*;

    #[test]
    fn only_an_administrator_restores_the_largest_attributes() {
        for (prefix, value_bytes, bytes, fits) in [
            ("/@zk/t/", limits::ZNODE_BYTES_MAX, 3 << 19, true),
            ("/@zk/t/", limits::ZNODE_BYTES_MAX, 2 << 20, false),
            ("/", limits::VALUE_BYTES_MAX, 10 << 20, true),
            ("/", limits::VALUE_BYTES_MAX, 21 << 19, false),
        ] {
            let mut key = prefix.as_bytes().to_vec();
            key.resize(limits::KEY_BYTES_MAX, b'k');
            let item = Item {
                key: key.into(),
                record: Some(Record {
                    content_type: "x".repeat(bytes),
                    value: vec![0; value_bytes].into(),
                    ..Record::default()
                }),
            };
            assert_eq!(check(&item, false).is_ok(), fits);
            assert!(check(&item, true).is_ok());
        }
    }

    #[test]
    fn only_a_discarded_journal_is_exempt_from_the_attribute_limit() {
        let change = znode_journal::Change {
            path: vec![b'a'; 4000].into(),
            ..znode_journal::Change::default()
        };
        let journal = ZnodeJournal {
            changes: vec![change; 1000],
            ..ZnodeJournal::default()
        };
        let directory = Directory {
            journal: Some(journal.into()),
            ..Directory::default()
        };
        let large = Record {
            directory: Some(directory.into()),
            ..Record::default()
        };
        let plain = Record {
            content_type: "x".repeat(2 << 20),
            ..Record::default()
        };
        let root = znode::root("main");
        for (key, record, is_exempt) in [
            (znode::journal(&root), large.clone(), true),
            (znode::directory(&root, b"/a"), large, false),
            (znode::journal(&root), plain, false),
        ] {
            let record = Some(record);
            assert_eq!(check(&Item { key, record }, false).is_ok(), is_exempt);
        }
    }
}
