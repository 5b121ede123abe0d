//! The bootstrap check, which an initial member runs before it starts with an empty log.
//!
//! An initial member with no data is either new or has lost its disk. In the second case it may have forgotten
//! acknowledged entries and granted votes. It must then not vote, because a quorum that includes it could lack
//! committed entries. The member cannot distinguish the cases itself, so it queries which other members are blank,
//! meaning that they have no entry except the initial membership.
//!
//! With `n` members, the quorum is `q = n/2 + 1`. Any committed entry is in the logs of at least `q - 1` other members,
//! so nothing was committed if `n - q + 1` of the `n - 1` others are blank. A member without enough blank responses
//! waits: either the group forms when the others start, or it already exists and does not accept a member with a new
//! disk.
//!
//! The check misses one case: a disk lost between two responses while a group of five or more is bootstrapping.

use std::time::Duration;

use bytes::Bytes;
use caucus_peer::{Peers, Service};
use futures::future::join_all;
use prost::Message;

use crate::wire::{BlankResponse, To};

/// Returns how many other members must be blank before a member without data may start.
fn needed(members: usize) -> usize {
    let quorum = members / 2 + 1;
    (members - quorum + 1).min(members - 1)
}

/// Returns whether the other initial members confirm that nothing was committed. `others` lists their replica ids and
/// peer addresses. A member that does not respond within `limit` does not count as blank.
pub(crate) async fn nothing_committed(
    peers: &Peers,
    group: u32,
    others: &[(u64, String)],
    limit: Duration,
) -> bool {
    let requests = others.iter().map(async |(replica, addr)| {
        let to = To {
            group,
            replica: *replica,
        };
        let body = Bytes::from(to.encode_to_vec());
        let response = peers.peer(addr).call(Service::RaftBlank, body, limit).await;
        matches!(response.map(BlankResponse::decode), Ok(Ok(response)) if response.is_blank)
    });
    let responses = join_all(requests).await;
    let blank = responses.into_iter().filter(|is_blank| *is_blank).count();
    blank >= needed(others.len() + 1)
}

#[cfg(test)]
mod tests {
    use super::needed;

    /// Any quorum that committed an entry intersects the members that must be blank.
    #[test]
    fn committed_quorum_is_always_detected() {
        for members in 2..=9 {
            let quorum = members / 2 + 1;
            let others = members - 1;
            // One member of the quorum is the caller itself.
            assert!(quorum - 1 + needed(members) > others, "{members} members");
            assert!(needed(members) <= others);
        }
        assert_eq!([1, 2, 3, 4, 5, 7].map(needed), [0, 1, 2, 2, 3, 4]);
    }
}
