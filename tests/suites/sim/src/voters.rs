//! Checks during membership changes that every new voter exists and has a non-empty log. The initial members of a group
//! are exempt, because they start empty.

use std::collections::BTreeMap;

use caucus_ring::GroupId;

use crate::world::SimWorld;

/// The sampling interval, in ms.
const CHECK_INTERVAL: u64 = 500;

/// The checker for newly promoted voters.
#[derive(Debug, Default)]
pub(crate) struct Voters {
    next: u64,
    /// The voters of each group when it was first observed.
    first: BTreeMap<u32, Vec<u64>>,
}

/// A leader's term and the voters of its group. The voters are `None` during a membership change.
type LeaderView = (u64, Option<Vec<u64>>);

impl Voters {
    /// Samples all groups and returns a violation, if any. The check is skipped while a node is down, because its logs
    /// cannot be inspected. A spare host has no logs.
    pub(crate) fn look(&mut self, world: &SimWorld) -> Option<String> {
        if world.now < self.next {
            return None;
        }
        self.next = world.now + CHECK_INTERVAL;
        let mut last = BTreeMap::new();
        let mut leaders: BTreeMap<u32, LeaderView> = BTreeMap::new();
        let mut maps = Vec::new();
        for host in world.nodes().filter(|it| world.hosts[*it].has_booted) {
            let is_corrupt = world.hosts[host].damage().is_some();
            let alive = world.hosts[host].alive().filter(|_| !is_corrupt)?;
            maps.extend(alive.router.map());
            for name in alive.replicas.stored() {
                let Some(running) = alive.replicas.group(name.0, name.1) else {
                    // The replica is still starting.
                    last.insert(name, u64::MAX);
                    continue;
                };
                last.insert(name, running.progress().last);
                let leadership = running.leadership();
                if let Some(members) = running.members().filter(|_| leadership.here) {
                    let is_settled = !members.may_have(0);
                    let voters = is_settled.then(|| members.voters.into_iter().collect());
                    // A replica that was paused may still believe that it leads.
                    let led = (leadership.term, voters);
                    let known = leaders.entry(running.id()).or_default();
                    *known = led.max(std::mem::take(known));
                }
            }
        }
        // Nodes delete a removed group at different times.
        leaders.retain(|group, _| !maps.iter().any(|map| map.is_gone(GroupId(*group))));
        leaders.into_iter().find_map(|(group, (_, voters))| {
            let voters = voters?;
            let first = self.first.entry(group).or_insert_with(|| voters.clone());
            let has_nothing = |voter: &&u64| {
                let last = last.get(&(group, **voter));
                !first.contains(*voter) && last.is_none_or(|at| *at == 0)
            };
            let voter = voters.iter().find(has_nothing)?;
            Some(format!(
                "group {group}: replica {voter} is a voter but has no log"
            ))
        })
    }
}
