//! The applied position of a state, which is stored in the same batch as the entries' changes.

use std::sync::Arc;

use bytes::Bytes;
use caucus_engine::{Engine, Error, Reader, Space, WriteBatch, keys};
use caucus_planted as planted;
use prost::Message;

use super::StateView;
use crate::run_blocking;
use crate::wire::Applied;

/// The [`keys::meta`] record of the applied position. Numbers from 16 belong to the state machine.
const META_APPLIED: u8 = 1;

pub(crate) fn put(batch: &mut WriteBatch, storage: keys::StorageId, applied: &Applied) {
    let key = keys::meta(storage, META_APPLIED);
    batch.put(Space::State, key, applied.encode_to_vec());
}

pub(crate) fn read<R: Reader + ?Sized>(
    reader: &R,
    storage: keys::StorageId,
) -> Result<Applied, Error> {
    decode(reader.get(Space::State, &keys::meta(storage, META_APPLIED))?)
}

/// Returns the applied position that survives any crash. The log may be purged only up to it, because later entries are
/// reapplied from the log.
pub(crate) fn flushed(view: &StateView) -> Result<Applied, Error> {
    let key = keys::meta(view.storage(), META_APPLIED);
    match planted::is(planted::PURGED_BEFORE_FLUSHED) {
        true => decode(view.get(&key)?),
        false => decode(view.engine().flushed(&key)?),
    }
}

/// Flushes all states of an engine, on a blocking thread if necessary.
pub(crate) async fn flush(engine: &Arc<dyn Engine>) -> Result<(), Error> {
    let flushing = engine.clone();
    let flushed = run_blocking(engine.as_ref(), move || flushing.flush()).await;
    // A join error means that the runtime is shutting down.
    flushed.unwrap_or(Err(Error::Closed))
}

fn decode(stored: Option<Bytes>) -> Result<Applied, Error> {
    let Some(bytes) = stored else {
        return Ok(Applied::default());
    };
    Applied::decode(bytes).map_err(|error| Error::Corruption {
        context: format!("cannot decode the applied position: {error}"),
    })
}
