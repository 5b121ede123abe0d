//! `GET /v1/watch`: streams changes as server-sent events or NDJSON.
//!
//! ```text
//!  [state …, synced] ─▶ changes, changes, … ─▶ end
//! ```
//!
//! Each message holds all changes of one revision, and that revision is the message's ID. A client that reconnects with
//! `Last-Event-ID` receives every later message, or a compaction error. With `initial`, the stream starts with a
//! snapshot of the keys at one revision, and later changes follow without a gap. With `Caucus-Fragments`, a large revision
//! spans several messages, and only the last one has the ID. Heartbeats carry the position of an idle watch.
//!
//! A slow client delays only itself: nothing is read for it until it consumes the stream. If it stalls for too long,
//! the stream ends with a revision to resume from.

mod filter;
mod notifications;
mod request;
mod write;

use axum::body::Body;
use caucus_access::{Accessor, ProgressTimer, Watches};
use caucus_api::holders::has_leased_key;
use caucus_api::limits::PAGE_KEYS_MAX;
use caucus_http_types::watch::{self as shown, WatchSynced};
use caucus_ring::Revision;
use caucus_router::watch::{WatchMessage, WatchUpdate};
use caucus_router::{Error, Listing};
use http::Response;
use tokio::time::Instant;

use self::notifications::NotificationSchedule;
use self::request::HttpWatchRequest;
use super::call::HttpCall;
use super::frames::{self, Frames, MessageSource, StreamPosition};
use super::openapi::{self, Operation};
use super::problem::{Code, Problem};

/// The ID of the stream's only watch.
const WATCH: u64 = 0;
/// The approximate maximum size of a chunk of ready messages.
const CHUNK_BYTES: usize = 64 << 10;
/// The size of the keys and values at which a fragment ends. JSON escapes can make its message six times as large.
const FRAGMENT_BYTES: usize = 4 << 20;

pub(super) fn operations() -> Vec<Operation> {
    vec![
        openapi::get("watch", "/v1/watch", "Streams changes to keys").handler(begin)
            .more(
                "Select the keys with one of `key`, `key64`, `prefix`, or `start` and `end`. Without \
                 any of them, all keys are watched.",
            )
            .query(request::PARAMS).unparsed()
            .resumed()
            .header("Caucus-Fragments", "`true` splits a large revision into messages, of which all but the last have `more`")
            .header("Caucus-Complete", "`true` ends the watch instead of omitting a znode whose ACL forbids reading")
            .streams_of::<shown::WatchMessage>()
            .fails(&[Code::KeyEmpty, Code::KeyTooLong]),
    ]
}

/// Starts a watch. An invalid request returns an error response instead of a stream.
async fn begin(call: HttpCall<'_>) -> Result<Response<Body>, Problem> {
    let requested = request::parse(&call)?;
    let deadline = Instant::now() + requested.timeout;
    let frames = Frames::requested(call.parts);
    let mut stream = HttpWatch::new(call.accessor, requested);
    let revision = stream.open(deadline).await?;
    Ok(frames::respond(
        frames,
        Some(revision),
        call.shutdown,
        call.accessor.until_unreadable_or_lapsed(),
        stream,
    ))
}

impl MessageSource for HttpWatch {
    async fn next(&mut self, frames: &mut Frames) -> Result<(), Problem> {
        match self.request.initial.take() {
            // Without the box, every idle watch would hold the memory of this large future.
            Some(listing) => Box::pin(self.state(listing, frames)).await?,
            None => self.changes(frames).await,
        }
        Ok(())
    }

    fn waits(&self) -> bool {
        self.request.initial.is_none()
    }

    fn position(&self) -> Option<StreamPosition> {
        self.position.map(StreamPosition::revision)
    }
}

/// The state of a watch response.
struct HttpWatch {
    accessor: Accessor,
    watches: Watches,
    /// The request. Its `initial` is the part of the snapshot that remains to be sent.
    request: HttpWatchRequest,
    /// The number of keys that the snapshot has sent.
    sent: u64,
    /// Whether the snapshot has read no page yet, and can therefore still move to a later revision.
    is_first_page: bool,
    /// The revision up to which all changes are written, once the watch can be resumed.
    position: Option<u64>,
    timer: ProgressTimer,
    notifications: NotificationSchedule,
}

impl HttpWatch {
    fn new(accessor: &Accessor, requested: HttpWatchRequest) -> HttpWatch {
        let (notifications, tick) = NotificationSchedule::new(requested.progress);
        let mut watches = accessor.watches();
        watches.end_at_gaps();
        if requested.requires_leader {
            watches.require_progress();
        }
        HttpWatch {
            accessor: accessor.clone(),
            watches,
            sent: 0,
            is_first_page: true,
            position: None,
            timer: ProgressTimer::new(tick),
            notifications,
            request: requested,
        }
    }

    /// Returns the ID of a message. A watch ordered by group has none, because it cannot be resumed from a single revision.
    fn id(&self, revision: u64) -> Option<u64> {
        (!self.request.spec.by_group).then_some(revision)
    }

    /// Opens the watch, or chooses the revision of the initial snapshot. Returns the revision after which changes are
    /// delivered, unless a broken pin moves the snapshot to a later revision.
    async fn open(&mut self, deadline: Instant) -> Result<Revision, Error> {
        let HttpWatchRequest { spec, initial, .. } = &mut self.request;
        if let Some(listing) = initial {
            // An `EventSource` stops after an error status, but reconnects after any stream that has ended.
            self.accessor.check_watch(spec, deadline).await?;
            let revision = self.accessor.granted(deadline).await?;
            listing.read_at(self.accessor.pin(revision));
            return Ok(revision);
        }
        if let Some(from) = spec.from {
            let before = Revision(from.0.saturating_sub(1));
            self.accessor.check_granted(before, deadline).await?;
        }
        let from = self.watches.open(WATCH, spec, deadline).await?;
        self.position = self.id(from.0 - 1);
        Ok(Revision(from.0 - 1))
    }

    /// Writes one page of the initial snapshot, and opens the watch after the last page.
    async fn state(&mut self, mut listing: Listing, frames: &mut Frames) -> Result<(), Error> {
        let deadline = Instant::now() + self.request.timeout;
        listing.limit = PAGE_KEYS_MAX;
        let page = match std::mem::take(&mut self.is_first_page) {
            true => self.accessor.list_first(&mut listing, deadline).await?,
            false => self.accessor.list(&listing, Revision(0), deadline).await?,
        };
        self.request.spec.from = Some(Revision(page.revision.0 + 1));
        let HttpWatchRequest { spec, filter, .. } = &self.request;
        if has_leased_key(&page.items) {
            self.accessor.check_current(deadline).await?;
        }
        for item in &page.items {
            if let (Some(record), true) = (&item.record, filter.passes_key(&item.key)) {
                self.sent += 1;
                frames.message("state", None, |object| {
                    object.record(&item.key, record, filter.show.keys_only);
                });
            }
        }
        match page.next {
            Some(start) => self.request.initial = Some(Listing { start, ..listing }),
            None => {
                self.watches.open(WATCH, spec, deadline).await?;
                self.position = self.id(page.revision.0);
                let (revision, items) = (page.revision.0, self.sent);
                let synced = shown::WatchMessage::Synced(WatchSynced { revision, items });
                frames.send(self.position, &synced);
            }
        }
        Ok(())
    }

    /// Waits until at least one message is written.
    async fn changes(&mut self, frames: &mut Frames) {
        let refreshes = self.position.is_some() || self.request.progress.is_some();
        while frames.len() == 0 {
            tokio::select! {
                message = self.watches.next() => {
                    let mut next = Some(message);
                    while let Some(message) = next {
                        self.take(message, frames);
                        let has_room = !frames.has_ended() && frames.len() < CHUNK_BYTES;
                        next = has_room.then(|| self.watches.try_next()).flatten();
                    }
                }
                revision = self.timer.next(&self.accessor), if refreshes => {
                    if self.notifications.tick() || self.position < Some(revision.0) {
                        self.watches.reach(WATCH, revision);
                    }
                }
            }
        }
    }

    fn take(&mut self, message: WatchMessage, frames: &mut Frames) {
        let HttpWatchRequest { spec, filter, .. } = &self.request;
        let (events, through) = match message.update {
            WatchUpdate::Events { events, through } => (events, through),
            WatchUpdate::Ended(end) => return write::end(frames, end),
        };
        for together in events.chunk_by(|a, b| a.revision == b.revision) {
            let mut wanted = together.iter().filter(|it| filter.passes(it)).peekable();
            while let Some(revision) = wanted.peek().map(|event| event.revision) {
                let (count, has_more) = match self.request.accepts_fragments {
                    true => write::fragment(wanted.clone(), FRAGMENT_BYTES),
                    false => (usize::MAX, false),
                };
                let id = self.id(revision).filter(|_| !has_more);
                let group = spec.by_group.then_some(u64::from(message.group));
                frames.message("changes", id, |object| {
                    write::changes_head(object, revision, group, has_more);
                    write::changes(object, wanted.by_ref().take(count), filter.show);
                });
            }
        }
        self.position = self.position.max(self.id(through));
        // An empty update answers a progress request: no more events follow at or below `through`.
        if events.is_empty() && self.notifications.take_update() && !spec.by_group {
            let progress = shown::WatchMessage::Progress { revision: through };
            frames.send(Some(through), &progress);
        }
    }
}
