//! Sends one chunk until each of its lines is written or has failed permanently.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use caucus_http_types::batch::{BatchDone, BatchOperation, BatchRequest, BatchResult};
use caucus_http_types::txn::TxnDone;
use caucus_sdk::BatchRetries;
use hyper::Method;
use hyper::header::CONTENT_TYPE;

use super::super::lines::ImportLine;
use super::conditional;
use crate::endpoints::{ApiRequest, Endpoints, Error};
use crate::request::body;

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

/// The failure of a batch, or of some of its lines.
struct BatchFailure {
    error: Error,
    /// Whether a failed line may have been written.
    is_unknown: bool,
}

impl From<Error> for BatchFailure {
    fn from(error: Error) -> BatchFailure {
        let is_unknown = match &error {
            Error::NoAnswer { unsent, .. } => !unsent,
            Error::Refused(problem) => problem.code != "limit_reached",
        };
        BatchFailure { error, is_unknown }
    }
}

/// Sends chunks.
#[derive(Debug)]
pub(super) struct Sender {
    endpoints: Endpoints,
    retry_timeout: Duration,
    /// Set after a refused read, so that the audit log does not get a refusal for each chunk.
    lacks_read_permission: AtomicBool,
}

impl Sender {
    pub(super) fn new(endpoints: Endpoints, retry_timeout: Duration) -> Sender {
        Sender {
            endpoints,
            retry_timeout,
            lacks_read_permission: AtomicBool::new(false),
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
                Err(error) if ends_import(&error) => {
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
        let mut revision = self.read_revision(&lines[0], retries).await?;
        while !lines.is_empty() {
            let request = self.request(lines);
            // Only `retries` repeats a request whose outcome is unknown.
            let response = match revision {
                Some(_) => self.endpoints.send(&request).await,
                None => retries.send(&request).await,
            };
            let before = outcome.written;
            let failure = match response {
                Ok(body) => self.settle(lines, &body, outcome),
                Err(error) if error.is_retryable() && revision.is_some() => Some(error.into()),
                Err(error) => return Err(error),
            };
            if outcome.written > before {
                retries.record_progress();
            }
            let Some(BatchFailure { error, is_unknown }) = failure else {
                break;
            };
            retries.failed(&request, error).await?;
            if let Some(sent_after) = revision.filter(|_| is_unknown) {
                let rewritten = self.rewrite(lines, sent_after, retries, outcome).await;
                // A batch can still write the remaining lines, or else reports their errors.
                revision = unless_refused(rewritten)?.and(revision);
            }
        }
        Ok(())
    }

    /// Returns the current revision, or `None` if the user cannot retry the line with a condition.
    async fn read_revision(
        &self,
        line: &ImportLine,
        retries: &mut BatchRetries<'_>,
    ) -> Result<Option<u64>, Error> {
        if self.lacks_read_permission.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let request = conditional::read_revision(line).retry_for(self.retry_timeout);
        let response = retries.send(&request).await;
        if matches!(&response, Err(error) if error.code() == Some("permission_denied")) {
            self.lacks_read_permission.store(true, Ordering::Relaxed);
        }
        let body = unless_refused(response)?;
        let done = body.and_then(|body| serde_json::from_slice::<TxnDone>(&body).ok());
        Ok(done.map(|done| done.revision))
    }

    /// Completes the lines of a batch that was sent after `revision` and may have been applied.
    async fn rewrite(
        &self,
        lines: &mut Vec<ImportLine>,
        revision: u64,
        retries: &mut BatchRetries<'_>,
        outcome: &mut ChunkOutcome,
    ) -> Result<(), Error> {
        while let Some(line) = lines.last() {
            let request = conditional::put_unless_written(line, revision);
            retries.send(&request.retry_for(self.retry_timeout)).await?;
            retries.record_progress();
            outcome.written += 1;
            lines.pop();
        }
        Ok(())
    }

    /// Moves the lines with a final result to the outcome, and returns the failure of the remaining lines.
    fn settle(
        &self,
        lines: &mut Vec<ImportLine>,
        body: &[u8],
        outcome: &mut ChunkOutcome,
    ) -> Option<BatchFailure> {
        let Some(results) = results(body, lines.len()) else {
            return Some(BatchFailure::from(Error::NoAnswer {
                endpoint: self.endpoints.base(self.endpoints.in_use()).to_owned(),
                reason: "the response is not a batch result".to_owned(),
                unsent: false,
            }));
        };
        let (mut last, mut is_unknown) = (None, false);
        for (line, result) in std::mem::take(lines).into_iter().zip(results) {
            match result {
                Ok(()) => outcome.written += 1,
                Err(failure) if failure.error.is_retryable() => {
                    is_unknown |= failure.is_unknown;
                    last = Some(failure.error);
                    lines.push(line);
                }
                Err(failure) => outcome
                    .failed
                    .push((line.number, failure.error.to_string())),
            }
        }
        last.map(|error| BatchFailure { error, is_unknown })
    }

    /// The request is not `repeatable`, so each attempt gets its full timeout. An attempt that is abandoned earlier may
    /// still run, and overwrite a later line.
    fn request(&self, lines: &[ImportLine]) -> ApiRequest {
        let puts = lines.iter().map(ImportLine::put);
        let operations = puts.map(BatchOperation::Put).collect();
        ApiRequest::new(Method::POST, "/v1/batch".to_owned())
            .header(CONTENT_TYPE, "application/json")
            .expect("the header is valid")
            .body(body(&BatchRequest { operations }))
            .retry_for(self.retry_timeout)
    }
}

/// Whether the SDK has stopped retrying, or no line can succeed.
fn ends_import(error: &Error) -> bool {
    error.is_retryable() || error.code() == Some("not_signed_in")
}

/// Converts an error that concerns only this request to `None`.
fn unless_refused<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if !ends_import(&error) => Ok(None),
        result => result.map(Some),
    }
}

/// Parses the results of a batch. Returns `None` unless there is one result per operation.
fn results(body: &[u8], count: usize) -> Option<Vec<Result<(), BatchFailure>>> {
    let BatchDone { results, .. } = serde_json::from_slice(body).ok()?;
    let read = |result: BatchResult| match result.error {
        Some(problem) => Err(BatchFailure {
            is_unknown: !problem.is_not_applied(),
            error: Error::Refused(problem.into()),
        }),
        None => Ok(()),
    };
    (results.len() == count).then(|| results.into_iter().map(read).collect())
}
