//! The status warns about an overloaded node.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use caucus_tests::process::run_at;
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options};

/// More clients than the queue of password checks has places.
const CLIENTS: usize = 300;

#[test]
fn overload_is_a_warning_while_it_lasts() {
    let cluster = DevCluster::start(Options::nodes(1));
    let endpoints = cluster.endpoints();
    let root = "user set root --roles root --new-password secret";
    run_at(&endpoints, root).succeeds();
    run_at(&endpoints, "auth enable").succeeds();
    let status = || run_at(&endpoints, "cluster status -o json --user root:secret");
    wait_until("a healthy cluster", LIMIT, || status().code == Some(0));
    assert!(!status().stdout.contains("overloaded"));

    // The node remembers only correct passwords, so clients with outdated ones overload it on any machine.
    let load = Arc::new(());
    for number in 0..CLIENTS {
        let (mut client, load) = (cluster.client(1), Arc::downgrade(&load));
        let pair = base64::prelude::BASE64_STANDARD.encode(format!("app{number}:outdated"));
        let basic = format!("Basic {pair}");
        client.set_response_timeout(Duration::from_secs(10));
        std::thread::spawn(move || {
            while load.strong_count() > 0 {
                // Every request is refused or times out.
                _ = client.request("GET", "/v1/kv/a", &[("authorization", &basic)], b"");
            }
        });
    }
    wait_until("the warning beside the exit code 0", LIMIT, || {
        let shown = status();
        shown.code == Some(0)
            && shown.stdout.contains("node 1 is overloaded")
            && shown.stdout.contains("`password`")
    });
    drop(load);
    wait_until("the warning to end", LIMIT, || {
        let shown = status();
        shown.code == Some(0) && !shown.stdout.contains("overloaded")
    });
}
