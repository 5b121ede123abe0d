//! Sends one chunk until each of its lines is written or has failed permanently.

use std::time::{Duration, Instant};

use caucus_sdk::Backoff;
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

/// The result of one request.
enum BatchAttempt {
    /// One result per line, in order.
    Responded(Vec<Result<(), Problem>>),
    /// The whole request was rejected with a non-retryable error.
    Refused(Problem),
    /// The outcome is unknown. A retry may succeed, later or at another endpoint.
    Later(String),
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
        let mut progress = Instant::now();
        let mut backoff = Backoff::default();
        while let Some(lines) = waiting.pop() {
            let (left, reason) = match self.attempt(&lines).await {
                BatchAttempt::Responded(results) => {
                    let before = outcome.written;
                    let kept = settle(lines, results, &mut outcome);
                    if outcome.written > before {
                        (progress, backoff) = (Instant::now(), Backoff::default());
                    }
                    kept
                }
                BatchAttempt::Refused(problem) if lines.len() == 1 => {
                    outcome.failed.push((lines[0].number, problem.to_string()));
                    continue;
                }
                // One line fails the whole request, so bisect to find it.
                BatchAttempt::Refused(_) => {
                    let mut first = lines;
                    let second = first.split_off(first.len() / 2);
                    waiting.extend([second, first]);
                    continue;
                }
                BatchAttempt::Later(reason) => (lines, reason),
            };
            if left.is_empty() {
                continue;
            }
            if progress.elapsed() >= self.retry_timeout {
                waiting.push(left);
                let lines = waiting.iter().flatten();
                outcome
                    .failed
                    .extend(lines.map(|line| (line.number, reason.clone())));
                outcome.fatal_error = Some(reason);
                return outcome;
            }
            outcome.retries += 1;
            waiting.push(left);
            tokio::time::sleep(backoff.pause()).await;
        }
        outcome
    }

    async fn attempt(&self, lines: &[ImportLine]) -> BatchAttempt {
        let operations: Vec<&str> = lines.iter().map(|line| line.operation.as_str()).collect();
        let body = format!("{{\"operations\":[{}]}}", operations.join(","));
        let request = Ask::new(Method::POST, "/v1/batch".to_owned())
            .header(CONTENT_TYPE, "application/json")
            .expect("the header is valid")
            .body(body);
        match self.endpoints.send(&request.fail_fast()).await {
            Ok(body) => match results(&body, lines.len()) {
                Some(results) => BatchAttempt::Responded(results),
                None => BatchAttempt::Later("the response is not a batch result".to_owned()),
            },
            Err(Error::Refused(problem)) if !problem.retryable => BatchAttempt::Refused(problem),
            Err(error) => BatchAttempt::Later(error.to_string()),
        }
    }
}

/// Records the final results, and returns the lines to retry with the last error.
fn settle(
    lines: Vec<ImportLine>,
    results: Vec<Result<(), Problem>>,
    outcome: &mut ChunkOutcome,
) -> (Vec<ImportLine>, String) {
    let mut left = Vec::new();
    let mut reason = String::new();
    for (line, result) in lines.into_iter().zip(results) {
        match result {
            Ok(()) => outcome.written += 1,
            Err(problem) if problem.retryable => {
                reason = problem.to_string();
                left.push(line);
            }
            Err(problem) => outcome.failed.push((line.number, problem.to_string())),
        }
    }
    (left, reason)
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
