//! Ages the history holds on the placement leader, and describes their changes.
//!
//! TTLs run on the monotonic clock. A new leader continues from the last checkpoint, so a hold can expire late but never early.

use std::collections::BTreeMap;
use std::time::Duration;

use caucus_api::holds::{HistoryHolds, HoldCheckpoint, HoldEvent};
use tokio::time::Instant;

/// The part of a TTL that a change of leader can add.
const CHECKPOINT_EVERY_S: u32 = 60;

/// The state of one leadership.
#[derive(Default)]
pub(crate) struct HoldTracker {
    seen: Option<HistoryHolds>,
    /// The end of each hold and of the pause, by its serial number.
    ends: BTreeMap<u64, Instant>,
}

impl HoldTracker {
    /// Records the current holds, and returns their changes since the last call.
    pub(crate) fn observe(&mut self, state: &HistoryHolds, now: Instant) -> Vec<HoldEvent> {
        let before = self.seen.replace(state.clone()).unwrap_or_else(|| {
            // The previous leader may not have reported a broken hold.
            let mut intact = state.clone();
            for hold in &mut intact.holds {
                hold.is_broken = false;
            }
            intact
        });
        let events = self.changes(&before, state, now);
        let end = |hold: HoldCheckpoint| {
            let end = self.ends.get(&hold.serial).copied();
            (
                hold.serial,
                end.unwrap_or(now + Duration::from_secs(hold.remaining_s.into())),
            )
        };
        self.ends = state.timers().map(end).collect();
        events
    }

    /// Returns the checkpoints that are due.
    pub(crate) fn checkpoints(&self, now: Instant) -> Vec<HoldCheckpoint> {
        let holds = self.seen.iter().flat_map(|state| state.timers());
        let due = holds.filter_map(|hold| {
            let rest = self.ends.get(&hold.serial)?.saturating_duration_since(now);
            let (serial, remaining_s) = (hold.serial, rest.as_secs_f64().ceil() as u32);
            let is_due = remaining_s == 0 || remaining_s + CHECKPOINT_EVERY_S <= hold.remaining_s;
            is_due.then_some(HoldCheckpoint {
                serial,
                remaining_s,
            })
        });
        due.collect()
    }

    fn changes(&self, before: &HistoryHolds, state: &HistoryHolds, now: Instant) -> Vec<HoldEvent> {
        let mut events = Vec::new();
        let mut add = |is_loss, message| events.push(HoldEvent { is_loss, message });
        if before.is_enabled != state.is_enabled {
            let verb = if state.is_enabled {
                "enabled"
            } else {
                "disabled"
            };
            add(false, format!("History holds were {verb}"));
        }
        if before.is_overridden != state.is_overridden {
            let verb = if state.is_overridden {
                "overrides"
            } else {
                "no longer overrides"
            };
            add(
                false,
                format!("A shortage of disk space {verb} the history holds"),
            );
        }
        for old in before
            .holds
            .iter()
            .filter(|old| state.get(&old.name).is_none())
        {
            let has_expired = self.ends.get(&old.serial).is_some_and(|end| *end <= now);
            let verb = if has_expired {
                "expired"
            } else {
                "was released"
            };
            add(has_expired, format!("The hold {} {verb}", old.name));
        }
        for hold in &state.holds {
            let (name, old) = (&hold.name, before.get(&hold.name));
            if old.is_none() {
                add(
                    false,
                    format!("The hold {name} was taken at revision {}", hold.revision),
                );
            }
            if hold.is_broken && old.is_none_or(|old| !old.is_broken) {
                add(
                    true,
                    format!("The hold {name} is broken: its history was removed"),
                );
            }
        }
        events
    }
}

#[cfg(test)]
mod tests {
    use caucus_api::holds::{HoldCommand, NewHold};

    use super::*;

    /// Returns the second in which a hold of 1,000 s expires if each leader lasts `term_s`, and the number of checkpoints.
    fn expiry(term_s: u64) -> (u64, usize) {
        let (mut state, start) = (HistoryHolds::default(), Instant::now());
        let hold = NewHold {
            name: "a".to_owned(),
            revision: 1,
            ttl_s: 1000,
        };
        for command in [HoldCommand::Enable(true), HoldCommand::Take(hold)] {
            state.apply(&command).unwrap();
        }
        let (mut tracker, mut count) = (HoldTracker::default(), 0);
        for second in 0..10_000 {
            let now = start + Duration::from_secs(second);
            if second % term_s == 0 {
                tracker = HoldTracker::default();
            }
            assert_eq!(tracker.observe(&state, now), []);
            for checkpoint in tracker.checkpoints(now) {
                count += 1;
                state.apply(&HoldCommand::Checkpoint(checkpoint)).unwrap();
            }
            if state.holds.is_empty() {
                assert!(tracker.observe(&state, now)[0].is_loss);
                return (second, count);
            }
        }
        panic!("the hold never expires");
    }

    #[test]
    fn a_hold_expires_after_its_ttl_despite_leader_changes() {
        assert_eq!(expiry(10_000), (1000, 17));
        assert_eq!(expiry(100), (1640, 17));
    }

    #[test]
    fn a_new_leader_continues_the_pause_after_a_recovery() {
        let (mut state, start) = (HistoryHolds::default(), Instant::now());
        state.start_pause();
        for _ in 0..4 {
            assert_eq!(state.apply(&HoldCommand::Remove(9)), Ok(false));
            let mut tracker = HoldTracker::default();
            assert_eq!(tracker.observe(&state, start), []);
            for checkpoint in tracker.checkpoints(start + Duration::from_secs(3600)) {
                state.apply(&HoldCommand::Checkpoint(checkpoint)).unwrap();
            }
        }
        assert_eq!(state.apply(&HoldCommand::Remove(9)), Ok(true));
    }
}
