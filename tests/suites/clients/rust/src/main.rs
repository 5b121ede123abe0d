//! Checks of the `etcd-client` crate against a new cluster of three nodes. The last check kills a node.
//!
//! Usage: `etcd-client-checks URL,URL,URL PID,PID,PID`, both in the order of the node IDs.

mod coordination;
mod keys;
mod operations;

use std::time::Duration;

use etcd_client::Client;

/// The result of a check.
type Checked = Result<(), Box<dyn std::error::Error>>;

const CHECK_TIMEOUT: Duration = Duration::from_secs(90);

async fn check(name: &str, work: impl Future<Output = Checked>) {
    let done = tokio::time::timeout(CHECK_TIMEOUT, work).await;
    match done.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(()) => println!("ok      etcd-client: {name}"),
        Err(error) => panic!("{name}: {error}"),
    }
}

/// Asserts that a call has failed with one of etcd's error messages.
#[track_caller]
fn assert_fails<T>(result: Result<T, etcd_client::Error>, expected: &str) {
    let error = result.err().map(|error| error.to_string());
    let is_expected = error.as_ref().is_some_and(|text| text.contains(expected));
    assert!(is_expected, "expected `{expected}`, found {error:?}");
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Checked {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [urls, pids] = &args[..] else {
        return Err("usage: etcd-client-checks URL,URL,URL PID,PID,PID".into());
    };
    let urls: Vec<&str> = urls.split(',').collect();
    let pids: Vec<&str> = pids.split(',').collect();
    let client = &mut Client::connect(&urls, None).await?;
    check("keys", keys::ranges(client)).await;
    check("transactions", keys::transactions(client)).await;
    check("watches", keys::watches(client)).await;
    check("compaction", keys::compaction(client)).await;
    check("leases", coordination::leases(client)).await;
    check("locks", coordination::locks(client)).await;
    check("elections", coordination::elections(client)).await;
    check("maintenance", operations::maintenance(client)).await;
    check("alarms", operations::alarms(client)).await;
    check("authentication", operations::auth(client, &urls)).await;
    check("failover", operations::failover(client, &pids)).await;
    Ok(())
}
