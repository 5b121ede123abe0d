//! The claim on a destination. It allows one backup at a time and lets the next writer resume an interrupted backup.
//!
//! The claim only avoids wasted work: a writer can stall after any check of it. See `attempt` for the safety of backups.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::manifest::Manifest;
use crate::{Destination, Error, Key};

/// The claim file, which exists while a backup is in progress.
pub(crate) const FILE: &str = "under-way.json";
/// The time without a heartbeat after which a backup counts as interrupted.
const HEARTBEAT_TIMEOUT_MS: u64 = 60_000;
/// The minimum interval between heartbeats.
const HEARTBEAT_INTERVAL_MS: u64 = 5_000;
/// The time that a writer gets to fill the file that it has just created.
const FILL_TIME: Duration = Duration::from_secs(1);

/// The content of the claim file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct State {
    /// A random ID that is unique to one attempt.
    pub(crate) writer: String,
    /// The time of the last heartbeat, by the writer's clock; 0 if the backup was abandoned.
    pub(crate) alive_ms: u64,
    /// The manifest so far, with the parts that are written; `None` if no backup was started.
    pub(crate) begun: Option<PartialBackup>,
    /// Replaces `begun` for an encrypted backup. Earlier releases ignore it: they would complete the backup without a MAC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    signed: Option<Signed>,
}

/// A [`PartialBackup`] in JSON, with its MAC: resuming from a forged state would produce a valid MAC for a forged manifest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Signed {
    text: String,
    mac: String,
}

impl State {
    fn set(&mut self, begun: Option<&PartialBackup>, key: Option<&Key>) -> Result<(), Error> {
        (self.begun, self.signed) = match (begun, key) {
            (Some(begun), Some(key)) => {
                let text = serde_json::to_string(begun).map_err(Error::internal)?;
                let mac = key.mac(&text);
                (None, Some(Signed { text, mac }))
            }
            _ => (begun.cloned(), None),
        };
        Ok(())
    }
}

/// Whether the claim belongs to an encrypted backup that has written a part.
pub(crate) async fn is_encrypted(place: &Destination) -> Result<bool, Error> {
    Ok(read(place)
        .await?
        .is_some_and(|state| state.signed.is_some()))
}

/// An interrupted backup.
pub(crate) struct Interrupted {
    pub(crate) begun: PartialBackup,
    /// Whether it was started with the current key, or without a key if there is none.
    pub(crate) has_same_key: bool,
}

/// An unfinished backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartialBackup {
    pub(crate) manifest: Manifest,
    /// The resume position: the last key in base64 for a full backup, or the last revision with any entry for an
    /// incremental one.
    pub(crate) last: String,
}

/// The exclusive claim to write a backup to a destination.
pub(crate) struct Claim<'a> {
    place: &'a Destination,
    key: Option<&'a Key>,
    state: State,
}

impl<'a> Claim<'a> {
    /// Acquires the claim, and the state of an interrupted backup with it.
    pub(crate) async fn take(
        (place, key): (&'a Destination, Option<&'a Key>),
        writer: String,
        now_ms: u64,
    ) -> Result<Claim<'a>, Error> {
        let mut state = State {
            writer,
            alive_ms: now_ms,
            begun: None,
            signed: None,
        };
        if !create(place, &state).await? {
            let mut before = read(place).await?;
            if before.is_none() {
                tokio::time::sleep(FILL_TIME).await;
                before = read(place).await?;
            }
            // A file that stays unreadable is stale, and so is a heartbeat from the far future.
            if let Some(before) = before {
                let silent_ms = now_ms.abs_diff(before.alive_ms);
                if silent_ms < HEARTBEAT_TIMEOUT_MS {
                    return Err(Error::InProgress {
                        ago_s: silent_ms / 1000,
                    });
                }
                (state.begun, state.signed) = (before.begun, before.signed);
            }
            place.delete(FILE).await?;
            // Only one of several competing writers succeeds.
            if !create(place, &state).await? {
                return Err(Error::InProgress { ago_s: 0 });
            }
        }
        Ok(Claim { place, key, state })
    }

    pub(crate) fn interrupted(&mut self) -> Option<Interrupted> {
        let (begun, has_same_key) = match self.state.signed.take() {
            Some(Signed { text, mac }) => (
                serde_json::from_str::<PartialBackup>(&text).ok()?,
                self.key.is_some_and(|key| key.verifies(&text, &mac)),
            ),
            None => {
                let begun = self.state.begun.take()?;
                let is_plain = self.key.is_none() && begun.manifest.key.is_none();
                (begun, is_plain)
            }
        };
        begun.manifest.is_well_named().then_some(Interrupted {
            begun,
            has_same_key,
        })
    }

    /// Records the progress and a heartbeat, at most once per heartbeat interval.
    pub(crate) async fn heartbeat(
        &mut self,
        begun: &PartialBackup,
        now_ms: u64,
    ) -> Result<(), Error> {
        if now_ms.abs_diff(self.state.alive_ms) < HEARTBEAT_INTERVAL_MS {
            return Ok(());
        }
        self.state.set(Some(begun), self.key)?;
        self.state.alive_ms = now_ms;
        self.write().await
    }

    /// Abandons the claim, so that the next writer can resume the backup immediately.
    pub(crate) async fn abandon(mut self, begun: Option<PartialBackup>) -> Result<(), Error> {
        self.state.set(begun.as_ref(), self.key)?;
        self.state.alive_ms = 0;
        self.write().await
    }

    async fn is_held(&self) -> Result<bool, Error> {
        let there = read(self.place).await?;
        Ok(there.is_some_and(|there| there.writer == self.state.writer))
    }

    /// Fails if another writer has taken over the claim, for example while this machine was suspended.
    pub(crate) async fn check(&self) -> Result<(), Error> {
        match self.is_held().await? {
            true => Ok(()),
            false => Err(Error::InProgress { ago_s: 0 }),
        }
    }

    async fn write(&self) -> Result<(), Error> {
        self.check().await?;
        self.place.put(FILE, to_file(&self.state)?).await
    }

    /// Releases the claim after a completed backup.
    pub(crate) async fn end(self) -> Result<(), Error> {
        match self.is_held().await? {
            true => self.place.delete(FILE).await,
            false => Ok(()),
        }
    }
}

/// Creates the claim file; `false` if another writer has created it.
async fn create(place: &Destination, state: &State) -> Result<bool, Error> {
    if place.put_new(FILE, to_file(state)?).await? {
        return Ok(true);
    }
    // The S3 client repeats a request whose response was an error, although the store may have executed it.
    let there = read(place).await?;
    Ok(there.is_some_and(|there| there.writer == state.writer))
}

/// Returns `None` if the file is missing or malformed.
async fn read(place: &Destination) -> Result<Option<State>, Error> {
    let file = place.get(FILE).await?;
    Ok(file.and_then(|file| serde_json::from_slice(&file).ok()))
}

fn to_file(state: &State) -> Result<Vec<u8>, Error> {
    serde_json::to_vec(state).map_err(Error::internal)
}
