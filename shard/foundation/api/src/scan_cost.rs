//! The cost of reads in *scanned bytes*, the unit in which roles limit them.

use prost::Message;

use crate::shard::{Changes, Reply};

/// The fixed cost of a visited record, so that small keys and counts are not free.
const VISIT_BYTES: u64 = 128;

/// Returns the cost of visiting a record of which `bytes` were read.
pub fn of_record(bytes: usize) -> u64 {
    VISIT_BYTES + bytes as u64
}

impl Reply {
    /// Returns the reported cost. Stored results report none, so their size counts instead.
    pub fn scan_cost(&self) -> u64 {
        match (self.scanned_bytes, &self.body) {
            (0, Some(body)) => body.encoded_len() as u64,
            (reported, _) => reported,
        }
    }
}

impl Changes {
    /// Returns the cost of a history read, which visits the versions that it returns.
    pub fn scanned_bytes(&self) -> u64 {
        let changes = self.changes.iter();
        of_record(0) + changes.map(|it| of_record(it.encoded_len())).sum::<u64>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ReplyBody;
    use crate::shard::{Item, Listed};

    #[test]
    fn a_reply_without_a_cost_counts_with_its_size() {
        let key = vec![b'k'; 1000].into();
        let mut reply = Reply {
            body: Some(ReplyBody::Listed(Listed {
                items: vec![Item { key, record: None }],
                ..Listed::default()
            })),
            ..Reply::default()
        };
        assert!((1000..1020).contains(&reply.scan_cost()));
        reply.scanned_bytes = 5000;
        assert_eq!(reply.scan_cost(), 5000);
    }
}
