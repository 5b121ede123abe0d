//! The careless operator, who sends any command at any moment, and then follows the advice of the status.
//!
//! ```text
//!  episode    faults and commands ─▶ status ─▶ one remedy ─▶ status ─▶ … ─▶ healthy, and no work is left
//!  monitor    ━━━━━━━━━━━━━━━━━━━━━━━━ every new replica and every new set of voters ━━━━━━━━━━━━━━━━━━━━
//! ```
//!
//! The rules compare the product's claims with the simulator's own knowledge of the faults.

mod advice;
mod cluster;
mod commands;
mod machines;
mod monitor;
mod recovery;
mod remedies;
mod run;
mod work;

pub(crate) use self::recovery::{RECOVERY_COMPLETED, RECOVERY_PATHS};
pub(crate) use self::run::{rare_paths, simulate};
