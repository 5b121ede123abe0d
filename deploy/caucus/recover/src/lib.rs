//! Offline recovery (`caucus recover`): turns the stores of stopped nodes into an ordinary backup.
//!
//! ```text
//!  survivors ─▶ selection ─▶ replay ─▶ ownership ─▶ cut ─▶ report ─▶ export
//!               the best     into an   one source   whole cross-group
//!               replica      overlay   per range    transactions only
//! ```
//!
//! [`OfflineRecovery`] reads any engine's snapshot and writes only to a scratch engine, so the simulator runs it on
//! in-memory disks. [`run`] adds data directories, the confirmation and the destination. deploy/caucus/protocols/offline-recovery.md lists the rules,
//! under "Offline recovery".

mod command;
mod conflicts;
mod cut;
mod directory;
mod error;
mod evidence;
mod export;
mod overlay;
mod ownership;
mod plan;
mod replay;
mod report;
mod scratch;
mod selection;
mod source;
#[cfg(test)]
mod tests;

pub use command::{RecoverArgs, run};
pub use error::RecoverError;
pub use plan::{OfflineRecovery, RecoveryOptions};
pub use report::{GroupRecovery, MissingGroup, RecoveryReport};
pub use selection::{CheckProgress, Survivor};
