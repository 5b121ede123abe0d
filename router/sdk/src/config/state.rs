//! Values as stored bytes, and the merged state of layers.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use caucus_http_types::config::{ConfigEffective, ConfigValue, ConfigVersion};

use crate::Error;

/// The media types whose values a response embeds as JSON.
const EMBEDDED_TYPES: [&str; 2] = ["application/json", "application/vnd.caucus.integer"];

/// A version of a value.
#[derive(Debug)]
pub struct StoredValue {
    /// The whole path, with its namespace.
    pub path: String,
    /// The stored bytes.
    pub bytes: Bytes,
    /// The media type.
    pub content_type: String,
    /// The version's number, author, comment and time.
    pub meta: ConfigVersion,
}

impl StoredValue {
    /// Returns the version's number, or 0 for a key that was written directly rather than published.
    pub fn version(&self) -> u64 {
        self.meta.version.unwrap_or(0)
    }

    /// Decodes a value of a JSON response.
    pub fn decode(value: ConfigValue) -> Result<StoredValue, Error> {
        let bytes = match (&value.value64, value.value.get()) {
            (Some(encoded), _) => BASE64_STANDARD.decode(encoded).ok(),
            (None, Some(json)) if is_embedded(&value.content_type) => Some(json.into()),
            (None, Some(json)) => serde_json::from_str(json).ok().map(String::into_bytes),
            (None, None) => None,
        };
        let malformed = || Error::unreadable(format!("`{}` has no valid value", value.path));
        Ok(StoredValue {
            bytes: bytes.ok_or_else(malformed)?.into(),
            path: value.path,
            content_type: value.content_type,
            meta: value.meta,
        })
    }
}

impl PartialEq for StoredValue {
    fn eq(&self, other: &StoredValue) -> bool {
        (&self.path, self.version()) == (&other.path, other.version())
            && (&self.content_type, &self.bytes) == (&other.content_type, &other.bytes)
    }
}

impl Eq for StoredValue {}

pub(super) fn is_embedded(content_type: &str) -> bool {
    let essence = content_type.split(';').next().unwrap_or_default().trim();
    let mut types = EMBEDDED_TYPES.iter();
    types.any(|embedded| essence.eq_ignore_ascii_case(embedded))
}

/// The source of a state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfigOrigin {
    /// A linearizable read or a watch. The state was current when it arrived.
    Linearizable,
    /// A serializable read during an outage. The state may be stale.
    Serializable,
    /// The local copy, during an outage. The state may be stale.
    LocalCopy,
}

impl ConfigOrigin {
    /// Returns `linearizable`, `serializable` or `local_copy`.
    pub fn name(self) -> &'static str {
        match self {
            ConfigOrigin::Linearizable => "linearizable",
            ConfigOrigin::Serializable => "serializable",
            ConfigOrigin::LocalCopy => "local_copy",
        }
    }
}

/// The merged values of layers at one revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigState {
    /// The values, by their paths relative to their layers.
    pub values: BTreeMap<String, Arc<StoredValue>>,
    /// The revision up to which the values reflect all publications.
    pub revision: u64,
    /// The source of the values.
    pub origin: ConfigOrigin,
}

impl ConfigState {
    pub(super) fn decode(merged: ConfigEffective, origin: ConfigOrigin) -> Result<Self, Error> {
        let values = merged.entries.into_iter().map(|entry| {
            let value = StoredValue::decode(ConfigValue {
                path: entry.path,
                value: entry.value,
                value64: entry.value64,
                content_type: entry.content_type,
                meta: entry.meta,
                ..ConfigValue::default()
            })?;
            Ok((entry.name, Arc::new(value)))
        });
        Ok(ConfigState {
            values: values.collect::<Result<_, Error>>()?,
            revision: merged.revision,
            origin,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_decode_to_their_stored_bytes() {
        for (fields, expected) in [
            (r#""value":"a\n","content_type":"text/plain""#, &b"a\n"[..]),
            (r#""value":"a","content_type":"application/json""#, b"\"a\""),
            (
                r#""value":1.10,"content_type":"Application/JSON; a=b""#,
                b"1.10",
            ),
            (r#""value64":"/w==","content_type":"image/png""#, b"\xff"),
        ] {
            let value = serde_json::from_str(&format!("{{{fields}}}")).unwrap();
            assert_eq!(StoredValue::decode(value).unwrap().bytes, expected);
        }
        assert!(StoredValue::decode(ConfigValue::default()).is_err());
    }
}
