//! Byte strings, which JSON carries as text if they are UTF-8, and otherwise in a second field in base64.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// Declares the fields of a byte string, to be flattened into a body. The optional third field marks a string that is hidden
/// from the caller.
macro_rules! byte_fields {
    ($(#[$meta:meta])* pub struct $name:ident { $text:ident, $base64:ident $(, $hidden:ident)? }) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
        #[serde(default)]
        pub struct $name {
            #[serde(skip_serializing_if = "Option::is_none")]
            pub $text: Option<String>,
            #[serde(skip_serializing_if = "Option::is_none")]
            pub $base64: Option<String>,
            $(
                /// Whether the name is omitted, because the caller may not read the key.
                #[serde(skip_serializing_if = "std::ops::Not::not")]
                pub $hidden: bool,
            )?
        }

        impl $name {
            pub fn of(bytes: &[u8]) -> Self {
                let ($text, $base64) = $crate::bytes::encode(bytes);
                Self { $text, $base64, $($hidden: false)? }
            }

            $(
                pub fn hidden() -> Self {
                    Self { $hidden: true, ..Self::default() }
                }
            )?

            /// Returns `None` if the string is absent or hidden, or if its base64 is invalid.
            pub fn bytes(&self) -> Option<Vec<u8>> {
                $crate::bytes::decode(self.$text.as_deref(), self.$base64.as_deref())
            }
        }

        /// The form for people. An absent string is empty.
        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                match (&self.$text, &self.$base64) {
                    (Some(text), _) => f.write_str(text),
                    (None, Some(base64)) => write!(f, "base64:{base64}"),
                    $((None, None) if self.$hidden => f.write_str("(hidden)"),)?
                    (None, None) => Ok(()),
                }
            }
        }
    };
}

byte_fields! {
    pub struct Key { key, key64 }
}

pub(crate) fn encode(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(STANDARD.encode(bytes))),
    }
}

pub(crate) fn decode(text: Option<&str>, base64: Option<&str>) -> Option<Vec<u8>> {
    match text {
        Some(text) => Some(text.into()),
        None => STANDARD.decode(base64?).ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_key_that_is_not_utf8_uses_base64() {
        for (key, json, shown) in [
            (&b"/a"[..], r#"{"key":"/a"}"#, "/a"),
            (b"\xff", r#"{"key64":"/w=="}"#, "base64:/w=="),
        ] {
            assert_eq!(serde_json::to_string(&Key::of(key)).unwrap(), json);
            let parsed: Key = serde_json::from_str(json).unwrap();
            assert_eq!(parsed.bytes().as_deref(), Some(key));
            assert_eq!(parsed.to_string(), shown);
        }
    }
}
