//! Sends the pages of an undo, with retries and a progress bar.

use std::time::Duration;

use caucus_http_types::undo::{Undo, UndoPage};
use indicatif::{ProgressBar, ProgressStyle};

use super::summary::{KeyChange, UndoSummary};
use crate::endpoints::Endpoints;
use crate::fatal::Fatal;
use crate::request::{body, post};

const PAGE_KEYS: usize = 1000;
/// The time for which a page is retried while the cluster reports a temporary failure.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends all pages. The first response fixes both revisions, for the later pages and for later calls. `writes` is
/// the expected number of writes, if a preview has counted them.
pub(super) async fn send_all(
    request: &mut Undo,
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
    request.limit = Some(PAGE_KEYS);
    loop {
        let mut page = send(request, endpoints).await?;
        (request.to_revision, request.to_time) = (Some(page.to_revision), None);
        (request.revision, request.cursor) = (Some(page.revision), page.cursor.take());
        summary.add(page);
        bar.set_position(summary.writes());
        if request.cursor.is_none() {
            return Ok(());
        }
        request.limit = request.limit.map(|limit| (2 * limit).min(PAGE_KEYS));
    }
}

/// Sends one page. Each retry halves the page, so that it eventually fits a rate limit or the request timeout.
pub(super) async fn send(
    request: &mut Undo,
    endpoints: &Endpoints,
) -> Result<UndoPage<KeyChange>, Fatal> {
    let mut is_retry = false;
    let build = || {
        if std::mem::replace(&mut is_retry, true) {
            request.limit = request.limit.map(|limit| limit.div_ceil(2));
        }
        post("/v1/undo", body(&*request))
            .repeatable()
            .retry_for(RETRY_TIMEOUT)
    };
    match endpoints.send_each(build).await {
        Ok(page) => serde_json::from_slice(&page).map_err(Fatal::failed),
        Err(error) => Err(match error.code() {
            Some("invalid_request") => Fatal::setup(error),
            _ => error.into(),
        }),
    }
}
