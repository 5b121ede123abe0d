//! History holds: the part of the catalog that decides how much history may be removed (placement/protocols/history-holds.md).
//!
//! ```text
//!  revisions ──── removable ──── hold ──────── floor ─────────▶
//!        removed      │  only for backups and undo  │  for all clients
//! ```

mod ages;

use prost::{Message, Oneof};

use self::ages::AgeSample;
pub use self::ages::RetentionTick;

/// The maximum number of holds.
pub const HOLDS_MAX: usize = 64;
/// The maximum length of a hold's name.
pub const HOLD_NAME_BYTES_MAX: usize = 255;
/// The maximum TTL of a hold: 30 days.
pub const HOLD_TTL_S_MAX: u32 = 30 * 86_400;
/// The name of the hold of scheduled backups.
pub const BACKUP_HOLD: &str = "scheduled-backups";
/// The time for which an operator can still undo the partly applied transactions of a group recovery.
pub const RECOVERY_PAUSE_S: u32 = 4 * 3600;
/// The maximum number of skipped ranges. Older ranges are merged, which keeps more history.
const SKIPS_MAX: usize = 64;

/// The holds of a cluster, and the revisions that bound its history.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct HistoryHolds {
    /// Whether holds can be taken, and a client's compaction only raises the floor.
    #[prost(bool, tag = "1")]
    pub is_enabled: bool,
    /// The highest floor that all groups enforce. It never decreases.
    #[prost(uint64, tag = "2")]
    pub floor: u64,
    /// The revision up to which groups may remove history. It never decreases, and passes no intact hold.
    #[prost(uint64, tag = "3")]
    pub removable: u64,
    /// Whether a nearly full disk overrides the holds and the retention period.
    #[prost(bool, tag = "4")]
    pub is_overridden: bool,
    /// The holds, sorted by name.
    #[prost(message, repeated, tag = "5")]
    pub holds: Vec<HistoryHold>,
    #[prost(uint64, tag = "6")]
    last_serial: u64,
    /// The rest of the pause of automatic compaction after a group recovery. It ages like a hold.
    #[prost(message, optional, tag = "7")]
    pub pause: Option<HoldCheckpoint>,
    /// Sorted by their ends. Ranges can overlap.
    #[prost(message, repeated, tag = "8")]
    skips: Vec<SkippedRevisions>,
    /// The revision at which the last full restore began. No undo returns to an earlier one.
    #[prost(uint64, tag = "9")]
    pub restored_at: u64,
    /// The samples of the retention clock, oldest first.
    #[prost(message, repeated, tag = "10")]
    ages: Vec<AgeSample>,
}

/// The revisions that an import, a restore or a new placement leader skips.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct SkippedRevisions {
    /// The last revision before the range.
    #[prost(uint64, tag = "1")]
    pub after: u64,
    /// The last revision of the range.
    #[prost(uint64, tag = "2")]
    pub through: u64,
}

/// Keeps the state at a revision, and all later changes.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct HistoryHold {
    /// The name, which the holder chooses.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The oldest revision that stays readable.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    /// The time after which the hold expires, unless it is taken again.
    #[prost(uint32, tag = "3")]
    pub ttl_s: u32,
    /// The rest of the TTL at the last checkpoint.
    #[prost(uint32, tag = "4")]
    pub remaining_s: u32,
    /// Changes whenever the hold is taken.
    #[prost(uint64, tag = "5")]
    pub serial: u64,
    /// Whether a physical compaction or a nearly full disk has removed its history. A broken hold keeps nothing.
    #[prost(bool, tag = "6")]
    pub is_broken: bool,
}

/// The arguments of [`HoldCommand::Take`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NewHold {
    /// See [`HistoryHold::name`].
    #[prost(string, tag = "1")]
    pub name: String,
    /// See [`HistoryHold::revision`].
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    /// See [`HistoryHold::ttl_s`].
    #[prost(uint32, tag = "3")]
    pub ttl_s: u32,
}

/// The arguments of [`HoldCommand::Checkpoint`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct HoldCheckpoint {
    /// See [`HistoryHold::serial`].
    #[prost(uint64, tag = "1")]
    pub serial: u64,
    /// The rest of the TTL. With 0, the hold expires.
    #[prost(uint32, tag = "2")]
    pub remaining_s: u32,
}

/// The envelope of a command.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct HoldRequest {
    /// `None` if the command comes from a later release. An empty request is a query.
    #[prost(oneof = "HoldCommand", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11")]
    pub command: Option<HoldCommand>,
}

/// A change to [`HistoryHolds`]. Every command is safe to repeat.
#[derive(Clone, PartialEq, Eq, Oneof)]
pub enum HoldCommand {
    /// Enables holds, or disables and releases them.
    #[prost(bool, tag = "1")]
    Enable(bool),
    /// Creates, moves or renews a hold.
    #[prost(message, tag = "2")]
    Take(NewHold),
    /// Releases the named hold, if it exists.
    #[prost(string, tag = "3")]
    Release(String),
    /// Records the passage of a hold's TTL.
    #[prost(message, tag = "4")]
    Checkpoint(HoldCheckpoint),
    /// Records that all groups enforce this floor.
    #[prost(uint64, tag = "5")]
    RaiseFloor(u64),
    /// Authorizes the removal of history up to this revision, as far as the holds and the pause allow.
    #[prost(uint64, tag = "6")]
    Remove(u64),
    /// Like `Remove`, but breaks the holds that are in the way.
    #[prost(uint64, tag = "7")]
    Force(u64),
    /// Records whether a nearly full disk overrides the holds.
    #[prost(bool, tag = "8")]
    Override(bool),
    /// Announces revisions that the retention policy must not count.
    #[prost(message, tag = "9")]
    Skip(SkippedRevisions),
    /// Records the revision at which a full restore begins.
    #[prost(uint64, tag = "10")]
    Restore(u64),
    /// Advances the retention clock, and records a revision at the new time.
    #[prost(message, tag = "11")]
    Tick(RetentionTick),
}

/// A change of the holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HoldEvent {
    /// Whether a hold has expired or is broken.
    pub is_loss: bool,
    /// One sentence, without a full stop.
    pub message: String,
}

/// What the collector on the placement leader has observed in one round.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HoldReport {
    /// The changes since the last round.
    pub events: Vec<HoldEvent>,
}

/// The reason why a hold cannot be taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HoldRefusal {
    /// Holds are disabled.
    #[error("history holds are disabled: run `caucus hold enable`")]
    Disabled,
    /// The name is invalid.
    #[error(
        "the name of a hold must have 1 to {HOLD_NAME_BYTES_MAX} bytes and no control characters"
    )]
    BadName,
    /// The TTL is invalid.
    #[error("the TTL of a hold must be between 1 second and 30 days")]
    BadTtl,
    /// The cluster has too many holds.
    #[error("the cluster already has {HOLDS_MAX} holds")]
    TooMany,
    /// The history below this revision may be removed at any time.
    #[error("history below revision {0} has been compacted")]
    Removed(u64),
}

impl HistoryHolds {
    /// Looks up a hold by name.
    pub fn get(&self, name: &str) -> Option<&HistoryHold> {
        self.holds.iter().find(|hold| hold.name == name)
    }

    /// Returns the highest revision up to `wanted` that the holds allow to be removed.
    pub fn limit(&self, wanted: u64) -> u64 {
        let intact = self.holds.iter().filter(|hold| !hold.is_broken);
        intact.map(|hold| hold.revision).fold(wanted, u64::min)
    }

    /// Starts or restarts the pause after a group recovery.
    pub fn start_pause(&mut self) {
        self.last_serial += 1;
        self.pause = Some(HoldCheckpoint {
            serial: self.last_serial,
            remaining_s: RECOVERY_PAUSE_S,
        });
    }

    /// Returns the last checkpoints of the holds and of the pause.
    pub fn timers(&self) -> impl Iterator<Item = HoldCheckpoint> {
        let holds = self.holds.iter().map(|hold| HoldCheckpoint {
            serial: hold.serial,
            remaining_s: hold.remaining_s,
        });
        holds.chain(self.pause)
    }

    /// Applies a command, and returns whether the state has changed.
    ///
    /// # Errors
    ///
    /// Returns the reason for refusing a hold. The state is unchanged.
    pub fn apply(&mut self, command: &HoldCommand) -> Result<bool, HoldRefusal> {
        let before = self.clone();
        match command {
            HoldCommand::Enable(is_enabled) => {
                self.is_enabled = *is_enabled;
                self.is_overridden &= is_enabled;
                self.holds.retain(|_| *is_enabled);
            }
            HoldCommand::Take(new) => self.take(new)?,
            HoldCommand::Release(name) => self.holds.retain(|hold| hold.name != *name),
            HoldCommand::Checkpoint(checkpoint) => self.age(*checkpoint),
            HoldCommand::RaiseFloor(floor) => self.floor = self.floor.max(*floor),
            HoldCommand::Remove(_) if self.pause.is_some() => {}
            HoldCommand::Remove(wanted) => self.removable = self.removable.max(self.limit(*wanted)),
            HoldCommand::Force(revision) => {
                self.removable = self.removable.max(*revision);
                for hold in &mut self.holds {
                    hold.is_broken |= hold.revision < *revision;
                }
            }
            HoldCommand::Override(is_on) => self.is_overridden = *is_on && self.is_enabled,
            HoldCommand::Skip(range) => self.skip(*range),
            HoldCommand::Restore(revision) => self.restored_at = self.restored_at.max(*revision),
            HoldCommand::Tick(tick) => self.tick(*tick),
        }
        // A removal raises the floor of every group too.
        self.floor = self.floor.max(self.removable);
        caucus_sync::invariant!(
            self.limit(self.removable) == self.removable,
            "a removal must not pass an intact hold (placement/protocols/history-holds.md)"
        );
        Ok(*self != before)
    }

    /// Returns the distance below `newest` that contains `count` revisions besides the skipped ones.
    pub fn distance_of(&self, count: u64, newest: u64) -> u64 {
        let (mut at, mut rest) = (newest, count);
        // A range that ends above `newest` has only been announced.
        for range in self.skips.iter().rev().filter(|it| it.through <= newest) {
            let used = at.saturating_sub(range.through);
            if used >= rest {
                break;
            }
            (at, rest) = (at.min(range.after), rest - used);
        }
        (newest - at).saturating_add(rest)
    }

    fn skip(&mut self, range: SkippedRevisions) {
        if range.after >= range.through || self.skips.contains(&range) {
            return;
        }
        self.skips.push(range);
        self.skips.sort_by_key(|it| it.through);
        if self.skips.len() > SKIPS_MAX {
            let oldest = self.skips.remove(0);
            self.skips[0].after = self.skips[0].after.min(oldest.after);
        }
    }

    fn age(&mut self, checkpoint: HoldCheckpoint) {
        let remains = |serial: u64, remaining_s: &mut u32| {
            if serial == checkpoint.serial {
                *remaining_s = checkpoint.remaining_s.min(*remaining_s);
            }
            *remaining_s > 0
        };
        self.holds
            .retain_mut(|it| remains(it.serial, &mut it.remaining_s));
        self.pause
            .take_if(|it| !remains(it.serial, &mut it.remaining_s));
    }

    fn take(&mut self, new: &NewHold) -> Result<(), HoldRefusal> {
        let place = self.holds.binary_search_by(|hold| hold.name.cmp(&new.name));
        if !(1..=HOLD_NAME_BYTES_MAX).contains(&new.name.len())
            || new.name.contains(char::is_control)
        {
            return Err(HoldRefusal::BadName);
        } else if !(1..=HOLD_TTL_S_MAX).contains(&new.ttl_s) {
            return Err(HoldRefusal::BadTtl);
        } else if !self.is_enabled {
            return Err(HoldRefusal::Disabled);
        } else if new.revision < self.removable {
            return Err(HoldRefusal::Removed(self.removable));
        } else if place.is_err() && self.holds.len() >= HOLDS_MAX {
            return Err(HoldRefusal::TooMany);
        }
        self.last_serial += 1;
        let hold = HistoryHold {
            name: new.name.clone(),
            revision: new.revision,
            ttl_s: new.ttl_s,
            remaining_s: new.ttl_s,
            serial: self.last_serial,
            is_broken: false,
        };
        match place {
            Ok(at) => self.holds[at] = hold,
            Err(at) => self.holds.insert(at, hold),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::HoldCommand::{Checkpoint, Enable, Force, RaiseFloor, Release, Remove, Take};
    use super::*;

    fn take(name: &str, revision: u64, ttl_s: u32) -> HoldCommand {
        let name = name.to_owned();
        Take(NewHold {
            name,
            revision,
            ttl_s,
        })
    }

    fn after(commands: &[HoldCommand]) -> HistoryHolds {
        let mut state = HistoryHolds::default();
        for command in [&[Enable(true)], commands].concat() {
            state.apply(&command).unwrap();
        }
        state
    }

    #[test]
    fn skipped_revisions_are_not_counted() {
        let mut state = HistoryHolds::default();
        for (after, through) in [(100, 1000), (102, 1000), (1010, 2000), (5, 9000)] {
            let skip = HoldCommand::Skip(SkippedRevisions { after, through });
            assert_eq!(state.apply(&skip), Ok(true));
        }
        let oldest = [0, 5, 12, 50].map(|count| 2005 - state.distance_of(count, 2005));
        assert_eq!(oldest, [2005, 2000, 1003, 65]);
        (1..200).for_each(|through| state.skip(SkippedRevisions { after: 0, through }));
        assert_eq!(state.skips.len(), SKIPS_MAX);
    }

    #[test]
    fn a_removal_stops_at_the_oldest_intact_hold() {
        let mut state = after(&[take("a", 5, 9), take("b", 7, 9), RaiseFloor(20), Remove(20)]);
        assert_eq!((state.removable, state.floor), (5, 20));
        assert_eq!(state.apply(&take("c", 4, 9)), Err(HoldRefusal::Removed(5)));
        assert_eq!(state.apply(&RaiseFloor(3)), Ok(false));
        for (command, removable) in [(Force(6), 7), (Release("b".to_owned()), 20)] {
            assert_eq!(state.apply(&command), Ok(true));
            assert_eq!(state.apply(&Remove(20)), Ok(true));
            assert_eq!(state.removable, removable);
        }
        assert!(state.get("a").unwrap().is_broken);
    }

    #[test]
    fn a_checkpoint_from_before_a_renewal_has_no_effect() {
        let expire = |serial| {
            Checkpoint(HoldCheckpoint {
                serial,
                remaining_s: 0,
            })
        };
        let mut state = after(&[take("a", 5, 9), take("a", 6, 9)]);
        assert_eq!(state.apply(&expire(1)), Ok(false));
        assert_eq!(state.apply(&expire(2)), Ok(true));
        assert_eq!(state.holds, []);
    }

    #[test]
    fn holds_are_bounded() {
        let all: Vec<_> = (0..HOLDS_MAX).map(|n| take(&n.to_string(), 1, 9)).collect();
        let mut state = after(&all);
        for (command, refusal) in [
            (take("more", 1, 9), HoldRefusal::TooMany),
            (take("", 1, 9), HoldRefusal::BadName),
            (take("a\n", 1, 9), HoldRefusal::BadName),
            (take(&"a".repeat(256), 1, 9), HoldRefusal::BadName),
            (take("7", 1, 0), HoldRefusal::BadTtl),
            (take("7", 1, HOLD_TTL_S_MAX + 1), HoldRefusal::BadTtl),
        ] {
            assert_eq!(state.apply(&command), Err(refusal));
        }
        assert_eq!(state.apply(&take("7", 2, HOLD_TTL_S_MAX)), Ok(true));
        assert_eq!(state.apply(&Enable(false)), Ok(true));
        assert_eq!(state.holds, []);
        assert_eq!(state.apply(&take("7", 2, 9)), Err(HoldRefusal::Disabled));
    }
}
