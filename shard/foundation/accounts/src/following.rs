//! The record of a cluster that follows another store (protocols.md §21). It is stored with the accounts, because it holds
//! the source's credentials, and every node consults it before a write.

use std::fmt;

use bytes::Bytes;
use prost::Message;

/// The part of a follower's state that the catalog and the access layer enforce.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct Following {
    /// Increases by one with each change of the record.
    #[prost(uint64, tag = "1")]
    pub serial: u64,
    /// The fencing number of the current driver.
    #[prost(uint64, tag = "2")]
    pub driver: u64,
    /// Whether the oracle grants no revisions. Its ceiling is then the frontier.
    #[prost(bool, tag = "3")]
    pub is_active: bool,
    /// Whether clients cannot read either.
    #[prost(bool, tag = "4")]
    pub hides_data: bool,
    /// The message for a rejected request.
    #[prost(string, tag = "5")]
    pub refusal: String,
    /// The ceiling at the last change of `is_active`. The catalog sets this field.
    #[prost(uint64, tag = "6")]
    pub switched_at: u64,
    /// The rest of the state, which only the follower decodes.
    #[prost(bytes = "bytes", tag = "7")]
    pub state: Bytes,
}

impl Following {
    /// Returns a source's floor if it applies to both clusters, and otherwise 0. A floor from before the last change of role
    /// may be the start of one cluster's copy, and the other cluster keeps its older history.
    pub fn shared_floor(&self, floor: u64) -> u64 {
        if floor > self.switched_at { floor } else { 0 }
    }
}

impl fmt::Debug for Following {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "serial {}, active: {}", self.serial, self.is_active)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_floor_above_the_change_of_role_is_shared() {
        let record = Following {
            switched_at: 9,
            ..Following::default()
        };
        assert_eq!([4, 9, 10].map(|it| record.shared_floor(it)), [0, 0, 10]);
        assert_eq!(Following::default().shared_floor(4), 4);
    }
}
