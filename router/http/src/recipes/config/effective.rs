//! Reads and watches the effective configuration of layers.

use std::sync::Arc;

use caucus_access::Accessor;
use caucus_http_types::config::{
    self as shown, ConfigChanges, ConfigEffective, ConfigLayered, ConfigMessage, ConfigSnapshot,
    ConfigValue,
};
use caucus_recipes::Freshness;
use caucus_recipes::config::{self, ConfigEntry, EffectiveWatch, LIST_BYTES_MAX, Path};
use caucus_router::Reason;
use tokio::time::Instant;

use super::bad_path;
use super::show::{PAGE_MAX, read_point};
use super::values::ValueForm;
use super::watch::state_freshness;
use crate::call::HttpCall;
use crate::frames::{self, Frames, MessageSource};
use crate::params::{self, Params};
use crate::problem::{Problem, invalid};
use crate::reply::{FullResponse, Reply, Streamed};

/// The maximum number of layers in an effective configuration.
const LAYERS_MAX: usize = 16;

pub(super) const PARAMS: &[&str] = &["timeout", "consistency", "effective", "raw"];
pub(super) const WATCH_PARAMS: &[&str] = &["timeout", "consistency", "effective", "raw", "watch"];

pub(super) async fn read(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    let (params, deadline) = call.query(PARAMS)?;
    let (layers, form) = (layers(&params)?, ValueForm::requested(&params)?);
    let merged = config::effective(call.accessor, &layers, read_point(&params)?, deadline);
    let (merged, revision) = merged.await?;
    let entries = merged.into_iter().map(|(name, entry)| {
        let shown = form.entry(&entry);
        ConfigLayered {
            name,
            path: shown.path,
            value: shown.value,
            value64: shown.value64,
            content_type: shown.content_type,
            meta: shown.meta,
            revision: entry.record.mod_revision,
        }
    });
    let body = ConfigEffective {
        entries: entries.collect(),
        revision: revision.0,
    };
    Ok(Reply::at(revision, &body).into())
}

fn layers(params: &Params<'_>) -> Result<Vec<Path>, Problem> {
    // Split before decoding, because a comma inside a path is percent-encoded.
    let given = params.raw("effective").unwrap_or_default();
    let layers: Vec<Path> = given.split(',').map(layer).collect::<Result<_, _>>()?;
    match layers.len() > LAYERS_MAX {
        true => Err(invalid(format!("at most {LAYERS_MAX} layers are allowed"))),
        false => Ok(layers),
    }
}

fn layer(encoded: &str) -> Result<Path, Problem> {
    let decoded = params::form_decode(encoded)?;
    let path = std::str::from_utf8(&decoded).ok().and_then(Path::parse);
    Ok(path.ok_or_else(bad_path)?.as_prefix())
}

pub(super) async fn watch(call: HttpCall<'_>) -> Result<Streamed, Problem> {
    let (params, deadline) = call.query(WATCH_PARAMS)?;
    let mut stream = EffectiveStream {
        accessor: call.accessor.clone(),
        layers: layers(&params)?,
        form: ValueForm::requested(&params)?,
        watch: None,
        unsent: None,
    };
    let freshness = state_freshness(&params, call.parts)?;
    Box::pin(stream.open(freshness, deadline)).await?;
    Ok(frames::respond(
        Frames::requested(call.parts),
        None,
        call.shutdown,
        call.accessor.until_unreadable_or_lapsed(),
        stream,
    ))
}

type NamedEntries = Arc<Vec<(String, ConfigEntry)>>;

/// A stream that sends the effective values in pages, then one message per publication that changes them. It cannot be
/// resumed, because the effect of a change depends on the contents of all layers at that revision.
struct EffectiveStream {
    accessor: Accessor,
    layers: Vec<Path>,
    form: ValueForm,
    /// `None` after a compaction, until the watch has started again.
    watch: Option<EffectiveWatch>,
    /// The state that is being sent, and the index of its next page.
    unsent: Option<(NamedEntries, usize)>,
}

impl EffectiveStream {
    async fn open(&mut self, freshness: Freshness, deadline: Instant) -> Result<(), Problem> {
        let watch = EffectiveWatch::open(&self.accessor, &self.layers, freshness, deadline).await?;
        self.unsent = Some((watch.entries()?, 0));
        self.watch = Some(watch);
        Ok(())
    }
}

impl MessageSource for EffectiveStream {
    async fn next(&mut self, frames: &mut Frames) -> Result<(), Problem> {
        let (Some(watch), form) = (&mut self.watch, self.form) else {
            let deadline = Instant::now() + self.accessor.options().timeout;
            // The box keeps this large future out of the memory of an idle stream.
            return Box::pin(self.open(Freshness::Latest, deadline)).await;
        };
        if let Some((entries, start)) = self.unsent.take() {
            let end = start + page_length(&entries[start..]);
            let id = (end == entries.len()).then_some(watch.revision().0);
            frames.shared(watch.results(start), form.state_name(), |frames| {
                frames.send(id, &state_page(&entries[start..end], id, form));
            });
            self.unsent = id.is_none().then_some((entries, end));
            return Ok(());
        }
        match watch.next().await {
            Ok(changes) => frames.shared(watch.results(0), form.publication_name(), |frames| {
                let changes = changes.iter().map(|(name, it)| shown::ConfigChange {
                    name: Some(name.clone()),
                    ..form.change(&it.0, &it.1)
                });
                let (changes, revision) = (changes.collect(), watch.revision().0);
                let message = ConfigMessage::Published(ConfigChanges { changes, revision });
                frames.send(Some(revision), &message);
            }),
            Err(error) if matches!(error.reason, Reason::Compacted { .. }) => self.watch = None,
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn waits(&self) -> bool {
        self.watch.is_some() && self.unsent.is_none()
    }
}

/// Returns the number of entries in the page that starts with the first one.
fn page_length(entries: &[(String, ConfigEntry)]) -> usize {
    let mut bytes = 0;
    let fits = |(_, entry): &&(String, ConfigEntry)| {
        let has_room = bytes < LIST_BYTES_MAX;
        bytes += entry.record.value.len();
        has_room
    };
    entries.iter().take(PAGE_MAX).take_while(fits).count()
}

/// Only the last page has a revision.
fn state_page(
    entries: &[(String, ConfigEntry)],
    revision: Option<u64>,
    form: ValueForm,
) -> ConfigMessage {
    let entries = entries.iter().map(|(name, entry)| ConfigValue {
        name: Some(name.clone()),
        ..form.entry(entry)
    });
    ConfigMessage::State(ConfigSnapshot {
        entries: entries.collect(),
        revision,
        more: revision.is_none(),
        warning: None,
    })
}
