//! The open loop: requests start at their scheduled times, however long earlier requests take.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::error::RequestFailure;
use crate::tally::Tally;

/// The maximum number of outstanding requests in one series. A request beyond this limit fails without being sent.
const IN_FLIGHT_MAX: usize = 16_384;

/// The samples and failures of one measurement.
pub(super) struct Series {
    measured_from: Instant,
    pub(super) tally: RefCell<Tally>,
}

impl Series {
    /// Records the time since `due`, unless `due` is in the warm-up. A failure always counts.
    pub(super) fn record(&self, due: Instant, result: Result<(), RequestFailure>) {
        match result {
            Ok(()) if due < self.measured_from => {}
            Ok(()) => self.tally.borrow_mut().record_success(1, due.elapsed()),
            Err(failure) => self.fail(failure.message()),
        }
    }

    pub(super) fn fail(&self, message: &str) {
        self.tally.borrow_mut().record_failure(message, true);
    }
}

/// The timing of a run and all of its measurements.
pub(super) struct Schedule {
    begin: Instant,
    pub(super) measured_from: Instant,
    end: Cell<Option<Instant>>,
    ended: CancellationToken,
    pub(super) writes: Series,
    pub(super) watch_lag: Series,
    pub(super) progress: Series,
    pub(super) pod_list: Series,
    pub(super) api_server_start: Series,
    pub(super) compactions: Series,
    /// The delay between the scheduled and the actual start of each request.
    pub(super) send_delay: Series,
}

impl Schedule {
    /// Begins the warm-up now.
    pub(super) fn begin(warmup: Duration) -> Schedule {
        let begin = Instant::now();
        let measured_from = begin + warmup;
        let series = || Series {
            measured_from,
            tally: RefCell::new(Tally::new()),
        };
        Schedule {
            begin,
            measured_from,
            end: Cell::new(None),
            ended: CancellationToken::new(),
            writes: series(),
            watch_lag: series(),
            progress: series(),
            pod_list: series(),
            api_server_start: series(),
            compactions: series(),
            send_delay: series(),
        }
    }

    /// Ends the load. Requests that are already due are still sent.
    pub(super) fn end(&self) {
        self.end.set(Some(Instant::now()));
        self.ended.cancel();
    }

    pub(super) fn has_ended(&self) -> bool {
        self.end.get().is_some()
    }

    /// Waits until `due`. Returns `false` if the load ends first.
    pub(super) async fn reaches(&self, due: Instant) -> bool {
        self.ended.run_until_cancelled(sleep_until(due)).await;
        self.end.get().is_none_or(|end| due < end)
    }

    /// Starts `request(number, due)` at a constant rate until the load ends, then waits for the outstanding requests.
    ///
    /// Each request records its own result and enforces its own timeout.
    pub(super) async fn pace<F: Future<Output = ()> + 'static>(
        &self,
        per_s: f64,
        series: &Series,
        request: impl Fn(usize, Instant) -> F,
    ) {
        let mut in_flight = JoinSet::new();
        for number in 0.. {
            let due = self.begin + Duration::from_secs_f64(number as f64 / per_s);
            if !self.reaches(due).await {
                break;
            }
            while let Some(finished) = in_flight.try_join_next() {
                finished.expect("a request does not panic");
            }
            self.send_delay.record(due, Ok(()));
            if in_flight.len() < IN_FLIGHT_MAX {
                in_flight.spawn_local(request(number, due));
            } else {
                series.fail("too many requests are outstanding");
            }
        }
        in_flight.join_all().await;
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;

    #[tokio::test]
    async fn stalled_server_does_not_delay_requests_and_counts_toward_latency() {
        let schedule = Rc::new(Schedule::begin(Duration::ZERO));
        let stall = Duration::from_millis(100);
        let load = schedule.pace(100.0, &schedule.writes, |_, due| {
            let schedule = Rc::clone(&schedule);
            async move {
                schedule.ended.cancelled().await;
                schedule.writes.record(due, Ok(()));
            }
        });
        let end = async {
            sleep_until(schedule.begin + stall).await;
            schedule.end();
        };
        let tasks = tokio::task::LocalSet::new();
        tasks.run_until(async { tokio::join!(load, end) }).await;
        let tally = schedule.writes.tally.borrow();
        assert!(tally.requests >= 10, "{}", tally.requests);
        assert!(u128::from(tally.latency_us.max()) >= stall.as_micros());
    }
}
