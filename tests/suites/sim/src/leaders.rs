//! Tracks the leaders during a run and checks Raft's election safety: each term has at most one leader.

use std::collections::BTreeMap;

use crate::wire::HostId;
use crate::world::SimWorld;

/// The sampling interval, in ms. A leader stays in office for longer than this.
const CHECK_INTERVAL: u64 = 20;

/// The leaders observed so far.
#[derive(Debug, Default)]
pub(crate) struct Leaders {
    /// The leading replica, by group and term.
    seen: BTreeMap<(u32, u64), u64>,
    /// The most recently discovered leader of each group: when it was first seen, and on which host.
    newest: BTreeMap<u32, (u64, HostId)>,
    next: u64,
}

impl Leaders {
    /// Returns the time in ms at which a group's latest leader was first seen, and its host.
    pub(crate) fn newest(&self, group: u32) -> Option<(u64, HostId)> {
        self.newest.get(&group).copied()
    }

    /// Samples all replicas and returns the violations.
    pub(crate) fn look(&mut self, world: &SimWorld) -> Vec<String> {
        if world.now < self.next {
            return Vec::new();
        }
        self.next = world.now + CHECK_INTERVAL;
        let mut wrong = Vec::new();
        for host in world.nodes() {
            let Some(alive) = world.hosts[host].alive() else {
                continue;
            };
            for (group, replica) in alive.replicas.stored() {
                let running = alive.replicas.group(group, replica);
                let Some(leadership) = running.map(|running| running.leadership()) else {
                    continue;
                };
                if leadership.here {
                    if !self.seen.contains_key(&(group, leadership.term)) {
                        self.newest.insert(group, (world.now, host));
                    }
                    wrong.extend(self.note(group, leadership.term, replica));
                }
            }
        }
        wrong
    }

    fn note(&mut self, group: u32, term: u64, replica: u64) -> Option<String> {
        let first = *self.seen.entry((group, term)).or_insert(replica);
        (first != replica).then(|| {
            format!("group {group}: replicas {first} and {replica} both led in term {term}")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_leaders_in_one_term_are_detected() {
        let mut leaders = Leaders::default();
        let notes = [(1, 1, 7), (1, 1, 7), (2, 1, 8), (1, 2, 8), (1, 3, 7)];
        for (group, term, replica) in notes {
            assert_eq!(leaders.note(group, term, replica), None);
        }
        let wrong = leaders
            .note(1, 2, 7)
            .expect("the term already has another leader");
        assert!(
            wrong.contains("replicas 8 and 7 both led in term 2"),
            "{wrong}"
        );
    }
}
