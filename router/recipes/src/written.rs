//! Client-supplied JSON that is stored verbatim.

use std::fmt;

use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// JSON preserved exactly as written, including number precision and field order. Two values are equal only if their
/// text is identical.
#[derive(Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Written(Box<RawValue>);

impl Written {
    /// Returns the JSON text.
    pub fn get(&self) -> &str {
        self.0.get()
    }

    /// Whether the value is `null`.
    pub fn is_null(&self) -> bool {
        self.get() == "null"
    }
}

impl From<&RawValue> for Written {
    fn from(json: &RawValue) -> Written {
        Written(json.to_owned())
    }
}

impl Default for Written {
    fn default() -> Written {
        Written(RawValue::NULL.to_owned())
    }
}

impl PartialEq for Written {
    fn eq(&self, other: &Written) -> bool {
        self.get() == other.get()
    }
}

impl fmt::Debug for Written {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.get())
    }
}

/// Decodes a record whose field `metadata` is [`Written`]. Earlier releases stored metadata with the field
/// `$serde_json::private::RawValue`, which a [`RawValue`] cannot hold. Such metadata becomes a string with its JSON text.
pub(crate) fn decode_with_metadata<T: DeserializeOwned>(record: &[u8]) -> Option<T> {
    const FIELD: &str = "\"metadata\":";
    if let Ok(decoded) = serde_json::from_slice(record) {
        return Some(decoded);
    }
    // No object precedes the field, and its name with both quotes cannot occur inside a string.
    let (before, rest) = std::str::from_utf8(record).ok()?.split_once(FIELD)?;
    let mut values = serde_json::Deserializer::from_str(rest).into_iter::<IgnoredAny>();
    values.next()?.ok()?;
    let (metadata, after) = rest.split_at(values.byte_offset());
    let quoted = serde_json::to_string(metadata).ok()?;
    serde_json::from_str(&format!("{before}{FIELD}{quoted}{after}")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::Instance;

    #[test]
    fn stored_metadata_with_the_reserved_field_is_read_as_a_string() {
        let decode = |metadata: &str| {
            let record = format!(
                r#"{{"address":"a","port":1,"tags":["\"metadata\":"],"metadata":{metadata},"ttl":9}}"#
            );
            decode_with_metadata::<Instance>(record.as_bytes())
        };
        let reserved = r#"{"metadata": [{"$serde_json::private::RawValue": 1.10}]}"#;
        let instance = decode(reserved).expect("the record is valid");
        let text: String = serde_json::from_str(instance.metadata.get()).expect("a string");
        assert_eq!((text.as_str(), instance.ttl), (reserved, 9));
        assert_eq!(decode("[1.10]").expect("valid").metadata.get(), "[1.10]");
        assert_eq!(decode("[1.10"), None);
    }
}
