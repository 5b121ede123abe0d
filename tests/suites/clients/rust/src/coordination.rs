//! Leases, locks and elections.

use std::time::Duration;

use etcd_client::{
    Client, LeaseTimeToLiveOptions, LockOptions, ProclaimOptions, PutOptions, ResignOptions,
};
use tokio::time::sleep;

use crate::{Checked, assert_fails};

/// The time for which a waiter must stay blocked.
const BLOCKED: Duration = Duration::from_millis(500);

pub async fn leases(client: &mut Client) -> Checked {
    let lease = client.lease_grant(3, None).await?.id();
    let options = PutOptions::new().with_lease(lease);
    client.put("/lease/k", "v", Some(options)).await?;
    let (mut keeper, mut renewals) = client.lease_keep_alive(lease).await?;
    // The keepalives outlast the TTL.
    for _ in 0..8 {
        sleep(Duration::from_millis(500)).await;
        keeper.keep_alive().await?;
        assert_eq!(renewals.message().await?.map(|it| it.ttl()), Some(3));
    }
    let options = LeaseTimeToLiveOptions::new().with_keys();
    let status = client.lease_time_to_live(lease, Some(options)).await?;
    assert_eq!(status.keys(), [b"/lease/k"]);
    let listed = client.leases().await?;
    assert!(listed.leases().iter().any(|it| it.id() == lease));
    while client.get("/lease/k", None).await?.count() > 0 {
        sleep(Duration::from_millis(100)).await;
    }
    assert_fails(client.lease_revoke(lease).await, "lease not found");
    Ok(())
}

pub async fn locks(client: &mut Client) -> Checked {
    let mut options = Vec::new();
    for _ in 0..2 {
        let lease = client.lease_grant(60, None).await?.id();
        options.push(LockOptions::new().with_lease(lease));
    }
    let held = client.lock("lock", options.pop()).await?;
    let mut other = client.clone();
    let waiter = tokio::spawn(async move { other.lock("lock", options.pop()).await });
    sleep(BLOCKED).await;
    assert!(!waiter.is_finished(), "two clients hold the lock");
    client.unlock(held.key()).await?;
    let next = waiter.await??;
    assert_ne!(next.key(), held.key());
    client.unlock(next.key()).await?;
    // Without a lease, the server grants one.
    let unleased = client.lock("lock", None).await?;
    assert_eq!(client.get(unleased.key(), None).await?.count(), 1);
    Ok(())
}

pub async fn elections(client: &mut Client) -> Checked {
    assert_fails(client.leader("election").await, "election: no leader");
    let first = client.lease_grant(60, None).await?.id();
    let second = client.lease_grant(60, None).await?.id();
    let mut won = client.campaign("election", "a", first).await?;
    let leader = won.take_leader().ok_or("no leader key")?;
    let mut observer = client.observe("election").await?;
    let mut observed = async || {
        let response = observer.message().await.expect("the stream works");
        response.and_then(|it| Some(it.kv()?.value().to_vec()))
    };
    assert_eq!(observed().await, Some(b"a".to_vec()));
    let mut other = client.clone();
    let rival = tokio::spawn(async move { other.campaign("election", "c", second).await });
    sleep(BLOCKED).await;
    assert!(!rival.is_finished(), "two clients lead");
    let as_leader = || Some(ProclaimOptions::new().with_leader(leader.clone()));
    client.proclaim("b", as_leader()).await?;
    assert_eq!(observed().await, Some(b"b".to_vec()));
    let options = ResignOptions::new().with_leader(leader.clone());
    client.resign(Some(options)).await?;
    rival.await??;
    assert_eq!(observed().await, Some(b"c".to_vec()));
    assert_fails(client.proclaim("d", as_leader()).await, "not leader");
    Ok(())
}
