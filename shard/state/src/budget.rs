//! The limits of a scan.
//!
//! A listing starts on an async worker, where most finish in microseconds. A listing that exceeds the inline budget
//! restarts on a blocking thread, so that heartbeats, writes and point reads are not delayed. There it stops at its
//! deadline or when its caller cancels it.

use caucus_api::scan_cost;
use caucus_engine::Error;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The bytes that a scan may read on an async worker, and between two checks of its deadline.
const STEP_BYTES: usize = 512 << 10;
/// The bytes that a scan may read on an async worker while larger scans must wait.
const CHEAP_BYTES: usize = 4 << 10;
/// Added for each record, so that many small records cost as much as their processing does.
const RECORD_OVERHEAD_BYTES: usize = 64;

/// The reason a scan stopped without a result.
#[derive(Debug)]
pub enum Interrupted {
    /// The scan is too long for an async worker.
    TooLong,
    /// The deadline passed or the caller cancelled the request.
    Deadline,
    /// The engine failed.
    Engine(Error),
}

impl From<Error> for Interrupted {
    fn from(error: Error) -> Self {
        Interrupted::Engine(error)
    }
}

/// The work that a scan may still do.
#[derive(Debug)]
pub struct Budget {
    /// `None` on an async worker, which allows a single step.
    deadline: Option<Instant>,
    gone: Option<CancellationToken>,
    step_bytes: usize,
    scanned_bytes: u64,
}

impl Budget {
    /// Creates the budget of a scan on an async worker.
    pub fn inline() -> Budget {
        Budget {
            deadline: None,
            gone: None,
            step_bytes: 0,
            scanned_bytes: 0,
        }
    }

    /// Creates an inline budget that suffices only for a few records.
    pub fn cheap() -> Budget {
        Budget {
            step_bytes: STEP_BYTES - CHEAP_BYTES,
            ..Budget::inline()
        }
    }

    /// Creates the budget of a scan on a blocking thread.
    pub fn until(deadline: Instant) -> Budget {
        Budget {
            deadline: Some(deadline),
            ..Budget::inline()
        }
    }

    /// Also ends the scan when `gone` is cancelled.
    pub fn unless(self, gone: Option<CancellationToken>) -> Budget {
        Budget { gone, ..self }
    }

    /// Returns the cost of all charged records.
    pub fn scanned_bytes(&self) -> u64 {
        self.scanned_bytes
    }

    /// Charges one record whose key and value total `bytes`.
    pub fn spend(&mut self, bytes: usize) -> Result<(), Interrupted> {
        self.scanned_bytes += scan_cost::of_record(bytes);
        self.step_bytes += bytes + RECORD_OVERHEAD_BYTES;
        if self.step_bytes <= STEP_BYTES {
            return Ok(());
        }
        self.step_bytes = 0;
        let is_gone = self.gone.as_ref().is_some_and(|gone| gone.is_cancelled());
        match self.deadline {
            None => Err(Interrupted::TooLong),
            Some(deadline) if is_gone || Instant::now() >= deadline => Err(Interrupted::Deadline),
            Some(_) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_running_scan_ends_within_one_step_of_its_cancellation() {
        let (gone, deadline) = (
            CancellationToken::new(),
            Instant::now() + Duration::from_secs(3600),
        );
        let mut budget = Budget::until(deadline).unless(Some(gone.clone()));
        assert!(budget.spend(STEP_BYTES).is_ok());
        gone.cancel();
        assert!(matches!(
            budget.spend(STEP_BYTES),
            Err(Interrupted::Deadline)
        ));
    }
}
