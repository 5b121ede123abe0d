//! Sends the pages of an undo, with retries and a progress bar.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use serde::{Deserialize, Serialize};

use super::summary::{KeyChange, UndoSummary};
use crate::endpoints::Endpoints;
use crate::fatal::Fatal;
use crate::request::post;

const PAGE_KEYS: u32 = 1000;
/// The time for which a page is retried while the cluster reports a temporary failure.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// The body of `POST /v1/undo`.
#[derive(Debug, Default, Serialize)]
pub(super) struct UndoRequest {
    pub(super) prefix: String,
    pub(super) to_revision: Option<u64>,
    pub(super) to_time: Option<String>,
    pub(super) revision: Option<u64>,
    pub(super) cursor: Option<String>,
    pub(super) limit: u32,
    pub(super) detach_ended_leases: bool,
    pub(super) dry_run: bool,
}

/// The response of `POST /v1/undo`.
#[derive(Debug, Deserialize)]
pub(super) struct UndoPage {
    pub(super) to_revision: u64,
    pub(super) to_time: Option<String>,
    pub(super) revision: u64,
    pub(super) keep_revisions: Option<u64>,
    pub(super) changes: Vec<KeyChange>,
    cursor: Option<String>,
}

impl UndoRequest {
    /// Sends all pages. The first response fixes both revisions, for the later pages and for later calls. `writes` is
    /// the expected number of writes, if a preview has counted them.
    pub(super) async fn send_all(
        &mut self,
        endpoints: &Endpoints,
        summary: &mut UndoSummary,
        writes: Option<u64>,
    ) -> Result<(), Fatal> {
        let template = match writes {
            Some(_) => "{bar:40} {pos}/{len} keys, {elapsed} elapsed, {eta} left",
            None => "comparing: {pos} keys to change, {elapsed} elapsed",
        };
        let style = ProgressStyle::with_template(template).expect("the template is valid");
        // The bar is hidden if standard error is not a terminal, and is cleared when it is dropped.
        let bar = ProgressBar::new(writes.unwrap_or(0)).with_style(style);
        self.limit = PAGE_KEYS;
        loop {
            let mut page = self.send(endpoints).await?;
            (self.to_revision, self.to_time) = (Some(page.to_revision), None);
            (self.revision, self.cursor) = (Some(page.revision), page.cursor.take());
            summary.add(page);
            bar.set_position(summary.writes());
            if self.cursor.is_none() {
                return Ok(());
            }
            self.limit = (2 * self.limit).min(PAGE_KEYS);
        }
    }

    /// Sends one page. Each retry halves the page, so that it eventually fits a rate limit or the request timeout.
    pub(super) async fn send(&mut self, endpoints: &Endpoints) -> Result<UndoPage, Fatal> {
        let mut is_retry = false;
        let build = || {
            if std::mem::replace(&mut is_retry, true) {
                self.limit = self.limit.div_ceil(2);
            }
            let body = serde_json::to_string(&*self).expect("the request serializes to JSON");
            post("/v1/undo", body).repeatable().retry_for(RETRY_TIMEOUT)
        };
        match endpoints.send_each(build).await {
            Ok(page) => serde_json::from_slice(&page).map_err(Fatal::failed),
            Err(error) => Err(match error.code() {
                Some("not_found") => {
                    Fatal::failed("the node runs a release without undo; upgrade it first")
                }
                Some("invalid_request") => Fatal::setup(error),
                _ => error.into(),
            }),
        }
    }
}
