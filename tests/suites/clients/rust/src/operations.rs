//! Maintenance, alarms, authentication and the failure of a node.

use std::process::Command;
use std::time::Duration;

use etcd_client::{
    AlarmAction, AlarmType, Client, Compare, CompareOp, ConnectOptions, Error, Permission,
    PutOptions, Txn, TxnOp, WatchOptions,
};
use tokio::time::{Instant, sleep};

use crate::{Checked, assert_fails};

/// The TTL of the lease that must survive a failover.
const TTL: Duration = Duration::from_secs(10);

pub async fn maintenance(client: &mut Client) -> Checked {
    let members = client.member_list().await?;
    let status = client.status().await?;
    assert_eq!(members.members().len(), 3);
    assert!(members.members().iter().any(|m| m.id() == status.leader()));
    assert!((1..=status.db_size()).contains(&status.raft_used_db_size()));
    let before = client.hash_kv(0).await?;
    client.put("/hash/k", "v", None).await?;
    assert_ne!(client.hash().await?.hash(), before.hash());
    client.defragment().await?;
    let again = client.hash_kv(before.hash_revision()).await?;
    assert_eq!(again.hash(), before.hash());
    let (mut stream, mut snapshot) = (client.snapshot().await?, Vec::new());
    while let Some(chunk) = stream.message().await? {
        snapshot.extend_from_slice(chunk.blob());
    }
    assert!(snapshot.windows(7).any(|bytes| bytes == b"/hash/k"));
    Ok(())
}

pub async fn alarms(client: &mut Client) -> Checked {
    let kind = AlarmType::Nospace;
    client.alarm(AlarmAction::Activate, kind, None).await?;
    let put = client.put("/alarm/k", "v", None).await;
    assert_fails(put, "database space exceeded");
    let listed = client.alarm(AlarmAction::Get, AlarmType::None, None);
    let kinds: Vec<_> = listed.await?.alarms().iter().map(|a| a.alarm()).collect();
    assert_eq!(kinds, [kind]);
    client.alarm(AlarmAction::Deactivate, kind, None).await?;
    client.put("/alarm/k", "v", None).await?;
    Ok(())
}

pub async fn auth(client: &mut Client, urls: &[&str]) -> Checked {
    for name in ["root", "app"] {
        client.role_add(name).await?;
        client.user_add(name, "secret", None).await?;
        client.user_grant_role(name, name).await?;
    }
    let permission = Permission::read_write("/app/").with_prefix();
    client.role_grant_permission("app", permission).await?;
    client.auth_enable().await?;
    let connect = |name, password| {
        Client::connect(urls, Some(ConnectOptions::new().with_user(name, password)))
    };
    assert_fails(client.get("/app/k", None).await, "user name is empty");
    assert_fails(connect("app", "wrong").await, "authentication failed");
    let mut app = connect("app", "secret").await?;
    // The client balances these calls over all nodes, with one token.
    for _ in 0..10 {
        app.put("/app/k", "v", None).await?;
    }
    assert_fails(app.put("/other", "v", None).await, "permission denied");
    let mut root = connect("root", "secret").await?;
    assert_eq!(root.user_get("app").await?.roles(), ["app"]);
    root.auth_disable().await?;
    assert_eq!(client.get("/app/k", None).await?.count(), 1);
    Ok(())
}

/// Repeats a call until it succeeds. The client neither retries calls nor avoids a dead endpoint.
async fn retry<T>(mut call: impl AsyncFnMut() -> Result<T, Error>) -> T {
    loop {
        match call().await {
            Ok(response) => return response,
            Err(_) => sleep(Duration::from_millis(50)).await,
        }
    }
}

/// Kills the node that serves a watch. Writes continue, a lease survives, and the resumed watch misses no event.
pub async fn failover(client: &mut Client, pids: &[&str]) -> Checked {
    let lease = client.lease_grant(TTL.as_secs() as i64, None).await?.id();
    let options = PutOptions::new().with_lease(lease);
    client.put("/held/k", "v", Some(options)).await?;
    let prefix = || WatchOptions::new().with_prefix();
    let mut watch = client.watch("/failover/", Some(prefix())).await?;
    let created = watch.message().await?.ok_or("the watch ended")?;
    let header = created.header().ok_or("no header")?;
    let pid = pids[header.member_id() as usize - 1];
    let kill = format!("kill -KILL {pid}");
    assert!(Command::new("sh").args(["-c", &kill]).status()?.success());
    assert!(watch.message().await.is_err(), "the watch has not failed");

    let (killed, mut written) = (Instant::now(), Vec::new());
    while killed.elapsed() < TTL + Duration::from_secs(5) {
        retry(async || client.lease_keep_alive(lease).await).await;
        let key = format!("/failover/{}/k", written.len());
        // The comparison makes a retry harmless.
        let create = Txn::new()
            .when([Compare::version(&*key, CompareOp::Equal, 0)])
            .and_then([TxnOp::put(&*key, "v", None)]);
        retry(async || client.txn(create.clone()).await).await;
        written.push(key);
        sleep(Duration::from_millis(100)).await;
    }
    let held = retry(async || client.get("/held/k", None).await).await;
    assert_eq!(held.count(), 1, "the lease has expired");

    let resume = prefix().with_start_revision(header.revision() + 1);
    let mut watch = retry(async || client.watch("/failover/", Some(resume.clone())).await).await;
    let mut seen = Vec::new();
    while seen.len() < written.len() {
        for event in watch.message().await?.ok_or("the watch ended")?.events() {
            seen.push(event.kv().ok_or("no key")?.key_str()?.to_owned());
        }
    }
    assert_eq!(seen, written);
    Ok(())
}
