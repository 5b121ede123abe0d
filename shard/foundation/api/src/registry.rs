//! The keys of the service registry, for the layers below the recipe. The recipe's documentation describes their values.

use bytes::Bytes;

/// The prefix of all services. The keys of an instance continue with `service/kind/id`.
pub const PREFIX: &str = "/@service/";

/// Whether a key is an entry of the index of health checks. Only nodes write an entry, which shares the lease of its instance.
pub fn is_index_key(key: &[u8]) -> bool {
    key.starts_with(b"/@checks/all/")
}

/// Returns the key of an instance's options, if `key` is the key of its registration.
pub fn options_key(key: &[u8]) -> Option<Bytes> {
    let path = key.strip_prefix(PREFIX.as_bytes())?;
    let (service, rest) = path.split_at(path.iter().position(|byte| *byte == b'/')?);
    let id = rest.strip_prefix(b"/i/")?;
    Some([PREFIX.as_bytes(), service, b"/e/", id].concat().into())
}
