//! `GET /v1/watch`: changes as they happen, as server-sent events or as lines of JSON.
//!
//! ```text
//!  [state …, synced] ─▶ changes, changes, … ─▶ end
//! ```
//!
//! One message holds all changes of one revision, and that is the message's id: a client that comes back
//! with `Last-Event-ID` gets every later one, or is told that they are compacted. With `initial` the keys
//! as they are come first, all of one revision, and the changes after it follow without a gap.
//!
//! A client that doesn't take what it is sent holds back only itself: nothing is read for it until it
//! does; after a while it is told where to begin again.

mod filter;
mod request;
mod write;

use std::time::Duration;

use axum::body::Body;
use caucus_access::{Frontend, Lately, Watches};
use caucus_api::limits::PAGE_KEYS_MAX;
use caucus_ring::Revision;
use caucus_router::watch::{End, WatchMessage, WatchSpec, WatchUpdate};
use caucus_router::{Error, Listing};
use http::request::Parts;
use http::{Method, Response};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use self::filter::Filter;
use self::request::Asked;
use self::write::Writer;
use super::frames::{self, ALIVE, Frames, Source};
use super::openapi::{self, Operation, fields, message, word};
use super::problem::{Code, Problem};

/// The stream's only watch.
const WATCH: u64 = 0;
/// Messages that are ready are sent together, up to about so much.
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
        openapi::get("watch", "/v1/watch", "Changes of keys as they happen")
            .more(
                "One of `key`, `key64`, `prefix`, or `start` and `end` says what is watched; without them all keys are.",
            )
            .query(request::PARAMS)
            .resumed()
            .streams(messages)
            .fails(&[Code::KeyEmpty, Code::KeyTooLong]),
    ]
}

/// Begins a watch; what is wrong with the request is told before it.
pub(super) async fn begin(
    router: &Frontend,
    parts: &Parts,
    shutdown: &CancellationToken,
) -> Result<Response<Body>, Problem> {
    if parts.method != Method::GET {
        return Err(Problem::method_not_allowed("GET"));
    }
    let asked = request::parse(parts, router.options())?;
    let deadline = Instant::now() + asked.timeout;
    let frames = Frames::new(asked.form);
    let mut stream = Stream::new(router, asked);
    let revision = stream.open(deadline).await?;
    Ok(frames::respond(frames, Some(revision), shutdown, stream))
}

impl Source for Stream {
    async fn next(&mut self, frames: &mut Frames) -> Result<(), Problem> {
        let mut writer = Writer::new(frames, &self.spec);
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

/// A watch that is being answered.
struct Stream {
    router: Frontend,
    watches: Watches,
    spec: WatchSpec,
    filter: Filter,
    /// The keys as they are, as far as they are still to be sent.
    initial: Option<Initial>,
    /// The time between two words about how far the watch has got, if the client wants them.
    progress: Option<Duration>,
    next_progress: Instant,
    lately: Lately,
    timeout: Duration,
}

struct Initial {
    listing: Listing,
    sent: usize,
}

impl Stream {
    fn new(router: &Frontend, asked: Asked) -> Stream {
        let now = Instant::now();
        Stream {
            router: router.clone(),
            watches: router.watches(),
            spec: asked.spec,
            filter: asked.filter,
            initial: asked.initial.map(|listing| Initial { listing, sent: 0 }),
            progress: asked.progress,
            next_progress: asked.progress.map_or(now, |every| now + every),
            lately: Lately::default(),
            timeout: asked.timeout,
        }
    }

    /// Opens the watch, or fixes the revision of the initial state; the revision after which changes are told.
    async fn open(&mut self, deadline: Instant) -> Result<Revision, Error> {
        if let Some(initial) = &mut self.initial {
            let revision = self.router.granted(deadline).await?;
            initial.listing.revision = Some(revision);
            self.spec.from = Some(Revision(revision.0 + 1));
            return Ok(revision);
        }
        if let Some(from) = self.spec.from {
            let before = Revision(from.0.saturating_sub(1));
            self.router.check_granted(before, deadline).await?;
        }
        let from = self.watches.open(WATCH, &self.spec, deadline).await?;
        Ok(Revision(from.0 - 1))
    }

    /// A page of the initial state; the watch begins after the last.
    async fn state(&mut self, mut initial: Initial, writer: &mut Writer<'_>) -> Result<(), Error> {
        let deadline = Instant::now() + self.timeout;
        initial.listing.limit = PAGE_KEYS_MAX;
        let page = self.router.list(&initial.listing, Revision(0), deadline);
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

    /// Waits for something to say.
    async fn changes(&mut self, writer: &mut Writer<'_>) {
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
                    self.ask_progress();
                }
                // What the watch waits for it goes on waiting for.
                revision = self.lately.answer() => if let Some(revision) = revision {
                    self.watches.reach(WATCH, revision);
                },
            }
        }
    }

    fn take(&self, message: WatchMessage, writer: &mut Writer<'_>) {
        match message.update {
            WatchUpdate::Events { events, through } => {
                let asked = events.is_empty();
                for together in events.chunk_by(|a, b| a.revision == b.revision) {
                    let wanted = together.iter().filter(|event| self.filter.passes(event));
                    let group = self.spec.by_group.then_some(message.group);
                    writer.changes(together[0].revision, group, self.filter.show, wanted);
                }
                if asked && self.progress.is_some() && !self.spec.by_group {
                    writer.progress(through);
                }
            }
            WatchUpdate::Ended(end) => match end {
                End::Compacted { revision } => writer.compacted(revision),
                End::Lagging { resume } => writer.lagging(resume),
                End::Denied(denial) => writer.denied(denial),
                End::Refused(why) => writer.refused(&why),
            },
        }
    }

    /// Lets the watch say how far it has got, once it is past all that is granted now.
    fn ask_progress(&mut self) {
        let every = self.progress.unwrap_or(ALIVE);
        self.next_progress = Instant::now() + every;
        self.lately.ask(&self.router, every);
    }
}
