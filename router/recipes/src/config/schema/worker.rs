//! Runs validations on a separate thread, one at a time, so that they cannot starve other requests.

use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::Record;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout_at};

use super::compiled::CompiledSchema;
use super::violation::{Violations, printable};
use crate::config::{Error, Path};
use crate::metrics::CONFIG_VALIDATION_SECONDS;

/// The time limit of one validation, for all of its schemas and values.
const TIME_LIMIT: Duration = Duration::from_secs(2);
/// The maximum number of validations that run or wait.
const QUEUE_MAX: usize = 256;
/// The stack suffices for a value at the parser's depth limit with the deepest allowed references at each level. Only
/// the used pages take memory.
pub(super) const STACK_BYTES: usize = 64 << 20;

static QUEUE: Semaphore = Semaphore::const_new(QUEUE_MAX);
static RUNNING: Semaphore = Semaphore::const_new(1);

/// A schema with the values that must match it.
pub(super) struct Job {
    pub(super) path: Path,
    pub(super) schema: Bytes,
    pub(super) values: Vec<(Path, Record)>,
}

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
    let result = run(jobs, start + TIME_LIMIT);
    let label = match &result {
        Ok(()) => "valid",
        Err(Error::SchemaViolation(_)) => "violation",
        Err(Error::ValidationLimit { .. }) => "limit",
        Err(_) => "invalid_schema",
    };
    metrics::histogram!(CONFIG_VALIDATION_SECONDS, "result" => label)
        .record(start.elapsed().as_secs_f64());
    result
}

pub(super) fn run(jobs: &[Job], deadline: Instant) -> Result<(), Error> {
    let mut violations = Violations::default();
    'jobs: for job in jobs {
        let schema =
            CompiledSchema::new(&job.schema, deadline).map_err(|why| Error::InvalidSchema {
                path: job.path.to_string(),
                why: printable(&why),
            })?;
        for (path, record) in &job.values {
            let validated = schema.validate(path, record, deadline, &mut violations);
            validated.map_err(|exceeded| Error::ValidationLimit {
                path: path.to_string(),
                why: exceeded.to_string(),
            })?;
            if violations.is_full() {
                break 'jobs;
            }
        }
    }
    match violations.0.is_empty() {
        true => Ok(()),
        false => Err(Error::SchemaViolation(violations)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An input is a schema, and on the next line a value.
    #[test]
    fn fuzz_config_schemas() {
        let corpus = [
            "{\"properties\": {\"a\": {\"$ref\": \"#/$defs/b%20c\"}}, \"$defs\": {\"b c\": {\"minimum\": 1}}}\n{\"a\": 2}",
            "{\"items\": {\"anyOf\": [{\"pattern\": \"^[a-z]{1,9}\\\\d+$\"}, {\"enum\": [1, null]}]}}\n[\"a1\", 1]",
        ];
        let is_valid = |text: &str| {
            let (schema, value) = text.split_once('\n').unwrap_or((text, "1"));
            let path = Path::parse("app/a").expect("a path");
            let record = Record {
                value: value.to_owned().into(),
                content_type: "application/json".to_owned(),
                ..Record::default()
            };
            let job = Job {
                path: path.clone(),
                schema: schema.to_owned().into(),
                values: vec![(path, record)],
            };
            run(&[job], Instant::now() + Duration::from_secs(3600)).is_ok()
        };
        let fuzzer = caucus_fuzz::Fuzzer::new(corpus)
            .cases(300)
            .cpu_max(TIME_LIMIT);
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
        let fuzzing = thread.spawn(move || fuzzer.run_text(is_valid));
        fuzzing.expect("a thread").join().expect("no case fails");
    }
}
