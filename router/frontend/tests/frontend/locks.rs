//! The requests that read a lock's whole queue.

use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::Put;
use caucus_api::txn::TxnBuilder;
use caucus_recipes::locks::{self, Error};
use tokio::time::Instant;

use crate::disconnects::node::InProcessNode;

/// A restore leaves such entries if the IDs of their leases are in use.
#[tokio::test(start_paused = true)]
async fn force_and_check_find_entries_whose_keys_name_other_leases() {
    let node = InProcessNode::start(&Default::default()).await;
    let (accessor, deadline) = (&node.accessor, Instant::now() + Duration::from_secs(60));
    let mut entries = Vec::new();
    // The queue starts longer than the sample of a request, and its order is the reverse of its keys.
    for lease in 1..=12_u64 {
        let granted = accessor.grant(Some(lease), 600, None, deadline);
        granted.await.unwrap();
        let key = Bytes::from(format!("/@lock/l/{:016x}.", 100 - lease));
        let put = Put {
            lease,
            ..Put::default()
        };
        let done = accessor.execute(TxnBuilder::new().put(&key, put), None, deadline);
        entries.push((
            lease,
            key,
            done.await.unwrap().possible().unwrap().revision.0,
        ));
    }
    for (at, (lease, ..)) in entries.iter().enumerate() {
        for (other, (_, key, token)) in entries.iter().enumerate() {
            let checked = locks::check(accessor, "l", key, *token, deadline).await;
            assert_eq!(checked.is_ok(), other == at, "{at}, {other}: {checked:?}");
        }
        locks::force(accessor, "l", *lease, deadline).await.unwrap();
        let repeated = locks::force(accessor, "l", *lease, deadline).await;
        assert!(matches!(repeated, Err(Error::NotHeld)), "{repeated:?}");
    }
}
