//! Runs validations on a separate thread, one at a time, so that they cannot starve other requests.

use caucus_schema::{Job, STACK_BYTES, TIME_LIMIT};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout_at};

use super::ValidationError;
use crate::config::Error;
use crate::metrics::CONFIG_VALIDATION_SECONDS;

/// The maximum number of validations that run or wait.
const QUEUE_MAX: usize = 256;

static QUEUE: Semaphore = Semaphore::const_new(QUEUE_MAX);
static RUNNING: Semaphore = Semaphore::const_new(1);

/// Checks that each schema is valid, and that its values match it.
pub(super) async fn validate(jobs: Vec<Job>, deadline: Instant) -> Result<(), Error> {
    if jobs.is_empty() {
        return Ok(());
    }
    let _queued = QUEUE.try_acquire().map_err(|_| Error::ValidatorBusy)?;
    let running = timeout_at(deadline, RUNNING.acquire()).await;
    let running = running.map_err(|_| Error::ValidatorBusy)?;
    let (sender, receiver) = oneshot::channel();
    let thread = std::thread::Builder::new().name("config-schema".to_owned());
    let spawned = thread.stack_size(STACK_BYTES).spawn(move || {
        // The permit outlives a cancelled request.
        let _running = running;
        let _ = sender.send(run_measured(&jobs));
    });
    spawned.map_err(|_| Error::ValidatorBusy)?;
    let received = timeout_at(deadline, receiver).await;
    let received = received.map_err(|_| Error::ValidatorBusy)?;
    received.unwrap_or(Err(Error::ValidatorFailed))
}

fn run_measured(jobs: &[Job]) -> Result<(), Error> {
    let start = Instant::now();
    let result = caucus_schema::run(jobs, (start + TIME_LIMIT).into_std());
    let label = match &result {
        Ok(()) => "valid",
        Err(ValidationError::SchemaViolation(_)) => "violation",
        Err(ValidationError::ValidationLimit { .. }) => "limit",
        Err(ValidationError::InvalidSchema { .. }) => "invalid_schema",
    };
    metrics::histogram!(CONFIG_VALIDATION_SECONDS, "result" => label)
        .record(start.elapsed().as_secs_f64());
    Ok(result?)
}
