//! Runs validations on a few separate threads, so that they cannot starve other requests.

use caucus_access::Accessor;
use caucus_schema::{Job, STACK_BYTES, TIME_LIMIT};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::ValidationError;
use super::queue::{Claim, ValidationQueue};
use crate::config::Error;
use crate::metrics::CONFIG_VALIDATION_SECONDS;

static QUEUE: ValidationQueue = ValidationQueue::new();

/// Checks that each schema is valid, and that its values match it.
pub(super) async fn validate(
    accessor: &Accessor,
    jobs: Vec<Job>,
    deadline: Instant,
) -> Result<(), Error> {
    if jobs.is_empty() {
        return Ok(());
    }
    let claim = Claim {
        user: accessor.user_name().map(str::to_owned),
        schemas: jobs.iter().map(|job| job.path.clone()).collect(),
    };
    let work = move || run_measured(&jobs);
    run(&QUEUE, claim, deadline, deadline, work).await?
}

/// Runs blocking work on a thread if the queue admits it before `start_deadline`.
pub(super) async fn run<T: Send + 'static>(
    queue: &'static ValidationQueue,
    claim: Claim,
    start_deadline: Instant,
    deadline: Instant,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    let (place, started) = queue.join(claim).ok_or(Error::ValidatorBusy)?;
    let Ok(Ok(())) = timeout_at(start_deadline, started).await else {
        return Err(Error::ValidatorBusy);
    };
    let (sender, receiver) = oneshot::channel();
    let thread = std::thread::Builder::new().name("config-schema".to_owned());
    let spawned = thread.stack_size(STACK_BYTES).spawn(move || {
        // The place outlives a cancelled request.
        let _place = place;
        let _ = sender.send(work());
    });
    spawned.map_err(|_| Error::ValidatorBusy)?;
    let received = timeout_at(deadline, receiver).await;
    let received = received.map_err(|_| Error::ValidatorBusy)?;
    received.map_err(|_| Error::ValidatorFailed)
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
