//! The leader of a lease's home crashes after the first step of a revocation, which the router then repeats.

use std::sync::atomic::{AtomicBool, Ordering};

use caucus_planted::LEASE_ENDED;
use caucus_tests::http::Client;
use caucus_tests::{DevCluster, Options, kv};
use serde_json::json;

use crate::fail_points::armed;

const VICTIM: u32 = 2;
/// An upper bound on the leases that it takes until one has its home on the victim.
const LEASES_MAX: usize = 100;

/// Grants a lease with keys in this many directories, revokes it, and checks the reported revision against the history.
fn revoke_a_lease(client: &mut Client, directories: usize) {
    let granted = client.post("/v1/leases", &json!({"ttl": 600})).done();
    let lease = granted["lease"].as_str().expect("an ID");
    let keys = Vec::from_iter((0..directories).map(|it| kv::path(&format!("/{it}/leased"))));
    for key in &keys {
        client
            .put(&format!("{key}?lease={lease}"), &json!(1))
            .done();
    }
    let revoked = client.delete(&format!("/v1/leases/{lease}"));
    assert_eq!(revoked.status, 204, "{}", revoked.text());
    let revision = revoked.header("caucus-revision").expect("a revision");
    let revision: u64 = revision.parse().expect("a number");
    for key in &keys {
        let mut status_at = |at: u64| client.get(&format!("{key}?revision={at}")).status;
        assert_eq!((status_at(revision - 1), status_at(revision)), (200, 404));
    }
}

#[test]
fn a_repeated_revocation_reports_the_revision_of_its_deletion() {
    for directories in [1, 8] {
        let options = Options::nodes(3).armed(&armed(VICTIM, &LEASE_ENDED, "die"));
        let cluster = DevCluster::start(options.set("http.request_timeout_ms=30000"));
        let (mut client, mut writer) = (cluster.client(1), cluster.client(3));
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let revoker = scope.spawn(|| {
                for _ in 0..LEASES_MAX {
                    revoke_a_lease(&mut client, directories);
                    if is_done.load(Ordering::Relaxed) {
                        return;
                    }
                }
                panic!("no revocation has reached the fail point");
            });
            // Other writes raise the revision of every group beyond that of the deletion.
            for key in (0..16).cycle().take_while(|_| !revoker.is_finished()) {
                writer.put(&kv::path(&format!("/{key}/other")), &json!(1));
                is_done.store(!cluster.is_up(VICTIM), Ordering::Relaxed);
            }
        });
    }
}
