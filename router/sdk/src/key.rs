//! The URLs of keys.

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;

use crate::encoded;

/// Whether a proxy that decodes and normalizes paths could turn this key into another key or route.
pub fn is_altered_by_proxies(key: &str) -> bool {
    let is_special = |character: char| character.is_control() || "%\\;?#".contains(character);
    let is_removed = |segment: &str| matches!(segment, "" | "." | "..");
    let has_removed_segment = !key.is_empty() && key.split('/').any(is_removed);
    // A node of 0.6.0 treats the suffix `/history` of an absent key as a route.
    has_removed_segment || key.contains(is_special) || key.ends_with("/history")
}

/// Returns the path for a get, put or delete of a key. The path has the query `key64` if a proxy could alter the key.
pub fn key_path(key: &str) -> String {
    match is_altered_by_proxies(key) {
        true => format!("/v1/kv?key64={}", BASE64_URL_SAFE_NO_PAD.encode(key)),
        false => format!("/v1/kv/{}", encoded(key)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_a_proxy_could_alter_use_key64() {
        for key in [
            "/a",
            "a/",
            "a//b",
            "a/./b",
            "..",
            "a%2Fb",
            "a\\b",
            "a;b",
            "a\0",
            "a/history",
        ] {
            assert!(key_path(key).starts_with("/v1/kv?key64="), "{key}");
        }
        assert_eq!(key_path("/app/a"), "/v1/kv?key64=L2FwcC9h");
        assert_eq!(key_path("a b/ü.~"), "/v1/kv/a%20b%2F%C3%BC.~");
    }
}
