//! The body of `POST /v1/follow`. No error quotes its values, because they include secrets.

use caucus_follow::{SourceKind, SourceOptions};
use caucus_http_types::follow::{FollowBody, FollowedKind};
use http::Uri;

use crate::body;
use crate::call::check_length;
use crate::problem::{Problem, invalid};

// Every node receives these fields with each change of the state.
const ENDPOINTS_MAX: usize = 32;
const TEXT_BYTES_MAX: usize = 1024;
const PEM_BYTES_MAX: usize = 64 << 10;

/// Returns the validated options, and whether the cluster may discard its data.
pub(super) fn parse(json: &[u8]) -> Result<(SourceOptions, bool), Problem> {
    let given: FollowBody = body::parse(json).map_err(without_value)?;
    let kind = match given.kind {
        FollowedKind::Etcd => SourceKind::Etcd,
        FollowedKind::Caucus => SourceKind::Caucus,
    };
    let options = SourceOptions {
        kind: kind.into(),
        endpoints: endpoints(&given.endpoints)?,
        ca: pem("ca", given.ca)?.into(),
        certificate: pem("certificate", given.certificate)?.into(),
        key: pem("key", given.key)?.into(),
        user: text("user", given.user, TEXT_BYTES_MAX)?,
        password: text("password", given.password, TEXT_BYTES_MAX)?,
    };
    if options.certificate.is_empty() != options.key.is_empty() {
        return Err(invalid("`certificate` and `key` must be given together"));
    }
    if options.user.is_empty() && !options.password.is_empty() {
        return Err(invalid("`password` requires `user`"));
    }
    let has_files = !options.ca.is_empty() || !options.key.is_empty();
    if has_files && !options.endpoints.iter().all(|url| is_https(url)) {
        return Err(invalid("certificates require https:// endpoints"));
    }
    Ok((options, given.discard.unwrap_or(false)))
}

/// Removes the value from an error about a field's type.
fn without_value(problem: Problem) -> Problem {
    match problem.to_string().split_once(", not ") {
        Some((expected, _)) => Problem::new(problem.code(), expected.to_owned()),
        None => problem,
    }
}

fn is_https(url: &str) -> bool {
    url.starts_with("https://")
}

fn endpoints(given: &[String]) -> Result<Vec<String>, Problem> {
    if !(1..=ENDPOINTS_MAX).contains(&given.len()) {
        let why = format!("`endpoints` must have 1 to {ENDPOINTS_MAX} URLs");
        return Err(invalid(why));
    }
    let mut urls = Vec::new();
    for (index, url) in given.iter().enumerate() {
        let field = format!("endpoints[{index}]");
        check_length(&field, url.len(), TEXT_BYTES_MAX)?;
        if url.contains('@') {
            let why = format!("`{field}` must not contain credentials: use `user` and `password`");
            return Err(invalid(why));
        }
        let malformed = || {
            invalid(format!(
                "`{field}` must be http://HOST:PORT or https://HOST:PORT"
            ))
        };
        urls.push(origin(url).ok_or_else(malformed)?);
    }
    match urls.iter().all(|url| is_https(url) == is_https(&urls[0])) {
        true => Ok(urls),
        false => Err(invalid("`endpoints` must not mix http:// and https://")),
    }
}

/// Returns a URL without its trailing slash, if it consists of a scheme, a host and an optional port.
fn origin(url: &str) -> Option<String> {
    let uri: Uri = url.parse().ok()?;
    let scheme = uri
        .scheme_str()
        .filter(|it| ["http", "https"].contains(it))?;
    let host = uri.host().filter(|host| !host.is_empty())?;
    let origin = match uri.port_u16() {
        Some(port) => format!("{scheme}://{host}:{port}"),
        None => format!("{scheme}://{host}"),
    };
    let is_whole = origin.eq_ignore_ascii_case(url.trim_end_matches('/'));
    is_whole.then_some(origin)
}

fn text(field: &str, given: Option<String>, bytes_max: usize) -> Result<String, Problem> {
    let given = given.unwrap_or_default();
    check_length(field, given.len(), bytes_max)?;
    Ok(given)
}

fn pem(field: &str, given: Option<String>) -> Result<String, Problem> {
    let given = text(field, given, PEM_BYTES_MAX)?;
    match given.is_empty() || given.contains("-----BEGIN ") {
        true => Ok(given),
        false => Err(invalid(format!("`{field}` must be in PEM format"))),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const PEM: &str = "-----BEGIN X-----\nsecret";

    #[test]
    fn only_origins_are_endpoints() {
        for url in ["http://a:1", "https://a.example", "http://[::1]:2379"] {
            assert_eq!(origin(&format!("{url}/")).as_deref(), Some(url));
        }
        for url in [
            "",
            "a:1",
            "unix://a:1",
            "http://",
            "http://:1",
            "http://a:99999",
            "http://a:1/v3",
            "http://a:1?b",
            "http://a:1#b",
        ] {
            assert_eq!(origin(url), None, "{url}");
        }
    }

    #[test]
    fn errors_name_the_field_and_never_its_value() {
        for (field, value, expected) in [
            ("endpoints", json!([]), "1 to 32 URLs"),
            ("endpoints", json!(vec!["http://a:1"; 33]), "1 to 32 URLs"),
            ("endpoints", json!(["http://ann:secret@a:1"]), "credentials"),
            ("endpoints", json!("http://ann:secret@a:1"), "`endpoints`: "),
            ("endpoints", json!(["http://a:1/secret"]), "`endpoints[0]`"),
            ("endpoints", json!(["http://a:1", "https://b:1"]), "mix"),
            ("ca", json!("secret"), "PEM format"),
            ("ca", json!(PEM.repeat(4000)), "at most 65536 bytes"),
            ("ca", json!(PEM), "require https://"),
            ("key", json!(PEM), "together"),
            ("password", json!("secret"), "requires `user`"),
            ("discard", json!("secret"), "`discard`: "),
        ] {
            let mut body = json!({ "kind": "etcd", "endpoints": ["http://a:1"] });
            body[field] = value;
            let error = parse(body.to_string().as_bytes())
                .expect_err(expected)
                .to_string();
            assert!(
                error.contains(expected) && !error.contains("secret"),
                "{error}"
            );
        }
    }

    #[test]
    fn fuzz_follow_bodies() {
        let body = r#"{"kind":"etcd","endpoints":["https://[::1]:2379/"],"ca":"-----BEGIN ","user":"a","password":"b"}"#;
        caucus_fuzz::Fuzzer::new([body]).run_text(|text| parse(text.as_bytes()).is_ok());
    }
}
