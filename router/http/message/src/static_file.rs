//! Responses with content that is built into the binary, which clients revalidate by its ETag.

use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, ETAG, IF_NONE_MATCH, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderMap, HeaderValue, StatusCode};
use xxhash_rust::xxh3::xxh3_64;

use crate::reply::{self, FullResponse};

/// Returns the content, or 304 if the client's ETag matches.
pub fn tagged(headers: &HeaderMap, media_type: &'static str, bytes: &'static [u8]) -> FullResponse {
    let etag = format!("\"{:016x}\"", xxh3_64(bytes));
    let known = headers.get_all(IF_NONE_MATCH).iter();
    let mut known = known.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    let is_known = known.any(|tag| {
        let tag = tag.trim_ascii();
        tag == b"*" || tag.strip_prefix(b"W/").unwrap_or(tag) == etag.as_bytes()
    });
    let mut response = match is_known {
        true => reply::empty(StatusCode::NOT_MODIFIED),
        false => reply::typed(StatusCode::OK, HeaderValue::from_static(media_type), bytes),
    };
    // Digits and quotes are always a valid header value.
    if let Ok(etag) = HeaderValue::try_from(etag) {
        response.headers_mut().insert(ETAG, etag);
    }
    response
}

/// Returns a file of a web page with the content security policy `policy`, or 304 if the client's ETag matches.
pub fn page_file(
    headers: &HeaderMap,
    media_type: &'static str,
    bytes: &'static [u8],
    policy: &'static str,
) -> FullResponse {
    let mut response = tagged(headers, media_type, bytes);
    let headers = response.headers_mut();
    for (name, value) in [
        // File names stay the same across releases, so clients must always revalidate.
        (CACHE_CONTROL, "no-cache"),
        (CONTENT_SECURITY_POLICY, policy),
        (REFERRER_POLICY, "no-referrer"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}
