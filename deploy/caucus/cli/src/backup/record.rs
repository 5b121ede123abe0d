//! The cluster's record of an unfinished restore or import, which stops its backups.

use std::time::Duration;

use caucus_http_types::backup::{RestoreState, RestoreStateChange, RestoreStateChanged};
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::remote::send_with_retry;
use crate::endpoints::{Cluster, Endpoints, Error};
use crate::fatal::Fatal;
use crate::notice;
use crate::request::{body, post};
use crate::signals::{Signals, terminate};

const NO_BACKUPS: &str =
    "the cluster takes no backups until another run completes, or until `caucus restore --abandon`";

/// The part of a restore or an import that writes to the cluster.
pub struct RecordedRestore<'a> {
    /// The target.
    pub cluster: &'a Cluster,
    /// The prefix of the written keys.
    pub prefix: &'a str,
    /// Whether the run replaces the cluster's history, which ends the chain of backups.
    pub replaces_history: bool,
    /// The operator's next step after an interruption.
    pub next_step: &'a str,
}

/// The facts that the end of a run depends on.
#[derive(Default)]
pub struct RestoreProgress {
    /// The token for further requests, once the run has enabled authentication.
    pub token: Option<String>,
    /// Whether the target is known to hold no keys of the source. A failure then leaves no record.
    pub is_clean: bool,
    is_unrecorded: bool,
}

impl RecordedRestore<'_> {
    /// Records the start, runs `write`, and records the end. After an error or a signal, the record remains. A signal
    /// ends the process, after a message with the next step.
    pub async fn run<T>(
        &self,
        write: impl AsyncFnOnce(&mut RestoreProgress) -> Result<T, Fatal>,
    ) -> Result<T, Fatal> {
        let endpoints = self.cluster.connect()?;
        let (mut signals, mut progress) = (Signals::listen()?, RestoreProgress::default());
        let done = tokio::select! {
            done = self.record(endpoints, write, &mut progress) => Ok(done),
            signal = signals.next() => Err(signal),
        };
        let effect = match progress.is_unrecorded {
            true => String::new(),
            false => format!("; {NO_BACKUPS}"),
        };
        match done {
            Ok(done) => done.map_err(|mut fatal| {
                fatal.message += &effect;
                fatal
            }),
            Err(signal) => {
                let step = self.next_step;
                notice!(
                    "error: the command was interrupted, so keys may be missing: {step}{effect}"
                );
                terminate(signal)
            }
        }
    }

    async fn record<T>(
        &self,
        mut endpoints: Endpoints,
        write: impl AsyncFnOnce(&mut RestoreProgress) -> Result<T, Fatal>,
        progress: &mut RestoreProgress,
    ) -> Result<T, Fatal> {
        let run = u64::from(fastrand::u32(1..));
        let start = RestoreStateChange {
            replaces_history: self.replaces_history,
            ..change(RestoreState::Started, self.prefix, run)
        };
        if let Err(error) = send::<RestoreStateChanged>(&endpoints, &start).await {
            progress.is_unrecorded =
                !error.is_retryable() || matches!(error, Error::NoAnswer { unsent: true, .. });
            if error.code() != Some("permission_denied") {
                return Err(error.into());
            }
            notice!(
                "warning: a backup during this run may hold only a part of its keys, because pausing backups requires the `admin` privilege"
            );
            return write(progress).await;
        }
        let done = write(progress).await;
        if done.is_err() && !progress.is_clean {
            return done;
        }
        if let Some(token) = &progress.token {
            endpoints = with_token(endpoints, token)?;
        }
        let state = if done.is_ok() {
            RestoreState::Finished
        } else {
            RestoreState::Reverted
        };
        let end = change(state, self.prefix, run);
        let ended = send::<RestoreStateChanged>(&endpoints, &end).await;
        progress.is_unrecorded = ended.is_ok();
        let done = done?;
        ended.map_err(|error| {
            Fatal::failed(format!(
                "all keys are written, but the cluster has not recorded that: {error}"
            ))
        })?;
        Ok(done)
    }
}

pub(super) fn with_token(endpoints: Endpoints, token: &str) -> Result<Endpoints, Fatal> {
    let header = format!("Bearer {token}").try_into();
    Ok(endpoints.with_token(header.map_err(Fatal::failed)?))
}

/// Clears the records of the unfinished restores and imports under a prefix, and returns the cluster's response.
pub(super) async fn abandon(
    cluster: &Cluster,
    prefix: &str,
    dry_run: bool,
) -> Result<Box<RawValue>, Fatal> {
    let abandon = RestoreStateChange {
        dry_run,
        ..change(RestoreState::Abandoned, prefix, 0)
    };
    Ok(send(&cluster.connect()?, &abandon).await?)
}

/// Returns a change of the record. A `run` of 0 is omitted.
fn change(state: RestoreState, prefix: &str, run: u64) -> RestoreStateChange {
    RestoreStateChange {
        state,
        prefix: prefix.to_owned(),
        replaces_history: false,
        dry_run: false,
        run,
    }
}

async fn send<T: DeserializeOwned>(
    endpoints: &Endpoints,
    change: &RestoreStateChange,
) -> Result<T, Error> {
    let request = post("/v1/restore/state?timeout=60", body(change)).repeatable();
    send_with_retry(endpoints, &request.wait(Duration::from_secs(60))).await
}
