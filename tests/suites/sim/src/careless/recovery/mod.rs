//! The recovery scenario: the operator changes the cluster while a node is down, and then a quorum is lost.
//!
//! ```text
//!  absence ─▶ loss ─▶ attempts ─┬─ completed ─▶ the lost nodes return, and must stop ─┬─▶ advice ─▶ invariants
//!                               ├─ refused ───▶ the lost nodes return, and rejoin ────┘
//!                               └─ stopped after fencing ─▶ the disks must have all data
//! ```

mod absence;
mod attempts;
mod copies;
mod fixtures;
mod hosts;
mod invariants;
mod reunion;
mod scenario;

pub(super) use self::scenario::run;
pub(crate) use self::scenario::{RECOVERY_COMPLETED, RECOVERY_PATHS};
