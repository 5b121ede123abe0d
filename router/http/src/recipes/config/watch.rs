//! Streams the publications under a path.

use std::collections::BTreeMap;
use std::time::Duration;

use caucus_http_types::config::{self as shown, ConfigChanges, ConfigMessage, ConfigSnapshot};
use caucus_recipes::config::{ConfigChange, ConfigWatch, Path};
use caucus_ring::Revision;
use caucus_router::{Error, Reason};
use tokio::time::Instant;

use super::show::{shown_entry, shown_meta};
use crate::call::HttpCall;
use crate::frames::{self, Frames, MessageSource, StreamPosition};
use crate::json::value_fields;
use crate::problem::Problem;
use crate::reply::Streamed;

pub(super) const PARAMS: &[&str] = &["timeout", "watch"];

pub(super) async fn begin(call: HttpCall<'_>, path: Path) -> Result<Streamed, Problem> {
    let (_, deadline) = call.query(PARAMS)?;
    let granted = call.frontend.granted(deadline).await?;
    let last = frames::last_event_id(call.parts)?.map(Revision);
    // An ID from the future belongs to another store, so ignore it.
    let resumed = last.filter(|last| *last <= granted);
    let at = resumed.unwrap_or(granted);
    let watching = Watching {
        watch: ConfigWatch::open(call.frontend, &path, at, deadline).await?,
        timeout: call.frontend.options().timeout,
        state: resumed.is_none().then(State::default),
    };
    let frames = Frames::requested(call.parts);
    Ok(frames::respond(
        frames,
        None,
        call.shutdown,
        call.frontend.until_unreadable(),
        watching,
    ))
}

/// A stream that sends the current values in pages, then one message per publication. A client that resumes with its
/// last message ID receives the publications since then. Without an ID, or if that revision is compacted, it receives
/// the current values again.
struct Watching {
    watch: ConfigWatch,
    /// The timeout per page of the snapshot.
    timeout: Duration,
    /// The position in the snapshot; `None` once the snapshot is complete.
    state: Option<State>,
}

/// The position in a snapshot that is being sent.
#[derive(Clone, Default)]
struct State {
    /// Whether the watch must start again, because its next events were compacted.
    is_compacted: bool,
    /// The last path sent.
    after: Option<Path>,
}

impl Watching {
    /// Sends the next page of the snapshot. The state stays set meanwhile, so an interrupted snapshot has no position.
    async fn send_state(&mut self, state: State, frames: &mut Frames) -> Result<(), Error> {
        let (deadline, after) = (Instant::now() + self.timeout, state.after.as_ref());
        if state.is_compacted {
            self.watch.restart(deadline).await?;
        }
        let listed = self.watch.page(after, deadline).await?;
        // Only the last message has an ID, because a partial snapshot cannot be resumed.
        let id = (!listed.more).then_some(listed.revision.0);
        frames.shared(self.watch.results(after), "state", |frames| {
            let message = ConfigMessage::State(ConfigSnapshot {
                entries: listed.entries.iter().map(shown_entry).collect(),
                revision: id,
                more: listed.more,
            });
            frames.send(id, &message);
        });
        self.state = listed.more.then(|| State {
            is_compacted: false,
            after: listed.entries.last().map(|entry| entry.path.clone()),
        });
        Ok(())
    }
}

impl MessageSource for Watching {
    async fn next(&mut self, frames: &mut Frames) -> Result<(), Problem> {
        if let Some(state) = self.state.clone() {
            // The box keeps this large future out of the memory of an idle stream.
            return Ok(Box::pin(self.send_state(state, frames)).await?);
        }
        match self.watch.next().await {
            Ok((changes, revision)) => {
                frames.shared(self.watch.results(None), "published", |frames| {
                    write_changes(frames, &changes, revision);
                })
            }
            Err(error) if matches!(error.reason, Reason::Compacted { .. }) => {
                self.state = Some(State {
                    is_compacted: true,
                    after: None,
                });
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn position(&self) -> Option<StreamPosition> {
        let position = StreamPosition::revision(self.watch.position().0);
        self.state.is_none().then_some(position)
    }

    fn waits(&self) -> bool {
        self.state.is_none()
    }
}

fn write_changes(frames: &mut Frames, changes: &BTreeMap<Path, ConfigChange>, revision: Revision) {
    let message = ConfigMessage::Published(ConfigChanges {
        changes: changes.iter().map(shown_change).collect(),
        revision: revision.0,
    });
    frames.send(Some(revision.0), &message);
}

fn shown_change((path, change): (&Path, &ConfigChange)) -> shown::ConfigChange {
    let mut shown = shown::ConfigChange {
        path: path.to_string(),
        meta: change.meta.as_ref().map(shown_meta).unwrap_or_default(),
        ..shown::ConfigChange::default()
    };
    if let Some(record) = &change.record {
        let (value, value64, content_type) = value_fields(&record.content_type, &record.value);
        (shown.value, shown.value64, shown.content_type) = (value, value64, Some(content_type));
    } else if change.meta.is_none() {
        shown.meta.deleted = Some(true);
    }
    shown
}
