//! The documentation page, which renders the OpenAPI document and lets users send requests.

use crate::call::HttpCall;
use crate::problem::{Code, Problem};
use crate::reply::FullResponse;
use crate::static_file::page_file;

const PAGE: &str = include_str!("page/docs.html");
const FILES: [(&str, &str, &str); 2] = [
    ("docs.css", "text/css", include_str!("page/docs.css")),
    ("docs.js", "text/javascript", include_str!("page/docs.js")),
];

/// The content security policy: same-origin resources only, and no inline scripts.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

pub(crate) async fn page(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    let (headers, html) = (&call.parts.headers, "text/html; charset=utf-8");
    Ok(page_file(headers, html, PAGE.as_bytes(), POLICY))
}

pub(crate) async fn file(call: HttpCall<'_>, name: &str) -> Result<FullResponse, Problem> {
    let Some((_, media_type, text)) = FILES.iter().find(|(known, ..)| *known == name) else {
        return Err(Problem::new(Code::NotFound, "documentation file not found"));
    };
    let headers = &call.parts.headers;
    Ok(page_file(headers, media_type, text.as_bytes(), POLICY))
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
