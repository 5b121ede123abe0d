//! Keys: they encrypt parts and authenticate manifests.

use std::fmt;
use std::sync::Arc;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::digest::{Context, SHA256};
use aws_lc_rs::{constant_time, hmac, rand};
use data_encoding::HEXLOWER;

use crate::manifest::{self, sha256};
use crate::{Error, Manifest};

/// The minimum length of a key file's text. A shorter text could be guessed.
const TEXT_BYTES_MIN: usize = 32;

/// A backup encryption key: AES-256-GCM, derived from the text of a key file.
pub struct Key {
    key: LessSafeKey,
    mac: hmac::Key,
    /// A fingerprint that identifies the key without revealing it.
    mark: String,
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Key").finish_non_exhaustive()
    }
}

impl Key {
    /// Derives a key from the text of a key file. Surrounding whitespace, such as a trailing newline, is ignored.
    ///
    /// # Errors
    ///
    /// The text is too short.
    pub fn of(text: &[u8]) -> Result<Key, Error> {
        let text = text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text);
        let text = text.trim_ascii();
        if text.len() < TEXT_BYTES_MIN {
            return Err(Error::WeakKey);
        }
        let made_for = |purpose: &[u8]| {
            let mut context = Context::new(&SHA256);
            context.update(purpose);
            context.update(text);
            context.finish()
        };
        let key = made_for(b"caucus backup, format 1, key:");
        let mark = made_for(b"caucus backup, format 1, mark:");
        let mac = made_for(b"caucus backup, format 1, mac:");
        let key = UnboundKey::new(&AES_256_GCM, key.as_ref()).map_err(|_| Error::WeakKey)?;
        Ok(Key {
            key: LessSafeKey::new(key),
            mac: hmac::Key::new(hmac::HMAC_SHA256, mac.as_ref()),
            mark: sha256(mark.as_ref())[..16].to_owned(),
        })
    }

    pub(crate) fn mark(&self) -> &str {
        &self.mark
    }

    /// The HMAC-SHA-256 of a text, in hexadecimal digits.
    pub(crate) fn mac(&self, text: &str) -> String {
        HEXLOWER.encode(hmac::sign(&self.mac, text.as_bytes()).as_ref())
    }

    pub(crate) fn verifies(&self, text: &str, mac: &str) -> bool {
        constant_time::verify_slices_are_equal(self.mac(text).as_bytes(), mac.as_bytes()).is_ok()
    }

    /// Encrypts a part. Its path, `name`, is authenticated, so that one part cannot be substituted for another.
    pub(crate) fn seal(&self, name: &str, mut bytes: Vec<u8>) -> Result<Vec<u8>, Error> {
        let failed = |_| Error::Cluster("the system's random number generator failed".to_owned());
        let mut nonce = [0; NONCE_LEN];
        rand::fill(&mut nonce).map_err(failed)?;
        let place = Aad::from(name.as_bytes());
        let one = Nonce::assume_unique_for_key(nonce);
        let sealed = self.key.seal_in_place_append_tag(one, place, &mut bytes);
        sealed.map_err(failed)?;
        bytes.extend_from_slice(&nonce);
        Ok(bytes)
    }

    /// Decrypts a part. Returns `None` if the key or the name is wrong, or the content was modified.
    pub(crate) fn open(&self, name: &str, mut bytes: Vec<u8>) -> Option<Vec<u8>> {
        let length = bytes.len().checked_sub(NONCE_LEN)?;
        let nonce = Nonce::try_assume_unique_for_key(&bytes[length..]).ok()?;
        bytes.truncate(length);
        let place = Aad::from(name.as_bytes());
        let opened = self.key.open_in_place(nonce, place, &mut bytes).ok()?.len();
        bytes.truncate(opened);
        Some(bytes)
    }
}

/// The keys for reading backups.
#[derive(Debug, Clone, Default)]
pub struct Keyring {
    /// Each backup is read with the key that encrypted it.
    pub keys: Vec<Arc<Key>>,
    /// Accepts unencrypted backups although there are keys. Write access to the destination is enough to forge such a backup.
    pub allow_unencrypted: bool,
}

impl Keyring {
    /// Returns the key of a backup after checking its manifest; `None` if the backup is not encrypted.
    pub(crate) fn key_of(&self, backup: &Manifest) -> Result<Option<&Arc<Key>>, Error> {
        let id = || backup.id.clone();
        let Some(mark) = &backup.key else {
            return match self.keys.is_empty() || self.allow_unencrypted {
                true => Ok(None),
                false => Err(Error::Unencrypted(id())),
            };
        };
        match self.keys.iter().find(|key| key.mark() == mark) {
            Some(key) if backup.has_mac() && !backup.is_signed_by(key) => {
                let why = "was modified: its MAC is wrong";
                Err(Error::corrupt(&backup.id, manifest::FILE, why))
            }
            Some(key) => Ok(Some(key)),
            None if self.keys.is_empty() => Err(Error::NeedsKey(id())),
            None => Err(Error::WrongKey(id())),
        }
    }
}
