//! Routing rule changes that race with clients using the affected keys.

use caucus_api::placement::SetRoute;
use caucus_api::placement::operate::Operation;
use caucus_ring::{Rule, RuleEntry, wire};

use crate::clients::Client;
use crate::scene::deadline;
use crate::wire::HostId;
use crate::world::SimWorld;

/// Simulates an operator who changes the routing rule of a directory, often an empty one. Clients on all fronts start
/// using the directory at the same time, some with the new rules and some with the old.
pub(crate) fn set_rule(world: &SimWorld, host: HostId, mut random: fastrand::Rng) {
    let Some(alive) = world.hosts[host].alive() else {
        return;
    };
    let directory = match random.u8(0..4) {
        0 => random.u64(0..world.plan.directories),
        // The directory number is unique.
        _ => world.plan.directories + world.scene.recorder.value(),
    };
    let rule = match random.u8(0..8) {
        0 => Rule::Segments(3),
        1 => Rule::Directory,
        2 => Rule::Tag,
        _ => Rule::WholeKey,
    };
    let entry = RuleEntry {
        prefix: format!("/p/{directory}/").into_bytes(),
        rule,
    };
    let encoded = wire::RuleEntry::from(&entry);
    world.hosts[host].spawn(async move {
        let operation = Operation::SetRoute(SetRoute {
            prefix: encoded.prefix.into(),
            kind: encoded.kind,
            segments: encoded.segments,
            version: None,
        });
        // Many rule changes never take effect, and the response does not say so, so it is ignored.
        drop(alive.router.operate(operation, deadline()).await);
    });
    for front in world.fronts() {
        if let Some(alive) = world.hosts[front].alive() {
            let client = Client::new(&world.scene, &alive.router);
            world.hosts[front].spawn(client.visit(directory));
        }
    }
}
