//! Tests of writes to a group whose table of idempotency keys is full.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::{Put, Write};
use caucus_api::txn::TxnBuilder;
use caucus_api::{Failure, ReplyBody, RequestBody, WriteAction};
use caucus_router::{IdempotencyKey, Reason};
use tokio::time::Instant;

use crate::cancellations::{CallbackGroups, router};

#[tokio::test(start_paused = true)]
async fn only_a_required_key_waits_for_room() {
    let respond = |_: RequestBody| {
        let full = Failure::Busy("the group's queue of idempotency keys".to_owned());
        Some(ReplyBody::Error(full.into()))
    };
    let open = Mutex::default();
    let router = router(Arc::new(CallbackGroups { respond, open }), || ());
    for (name, waits) in [("caucus-optional-1", false), ("1", true)] {
        let name = Some(IdempotencyKey::new(&[], name.as_bytes(), &[]));
        for is_txn in [false, true] {
            let (key, start) = (Bytes::from_static(b"key"), Instant::now());
            let deadline = start + Duration::from_secs(2);
            let result = if is_txn {
                let txn = TxnBuilder::new().put(&key, Put::default()).build();
                router.txn(txn, name, deadline).await.map(drop)
            } else {
                let write = Write {
                    key,
                    action: Some(WriteAction::Put(Put::default())),
                    ..Write::default()
                };
                router.write(write, name, deadline).await.map(drop)
            };
            assert!(matches!(result.unwrap_err().reason, Reason::Busy(_)));
            let has_waited = start.elapsed() > Duration::from_millis(500);
            assert_eq!(has_waited, waits, "{is_txn}");
        }
    }
}
