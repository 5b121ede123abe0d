//! Cancels an operation at each of its await points, and checks what remains (`tests/lib/cancellation/README.md`).

mod checker;
mod gauges;
mod records;
mod trial;

pub use checker::CancellationChecker;
pub use gauges::ResourceGauges;
pub use trial::{CancellationTrial, SETTLE, TrialError, TrialResult};
