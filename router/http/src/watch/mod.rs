//! `GET /v1/watch`: streams changes as server-sent events or NDJSON.
//!
//! ```text
//!  [state …, synced] ─▶ changes, changes, … ─▶ end
//! ```
//!
//! Each message holds all changes of one revision, and that revision is the message's ID. A client that reconnects with
//! `Last-Event-ID` receives every later message, or a compaction error. With `initial`, the stream starts with a
//! snapshot of the keys at one revision, and later changes follow without a gap.
//!
//! A slow client delays only itself: nothing is read for it until it consumes the stream. If it stalls for too long,
//! the stream ends with a revision to resume from.

mod filter;
mod request;
mod write;

use std::time::Duration;

use axum::body::Body;
use caucus_access::{Frontend, PendingProgress, Watches};
use caucus_api::limits::PAGE_KEYS_MAX;
use caucus_ring::Revision;
use caucus_router::watch::{End, WatchMessage, WatchSpec, WatchUpdate};
use caucus_router::{Error, Listing};
use http::request::Parts;
use http::{Method, Response};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use self::filter::Filter;
use self::request::HttpWatchRequest;
use self::write::WatchMessageWriter;
use super::frames::{self, Frames, KEEPALIVE_INTERVAL, MessageSource};
use super::openapi::{self, Operation, fields, message, word};
use super::problem::{Code, Problem};

/// The ID of the stream's only watch.
const WATCH: u64 = 0;
/// The approximate maximum size of a chunk of ready messages.
const CHUNK_BYTES: usize = 64 << 10;

pub(super) fn operations() -> Vec<Operation> {
    let previous = fields().value().revisions();
    let change = fields()
        .has("type", word("put delete"))
        .key()
        .value()
        .numbers("revision create_revision? version?")
        .texts("lease?")
        .has("previous?", previous.named("Previous"));
    let changes = fields()
        .numbers("revision group?")
        .list("changes", change.named("Change"));
    let state = fields().key().value().revisions().texts("lease?");
    let messages = [
        message("state", state),
        message("synced", fields().numbers("revision items")),
        message("changes", changes),
        message("progress", fields().numbers("revision")),
    ];
    vec![
        openapi::get("watch", "/v1/watch", "Streams changes to keys")
            .more(
                "Select the keys with one of `key`, `key64`, `prefix`, or `start` and `end`. Without \
                 any of them, all keys are watched.",
            )
            .query(request::PARAMS)
            .resumed()
            .streams(messages)
            .fails(&[Code::KeyEmpty, Code::KeyTooLong]),
    ]
}

/// Starts a watch. An invalid request returns an error response instead of a stream.
pub(super) async fn begin(
    frontend: &Frontend,
    parts: &Parts,
    shutdown: &CancellationToken,
) -> Result<Response<Body>, Problem> {
    if parts.method != Method::GET {
        return Err(Problem::method_not_allowed("GET"));
    }
    let requested = request::parse(parts, frontend.options())?;
    let deadline = Instant::now() + requested.timeout;
    let frames = Frames::new(requested.form);
    let mut stream = HttpWatch::new(frontend, requested);
    let revision = stream.open(deadline).await?;
    Ok(frames::respond(frames, Some(revision), shutdown, stream))
}

impl MessageSource for HttpWatch {
    async fn next(&mut self, frames: &mut Frames) -> Result<(), Problem> {
        let mut writer = WatchMessageWriter::new(frames, &self.spec);
        match self.initial.take() {
            Some(initial) => self.state(initial, &mut writer).await?,
            None => self.changes(&mut writer).await,
        }
        Ok(())
    }

    fn waits(&self) -> bool {
        self.initial.is_none()
    }
}

/// The state of a watch response.
struct HttpWatch {
    frontend: Frontend,
    watches: Watches,
    spec: WatchSpec,
    filter: Filter,
    /// The part of the initial snapshot that remains to be sent.
    initial: Option<Initial>,
    /// The interval of progress notifications, if the client requested them.
    progress: Option<Duration>,
    next_progress: Instant,
    pending_progress: PendingProgress,
    timeout: Duration,
}

struct Initial {
    listing: Listing,
    sent: usize,
}

impl HttpWatch {
    fn new(frontend: &Frontend, requested: HttpWatchRequest) -> HttpWatch {
        let (now, mut watches) = (Instant::now(), frontend.watches());
        if requested.requires_leader {
            watches.require_progress();
        }
        HttpWatch {
            frontend: frontend.clone(),
            watches,
            spec: requested.spec,
            filter: requested.filter,
            initial: requested
                .initial
                .map(|listing| Initial { listing, sent: 0 }),
            progress: requested.progress,
            next_progress: requested.progress.map_or(now, |every| now + every),
            pending_progress: PendingProgress::default(),
            timeout: requested.timeout,
        }
    }

    /// Opens the watch, or chooses the revision of the initial snapshot. Returns the revision after which changes are
    /// delivered.
    async fn open(&mut self, deadline: Instant) -> Result<Revision, Error> {
        if let Some(initial) = &mut self.initial {
            let revision = self.frontend.granted(deadline).await?;
            initial.listing.revision = Some(revision);
            self.spec.from = Some(Revision(revision.0 + 1));
            return Ok(revision);
        }
        if let Some(from) = self.spec.from {
            let before = Revision(from.0.saturating_sub(1));
            self.frontend.check_granted(before, deadline).await?;
        }
        let from = self.watches.open(WATCH, &self.spec, deadline).await?;
        Ok(Revision(from.0 - 1))
    }

    /// Writes one page of the initial snapshot, and opens the watch after the last page.
    async fn state(
        &mut self,
        mut initial: Initial,
        writer: &mut WatchMessageWriter<'_>,
    ) -> Result<(), Error> {
        let deadline = Instant::now() + self.timeout;
        initial.listing.limit = PAGE_KEYS_MAX;
        let page = self.frontend.list(&initial.listing, Revision(0), deadline);
        let page = page.await?;
        let items = page.items.iter();
        let items = items.filter(|item| self.filter.passes_key(&item.key));
        initial.sent += writer.state(items, self.filter.show.keys_only);
        match page.next {
            Some(start) => {
                initial.listing.start = start;
                self.initial = Some(initial);
            }
            None => {
                self.watches.open(WATCH, &self.spec, deadline).await?;
                writer.synced(page.revision.0, initial.sent);
            }
        }
        Ok(())
    }

    /// Waits until at least one message is written.
    async fn changes(&mut self, writer: &mut WatchMessageWriter<'_>) {
        while writer.len() == 0 {
            tokio::select! {
                message = self.watches.next() => {
                    let mut next = Some(message);
                    while let Some(message) = next {
                        self.take(message, writer);
                        let has_room = !writer.has_ended() && writer.len() < CHUNK_BYTES;
                        next = has_room.then(|| self.watches.try_next()).flatten();
                    }
                }
                () = sleep_until(self.next_progress), if self.progress.is_some() => {
                    self.request_progress();
                }
                // If the oracle request failed, the watch keeps its previous target revision.
                revision = self.pending_progress.answer() => if let Some(revision) = revision {
                    self.watches.reach(WATCH, revision);
                },
            }
        }
    }

    fn take(&self, message: WatchMessage, writer: &mut WatchMessageWriter<'_>) {
        match message.update {
            WatchUpdate::Events { events, through } => {
                let requested = events.is_empty();
                for together in events.chunk_by(|a, b| a.revision == b.revision) {
                    let wanted = together.iter().filter(|event| self.filter.passes(event));
                    let group = self.spec.by_group.then_some(message.group);
                    writer.changes(together[0].revision, group, self.filter.show, wanted);
                }
                if requested && self.progress.is_some() && !self.spec.by_group {
                    writer.progress(through);
                }
            }
            WatchUpdate::Ended(end) => match end {
                End::Compacted { revision } => writer.compacted(revision),
                End::Lagging { resume } => writer.lagging(resume),
                End::Stalled => writer.stalled(),
                End::Denied(denial) => writer.denied(denial),
                End::Refused(why) => writer.refused(&why),
            },
        }
    }

    /// Requests a progress notification, which is sent once the watch passes the latest granted revision.
    fn request_progress(&mut self) {
        let every = self.progress.unwrap_or(KEEPALIVE_INTERVAL);
        self.next_progress = Instant::now() + every;
        self.pending_progress
            .request_progress(&self.frontend, every);
    }
}
