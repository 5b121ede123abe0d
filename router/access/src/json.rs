//! The JSON form of keys in the audit log.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

/// Sets `field` to the bytes as text, or `field` with the suffix `64` to their base64 if they are not UTF-8.
pub(crate) fn name(described: &mut Value, field: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => described[field] = text.into(),
        Err(_) => described[format!("{field}64")] = STANDARD.encode(bytes).into(),
    }
}
