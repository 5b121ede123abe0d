//! An initial member of the placement group that has lost its disk must not count towards a quorum.

use std::time::Duration;

use caucus_tests::kv;
use caucus_tests::servers::{NodeClock, Servers};
use caucus_tests::wait::wait_until;
use rustix::process::Signal;
use serde_json::json;

const LIMIT: Duration = Duration::from_secs(60);
const UP_TO_DATE: u32 = 1;
const LOSES_ITS_DISK: u32 = 2;
const BEHIND: u32 = 3;

/// Together with the lagging member, the wiped member would form a quorum that lacks the third member's writes.
#[test]
fn wiped_member_does_not_form_a_quorum_with_a_lagging_member() {
    let mut servers = Servers::start(3, "");
    servers.kill(BEHIND);
    let mut client = servers.client(UP_TO_DATE);
    kv::put(&mut client, "/lost/a", &json!("of two"));
    servers.signal(UP_TO_DATE, Signal::STOP);
    servers.kill(LOSES_ITS_DISK);
    servers.lose_data(LOSES_ITS_DISK);
    servers.spawn(BEHIND, NodeClock::Right);
    servers.spawn(LOSES_ITS_DISK, NodeClock::Right);
    wait_until("the wiped member to wait for the others", LIMIT, || {
        let output = servers.log_output(LOSES_ITS_DISK);
        assert_eq!(servers.ended(LOSES_ITS_DISK), None, "{output}");
        output.contains("nothing is stored on this node")
    });
    servers.signal(UP_TO_DATE, Signal::CONT);
    assert_eq!(servers.await_end(LOSES_ITS_DISK), Some(2));
    let output = servers.log_output(LOSES_ITS_DISK);
    assert!(output.contains("the cluster refuses this node"), "{output}");
    servers.await_ready(UP_TO_DATE);
    servers.await_ready(BEHIND);
    for node in [UP_TO_DATE, BEHIND] {
        let found = kv::get(&mut servers.client(node), "/lost/a");
        let found = found.expect("the acknowledged write exists");
        assert_eq!(found["value"], json!("of two"), "node {node}");
    }
    // With its disk restored, the node rejoins under its original identity.
    servers.restore_data(LOSES_ITS_DISK);
    servers.revive(LOSES_ITS_DISK, NodeClock::Right);
}
