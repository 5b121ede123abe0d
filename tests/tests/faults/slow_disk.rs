//! On two nodes of three, an fsync takes longer than the election timeout. The cluster is slow but available: it
//! accepts writes and replaces a failed leader.

use std::time::Duration;

use caucus_tests::metrics::Scrape;
use caucus_tests::strace::{Strace, Sync};
use caucus_tests::wait::wait_until;
use caucus_tests::{DevCluster, Options, kv, report_skip};
use serde_json::json;

const LIMIT: Duration = Duration::from_secs(90);
const GOOD: u32 = 1;
const SLOW: [u32; 2] = [2, 3];

fn refused(cluster: &DevCluster, nodes: &[u32]) -> f64 {
    let refused = |node: &u32| {
        let scrape = Scrape::of(&mut cluster.client(*node));
        scrape.sum("caucus_raft_proposals_total", &[("result", "refused")])
    };
    nodes.iter().map(refused).sum()
}

#[test]
fn cluster_with_two_slow_disks_of_three_stays_available() {
    if !Strace::can_attach() {
        return report_skip("strace is not installed or not permitted to trace processes");
    }
    let mut cluster = DevCluster::start(Options::nodes(3));
    for delay in [400, 800].map(Duration::from_millis) {
        let slowed =
            SLOW.map(|node| Strace::syncs(cluster.pid(node), Sync::Slow(delay), cluster.dir()));
        let before = refused(&cluster, &[GOOD, 2, 3]);
        for number in 0..10 {
            let key = format!("/slow/{}/{number}", delay.as_millis());
            kv::put(&mut cluster.client(GOOD), &key, &json!(number));
        }
        assert_eq!(refused(&cluster, &[GOOD, 2, 3]), before, "{delay:?}");
        assert!(slowed.iter().all(|strace| strace.hits() > 0));
    }
    // Every group that the healthy node led fails over to a node with a slow disk.
    let slowed = SLOW.map(|node| {
        Strace::syncs(
            cluster.pid(node),
            Sync::Slow(Duration::from_millis(800)),
            cluster.dir(),
        )
    });
    cluster.kill(GOOD);
    let mut client = cluster.client(SLOW[0]);
    wait_until("new leaders", LIMIT, || {
        let response = client.request("GET", "/readyz", &[], b"");
        response.is_ok_and(|response| response.status == 200)
    });
    // A leader with a slow disk may lose its leadership again.
    wait_until("a write", LIMIT, || {
        let put = kv::put_once(&mut client, "/slow/last", &json!("still there"), &[]);
        put.is_ok_and(|response| response.status < 300)
    });
    drop(slowed);
}
