//! Streams the publications under a path.

use std::time::Duration;

use caucus_http_types::config::{ConfigChanges, ConfigMessage, ConfigSnapshot};
use caucus_recipes::Freshness;
use caucus_recipes::config::{self, ConfigWatch, Path, ReadPoint};
use caucus_ring::Revision;
use caucus_router::{Error, Reason};
use http::HeaderValue;
use http::request::Parts;
use tokio::time::Instant;

use super::values::ValueForm;
use crate::call::HttpCall;
use crate::frames::{self, Frames, MessageSource, StreamPosition};
use crate::params::Params;
use crate::problem::Problem;
use crate::reply::Streamed;
use crate::serializable::freshness;

pub(super) const PARAMS: &[&str] = &["timeout", "watch", "raw", "consistency"];

const MISSING_SLASH: &str =
    "the watched path has no value, but values exist under it; add a trailing slash to watch them";

pub(super) async fn begin(call: HttpCall<'_>, path: Path) -> Result<Streamed, Problem> {
    let (params, deadline) = call.query(PARAMS)?;
    let (accessor, form) = (call.accessor, ValueForm::requested(&params)?);
    let freshness = state_freshness(&params, call.parts)?;
    let resumed = match frames::last_event_id(call.parts)?.map(Revision) {
        // An ID from the future belongs to another store, so ignore it.
        Some(last) => (last <= accessor.granted(deadline).await?).then_some(last),
        None => None,
    };
    let watch = match resumed {
        Some(last) => ConfigWatch::open(accessor, &path, last, deadline).await?,
        None => ConfigWatch::open_for_snapshot(accessor, &path, freshness, deadline).await?,
    };
    let point = ReadPoint {
        freshness,
        revision: None,
    };
    // The warning is only a hint, so the watch starts even if the check fails.
    let lacks_slash = resumed.is_none()
        && Box::pin(config::is_only_prefix(accessor, &path, point, deadline))
            .await
            .unwrap_or(false);
    let watching = Watching {
        watch,
        form,
        timeout: accessor.options().timeout,
        state: resumed.is_none().then(|| State {
            lacks_slash,
            ..State::default()
        }),
    };
    let (frames, unreadable) = (
        Frames::requested(call.parts),
        accessor.until_unreadable_or_lapsed(),
    );
    let mut response = frames::respond(frames, None, call.shutdown, unreadable, watching);
    if lacks_slash {
        let warning = HeaderValue::from_static(MISSING_SLASH);
        response.headers_mut().append("caucus-warning", warning);
    }
    Ok(response)
}

/// Returns the freshness of a watch's first state. A client that reconnects has a state already, and must not receive an
/// older one.
pub(super) fn state_freshness(params: &Params<'_>, parts: &Parts) -> Result<Freshness, Problem> {
    let requested = freshness(params)?;
    Ok(frames::last_event_id(parts)?.map_or(requested, |_| Freshness::Latest))
}

/// A stream that sends the current values in pages, then one message per publication. A client that resumes with its
/// last message ID receives the publications since then. Without an ID, or if that revision is compacted, it receives
/// the current values again.
struct Watching {
    watch: ConfigWatch,
    form: ValueForm,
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
    /// Whether the page carries the warning about a missing slash.
    lacks_slash: bool,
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
        let write = |frames: &mut Frames| {
            let message = ConfigMessage::State(ConfigSnapshot {
                entries: listed
                    .entries
                    .iter()
                    .map(|it| self.form.entry(it))
                    .collect(),
                revision: id,
                more: listed.more,
                warning: state.lacks_slash.then(|| MISSING_SLASH.to_owned()),
            });
            frames.send(id, &message);
        };
        // The warning depends on the watcher's permissions, so its page is not shared.
        match state.lacks_slash {
            true => write(frames),
            false => frames.shared(self.watch.results(after), self.form.state_name(), write),
        }
        self.state = listed.more.then(|| State {
            after: listed.entries.last().map(|entry| entry.path.clone()),
            ..State::default()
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
                let form = self.form;
                frames.shared(
                    self.watch.results(None),
                    form.publication_name(),
                    |frames| {
                        let changes = changes.iter().map(|(path, it)| form.change(path, it));
                        let (changes, revision) = (changes.collect(), revision.0);
                        let message = ConfigMessage::Published(ConfigChanges { changes, revision });
                        frames.send(Some(revision), &message);
                    },
                );
            }
            Err(error) if matches!(error.reason, Reason::Compacted { .. }) => {
                self.state = Some(State {
                    is_compacted: true,
                    ..State::default()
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
