//! The documentation page, which renders the OpenAPI document and lets users send requests.

use bytes::Bytes;
use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, HeaderName, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderMap, HeaderValue};

use super::{etag, tagged};
use crate::call::HttpCall;
use crate::problem::{Code, Problem};
use crate::reply::Answer;

const PAGE: &str = include_str!("page/docs.html");
const FILES: [(&str, &str, &str); 2] = [
    ("docs.css", "text/css", include_str!("page/docs.css")),
    ("docs.js", "text/javascript", include_str!("page/docs.js")),
];

/// The content security policy: same-origin resources only, and no inline scripts.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

pub(crate) async fn page(call: HttpCall<'_>) -> Result<Answer, Problem> {
    Ok(answer(
        &call.parts.headers,
        "text/html; charset=utf-8",
        PAGE,
    ))
}

pub(crate) async fn file(call: HttpCall<'_>, name: &str) -> Result<Answer, Problem> {
    match FILES.iter().find(|(known, ..)| *known == name) {
        Some((_, media_type, text)) => Ok(answer(&call.parts.headers, media_type, text)),
        None => Err(Problem::new(Code::NotFound, "documentation file not found")),
    }
}

fn answer(headers: &HeaderMap, media_type: &'static str, text: &'static str) -> Answer {
    let etag = etag(text.as_bytes());
    let text = Bytes::from_static(text.as_bytes());
    let mut answer = tagged(headers, &etag, media_type, &text);
    let more: [(HeaderName, &str); 4] = [
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
        // The page changes between releases, so clients must revalidate.
        (CACHE_CONTROL, "no-cache"),
    ];
    for (name, value) in more {
        answer
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_is_small_and_self_contained() {
        let texts = FILES.iter().map(|(.., text)| *text).chain([PAGE]);
        let texts: Vec<&str> = texts.collect();
        let bytes: usize = texts.iter().map(|text| text.len()).sum();
        assert!(bytes <= 40 << 10, "{bytes} bytes");
        for text in texts {
            for word in ["http://", "https://", "innerHTML", "eval(", "style="] {
                assert!(!text.contains(word), "{word}");
            }
        }
        for (name, ..) in FILES {
            assert!(PAGE.contains(&format!("\"docs/{name}\"")), "{name}");
        }
    }
}
