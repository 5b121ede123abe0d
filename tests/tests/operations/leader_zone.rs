//! `balance.leader_zone` keeps all leaders in one zone, and the cluster survives the loss of that zone.

use std::time::Duration;

use caucus_tests::process::run_at;
use caucus_tests::servers::{NodeClock, Servers};
use caucus_tests::wait::wait_until;

const LIMIT: Duration = Duration::from_secs(120);
const GROUPS: usize = 3;
/// The only node in the preferred zone.
const NEAR: u32 = 3;

#[test]
fn leaders_move_to_the_preferred_zone_and_return_after_its_outage() {
    let mut servers = Servers::start(3, "[balance]\nleader_zone = \"near\"");
    servers.set_zone(NEAR, "near");
    for _ in 0..2 {
        servers.kill(NEAR);
        wait_until("a write without the preferred zone", LIMIT, || {
            let endpoint = format!("http://{}", servers.address(1));
            run_at(&endpoint, "kv put /a/key 1").code == Some(0)
        });
        servers.revive(NEAR, NodeClock::Right);
        wait_until("all leaders to be in the preferred zone", LIMIT, || {
            servers.leaders(1) == [NEAR; GROUPS] && servers.oracle() == NEAR
        });
    }
}
