//! Leases and idempotency keys stay with their user, through races and upgrades.

use std::task::Poll;
use std::time::Duration;

use caucus_api::WriteAction;
use caucus_api::shard::{Put, Write};
use caucus_router::{IdempotencyKey, LeaseError, Reason};
use tokio::time::{Instant, sleep};

use crate::disconnects::node::InProcessNode;
use crate::disconnects::requests::user_with_role;
use crate::disconnects::socket::peer;

fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(10)
}

#[tokio::test(start_paused = true)]
async fn a_revocation_spares_a_lease_granted_after_its_check() {
    let node = InProcessNode::start(&Default::default()).await;
    let ann = user_with_role(&node, "{}").await;
    let mut client = peer(([127, 0, 0, 1], 0).into());
    client.certificate = Some("root".into());
    let root = node
        .accessor
        .admit(&Default::default(), &client)
        .await
        .unwrap();
    for (id, existed) in [(7, false), (8, true)] {
        if existed {
            ann.grant(Some(id), 600, None, deadline()).await.unwrap();
        }
        // The first poll sends the lookup of the lease, whose response then waits.
        let mut revoking = Box::pin(ann.revoke(id, deadline()));
        let first = std::future::poll_fn(|context| Poll::Ready(revoking.as_mut().poll(context)));
        assert!(first.await.is_pending());
        sleep(Duration::from_millis(10)).await;
        assert_eq!(root.revoke(id, deadline()).await.is_ok(), existed);
        root.grant(Some(id), 600, None, deadline()).await.unwrap();
        assert!(matches!(revoking.await, Err(LeaseError::NotFound)), "{id}");
        root.revoke(id, deadline()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_matches_a_stored_fingerprint_with_or_without_its_user() {
    let node = InProcessNode::start(&Default::default()).await;
    let system = node.accessor.as_system();
    let write = Write {
        key: "/a".into(),
        action: Some(WriteAction::Put(Put::default())),
        ..Write::default()
    };
    // Earlier releases stored the fingerprint without the user.
    for first_user in [None, Some("ann")] {
        let name = |scope: &[u8], user: Option<&str>| {
            let name = IdempotencyKey::new(&[scope], &[u8::from(first_user.is_some())], &[]);
            Some(user.map_or(name, |user| name.with_user(user)))
        };
        let mut results = Vec::new();
        for user in [first_user, Some("ann")] {
            let put = system.write(write.clone(), name(b"put", user), deadline());
            let grant = system.grant(None, 600, name(b"grant", user), deadline());
            results.push((put.await.unwrap().outcome.revision, grant.await.unwrap()));
        }
        assert_eq!(results[0], results[1]);
        if first_user.is_some() {
            let other = system.write(write.clone(), name(b"put", Some("bob")), deadline());
            assert!(
                other
                    .await
                    .is_err_and(|it| it.reason == Reason::IdempotencyKeyReused)
            );
        }
    }
}
