//! Writing a backup or a snapshot into a cluster. A dry run performs all steps but the last.
//!
//! ```text
//!  read everything, check limits ─▶ check the target ─▶ skip revisions, write
//! ```

use std::num::NonZeroU64;
use std::time::Duration;

use caucus_backup::{DryRun, Error, KeySelection, RestoreTarget, Restored};
use hyper::Method;
use serde_json::{Value, json};

use super::Remote;
use super::metered::Metered;
use crate::endpoints::{self, Ask, Cluster, Endpoints};
use crate::fatal::Fatal;

/// Clients of the lost cluster have seen revisions after the backup, so the restored cluster continues this far above it.
const REVISIONS_APART: u64 = 1_000_000_000;

/// A restore or an import.
pub struct Restoration<'a> {
    /// The name of the backup or file, for messages.
    pub source: &'a str,
    /// The keys to write.
    pub wanted: KeySelection,
    /// The highest revision of the source, if the whole source is written.
    pub known: Option<u64>,
    /// The revision of the restored state.
    pub revision: u64,
    /// The advice if the source has no keys; `None`: an empty source is not an error.
    pub if_empty: Option<&'a str>,
    /// The advice if the target has keys.
    pub if_occupied: &'a str,
    /// The write rate limit.
    pub bytes_per_second: Option<NonZeroU64>,
    /// Whether to run only the checks and write nothing.
    pub dry_run: bool,
}

impl Restoration<'_> {
    /// Calls `write` for a dry run and then for the cluster, and returns a summary. A failed restore leaves no keys if
    /// the cluster is still reachable.
    pub async fn run(
        &self,
        cluster: &Cluster,
        write: impl AsyncFn(&KeySelection, &dyn RestoreTarget) -> Result<Restored, Error>,
    ) -> Result<Value, Fatal> {
        let endpoints = cluster.connect()?;
        let rehearsal = DryRun::default();
        let checking = Metered::new(&rehearsal, None, None);
        let planned = write(&self.wanted, &checking).await?;
        let (keys, bytes) = (rehearsal.keys(), checking.bytes());
        drop(rehearsal);
        if keys == 0 {
            self.check_empty()?;
        }
        let mut summary = json!({
            "revision": self.revision,
            "keys": keys,
            "entries": planned.entries,
            "leases": planned.leases,
        });
        let prefix = self.wanted.to.as_ref().unwrap_or(&self.wanted.prefix);
        let prefix = String::from_utf8_lossy(prefix);
        let refused = |error: endpoints::Error| match error.code() {
            Some("exists") => Fatal::failed(format!("{error}; {}", self.if_occupied)),
            _ => error.into(),
        };
        if self.dry_run {
            let checked = check_target(&endpoints, self.known, &prefix).await;
            return checked.map(|_| summary).map_err(refused);
        }
        let begun = begin(&endpoints, self.known, &prefix).await;
        summary["revisions_from"] = begun.map_err(refused)?;
        let remote = Remote::new(endpoints);
        let writing = Metered::new(&remote, Some(bytes), self.bytes_per_second);
        match write(&self.wanted, &writing).await {
            Ok(_) => Ok(summary),
            Err(error) => {
                let cleared = clear(&remote, &prefix).await;
                Err(Fatal::failed(format!("{error}; {cleared}")))
            }
        }
    }

    fn check_empty(&self) -> Result<(), Fatal> {
        let (source, prefix) = (self.source, String::from_utf8_lossy(&self.wanted.prefix));
        match (&*prefix, self.if_empty) {
            ("", None) => Ok(()),
            ("", Some(advice)) => Err(Fatal::setup(format!("{source} contains no keys: {advice}"))),
            _ => Err(Fatal::setup(format!(
                "{source} contains no keys with the prefix `{prefix}`"
            ))),
        }
    }
}

/// Checks the target and advances its revision above `known`. Returns the revision that new revisions follow.
pub async fn begin(
    endpoints: &Endpoints,
    known: Option<u64>,
    prefix: &str,
) -> Result<Value, endpoints::Error> {
    let body = json!({ "above": above(known), "prefix": prefix });
    send_begin(endpoints, &body).await
}

/// Performs the checks of [`begin`] and changes nothing.
async fn check_target(
    endpoints: &Endpoints,
    known: Option<u64>,
    prefix: &str,
) -> Result<Value, endpoints::Error> {
    let body = json!({ "above": above(known), "prefix": prefix, "dry_run": true });
    match send_begin(endpoints, &body).await {
        // A node of an earlier release rejects the `dry_run` field. A request without revisions to skip changes nothing
        // either.
        Err(error) if error.code() == Some("malformed_json") => {
            begin(endpoints, None, prefix).await
        }
        checked => checked,
    }
}

fn above(known: Option<u64>) -> u64 {
    known.map_or(0, |known| known.saturating_add(REVISIONS_APART))
}

async fn send_begin(endpoints: &Endpoints, body: &Value) -> Result<Value, endpoints::Error> {
    let begin = Ask::new(Method::POST, "/v1/restore/begin?timeout=60".to_owned());
    let begin = begin.body(body.to_string()).repeatable();
    let begin = begin.wait(Duration::from_secs(60));
    Ok(endpoints.send_for_json(&begin).await?["revision"].take())
}

/// Deletes the keys that a failed restore has written, and describes the outcome.
async fn clear(remote: &Remote, prefix: &str) -> String {
    let delete = json!({ "then": [{ "delete": { "prefix": prefix } }] });
    let delete = Ask::new(Method::POST, "/v1/txn".to_owned()).body(delete.to_string());
    match remote.endpoints().send(&delete.repeatable()).await {
        Ok(_) => "the partially restored keys were deleted".to_owned(),
        Err(_) => format!(
            "the restore is partially written: delete all keys with the prefix `{prefix}` before you retry"
        ),
    }
}
