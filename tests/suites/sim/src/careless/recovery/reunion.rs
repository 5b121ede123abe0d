//! The return of the lost nodes. A node that has been in contact with the recovered cluster must not serve.

use std::collections::BTreeMap;
use std::sync::mpsc::Receiver;

use caucus_router::Router;
use tokio::time::{Duration, sleep};

use crate::careless::cluster::{OperatedCluster, RuleResult};
use crate::careless::machines::pick;
use crate::careless::run::numbered_put;
use crate::scene::deadline;
use crate::wire::HostId;

/// The time for which the two sides may find each other, in ms.
const CONTACT_WAIT: u64 = 8_000;
/// The time from a contact until the node has exited, in ms.
const STOP_BOUND: u64 = 15_000;
/// The time from a contact until the node accepts no write.
const HANDSHAKE_BOUND: Duration = Duration::from_millis(500);

/// Starts lost nodes, checks them and the survivors that the recovery has left out, and then turns all of them off.
pub(super) fn check(
    cluster: &mut OperatedCluster,
    members: &[HostId],
    lost: &[HostId],
) -> RuleResult {
    let mut cuts = Vec::new();
    for &host in lost {
        // A node that the survivors know could pass the fence on to the others.
        if cluster.random.u8(..4) == 0 {
            continue;
        }
        if cluster.random.u8(..4) == 0 {
            cluster.relocate(host, "relocated-lost-node");
        }
        cluster.start(host);
        cuts.extend(members.iter().flat_map(|it| [(host, *it), (*it, host)]));
    }
    // The lost nodes may first form quorums of their own.
    cluster.world.wire.cut_all(&cuts);
    let partition = pick(&mut cluster.random, &[0, 5_000]);
    cluster.wait(partition)?;
    cluster.note("the lost nodes can reach the recovered cluster");
    for (from, to) in cuts {
        cluster.world.wire.heal(from, to);
    }
    await_exits(cluster, members, lost)?;
    for host in (0..cluster.world.hosts.len()).filter(|it| !members.contains(it)) {
        if cluster.world.hosts[host].is_up() {
            cluster.kill(host);
        }
        if let Some(machine) = cluster.machines.get_mut(host) {
            machine.is_lost = true;
        }
    }
    Ok(())
}

fn await_exits(cluster: &mut OperatedCluster, members: &[HostId], lost: &[HostId]) -> RuleResult {
    let mut contacts = BTreeMap::<HostId, u64>::new();
    let mut writes = Vec::<(u32, Receiver<()>)>::new();
    let end = cluster.world.now + CONTACT_WAIT;
    loop {
        let (mut outsiders, now) = (cluster.running(), cluster.world.now);
        outsiders.retain(|host| !members.contains(host));
        for &host in &outsiders {
            let (node, peers) = (cluster.node_of(host), cluster.world.wire.connected(host));
            if let Some(&since) = contacts.get(&host) {
                if now > since + STOP_BOUND {
                    return Err(format!(
                        "one cluster: node {node} still runs after its contact at {since} ms"
                    ));
                }
            } else if let Some(member) = members.iter().find(|it| peers.contains(*it)) {
                cluster.note(format!(
                    "contact: node {node} on host {host}, with host {member}"
                ));
                cluster.count("contact");
                contacts.insert(host, now);
                let serving = cluster.world.hosts[host].alive();
                if let Some(alive) = serving.filter(|_| lost.contains(&host)) {
                    writes.push((node, cluster.spawn_on(host, write_once(alive.router))));
                }
            }
        }
        if let Some((node, _)) = writes.iter().find(|it| it.1.try_recv().is_ok()) {
            return Err(format!(
                "one cluster: the lost node {node} has served a write after its contact"
            ));
        }
        if outsiders
            .iter()
            .all(|host| now >= end && !contacts.contains_key(host))
        {
            cluster.note(format!("hosts without a contact: {outsiders:?}"));
            return Ok(());
        }
        cluster.wait(1)?;
    }
}

/// Completes once a write has succeeded.
async fn write_once(router: Router) {
    for number in 0..u32::MAX {
        sleep(HANDSHAKE_BOUND).await;
        if router
            .write(numbered_put(number), None, deadline())
            .await
            .is_ok()
        {
            return;
        }
    }
}
