//! Sends one chunk until each of its lines is written or has failed permanently.

use std::time::Duration;

use caucus_sdk::BatchRetries;
use hyper::Method;
use hyper::header::CONTENT_TYPE;
use serde_json::Value;

use super::super::lines::ImportLine;
use crate::endpoints::{Ask, Endpoints, Error, Problem};

/// The result of sending a chunk.
#[derive(Debug, Default)]
pub(super) struct ChunkOutcome {
    /// The chunk's keys, which later lines may be waiting for.
    pub(super) keys: Vec<String>,
    /// The number of written lines.
    pub(super) written: u64,
    /// The number of retried requests.
    pub(super) retries: u64,
    /// The number and the error of each failed line.
    pub(super) failed: Vec<(u64, String)>,
    /// The error that aborts the import, if any.
    pub(super) fatal_error: Option<String>,
}

/// Sends chunks.
#[derive(Debug)]
pub(super) struct Sender {
    endpoints: Endpoints,
    retry_timeout: Duration,
}

impl Sender {
    pub(super) fn new(endpoints: Endpoints, retry_timeout: Duration) -> Sender {
        Sender {
            endpoints,
            retry_timeout,
        }
    }

    /// Sends and retries the lines until all are resolved or the retry timeout expires.
    pub(super) async fn send(&self, lines: Vec<ImportLine>) -> ChunkOutcome {
        let keys = lines.iter().map(|line| line.key.clone()).collect();
        let mut outcome = ChunkOutcome {
            keys,
            ..ChunkOutcome::default()
        };
        let mut waiting = vec![lines];
        let mut retries = BatchRetries::new(&self.endpoints);
        while let Some(mut lines) = waiting.pop() {
            match self.write(&mut lines, &mut retries, &mut outcome).await {
                Ok(()) => {}
                // The SDK has stopped retrying, or no line can succeed.
                Err(error) if error.is_retryable() || error.code() == Some("not_signed_in") => {
                    let left = waiting.iter().flatten().chain(&lines);
                    outcome
                        .failed
                        .extend(left.map(|line| (line.number, error.to_string())));
                    outcome.fatal_error = Some(error.to_string());
                    break;
                }
                Err(error) if lines.len() == 1 => {
                    outcome.failed.push((lines[0].number, error.to_string()));
                }
                // One line fails the whole request, so bisect to find it.
                Err(_) => {
                    let second = lines.split_off(lines.len() / 2);
                    waiting.extend([second, lines]);
                }
            }
        }
        outcome.retries = retries.count();
        outcome
    }

    /// Writes the lines. After an error, `lines` holds the unresolved ones.
    async fn write(
        &self,
        lines: &mut Vec<ImportLine>,
        retries: &mut BatchRetries<'_>,
        outcome: &mut ChunkOutcome,
    ) -> Result<(), Error> {
        loop {
            let request = self.request(lines);
            let body = retries.send(&request).await?;
            let before = outcome.written;
            let error = match results(&body, lines.len()) {
                Some(results) => settle(lines, results, outcome),
                None => Some(Error::NoAnswer {
                    endpoint: self.endpoints.base(self.endpoints.in_use()).to_owned(),
                    reason: "the response is not a batch result".to_owned(),
                    unsent: false,
                }),
            };
            if outcome.written > before {
                retries.record_progress();
            }
            match error {
                Some(error) => retries.failed(&request, error).await?,
                None => return Ok(()),
            }
        }
    }

    /// The request is not `repeatable`, so each attempt gets its full timeout. An attempt that is abandoned earlier may
    /// still run, and overwrite a later line.
    fn request(&self, lines: &[ImportLine]) -> Ask {
        let operations: Vec<&str> = lines.iter().map(|line| line.operation.as_str()).collect();
        let body = format!("{{\"operations\":[{}]}}", operations.join(","));
        Ask::new(Method::POST, "/v1/batch".to_owned())
            .header(CONTENT_TYPE, "application/json")
            .expect("the header is valid")
            .body(body)
            .retry_for(self.retry_timeout)
    }
}

/// Moves the lines with a final result to the outcome, and returns the last error of the remaining lines.
fn settle(
    lines: &mut Vec<ImportLine>,
    results: Vec<Result<(), Problem>>,
    outcome: &mut ChunkOutcome,
) -> Option<Error> {
    let mut last = None;
    for (line, result) in std::mem::take(lines).into_iter().zip(results) {
        match result.map_err(Error::Refused) {
            Ok(()) => outcome.written += 1,
            Err(error) if error.is_retryable() => {
                last = Some(error);
                lines.push(line);
            }
            Err(error) => outcome.failed.push((line.number, error.to_string())),
        }
    }
    last
}

/// Parses the results of a batch. Returns `None` unless there is one result per operation.
fn results(body: &[u8], count: usize) -> Option<Vec<Result<(), Problem>>> {
    let mut response: Value = serde_json::from_slice(body).ok()?;
    let Value::Array(results) = response.get_mut("results")?.take() else {
        return None;
    };
    let read = |mut result: Value| match result.get_mut("error") {
        Some(error) => Err(serde_json::from_value(error.take()).unwrap_or_default()),
        None => Ok(()),
    };
    (results.len() == count).then(|| results.into_iter().map(read).collect())
}
