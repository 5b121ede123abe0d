//! Media types of values, and validation of values against them.

use bytes::Bytes;
use caucus_api::limits::CONTENT_TYPE_BYTES_MAX;
use caucus_http_types::{RESERVED_FIELD_FAULT, has_reserved_field};
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::body;
use super::problem::{Code, Problem};

/// The default media type.
pub const BYTES: &str = "application/octet-stream";
/// The default media type of strings in batches.
pub const TEXT: &str = "text/plain";
/// The default media type of other JSON values in batches.
pub const JSON: &str = "application/json";
/// The media type of newline-delimited JSON.
pub const NDJSON: &str = "application/x-ndjson";
/// A signed 64-bit decimal integer.
pub const INTEGER: &str = "application/vnd.caucus.integer";

/// Returns a record's media type. Values written through the etcd API have none and get the default.
#[inline]
pub fn name(content_type: &str) -> &str {
    match content_type {
        "" => BYTES,
        named => named,
    }
}

/// The format that a media type guarantees.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MediaKind {
    /// One JSON value.
    Json,
    /// UTF-8 text.
    Text,
    /// A signed 64-bit decimal integer.
    Integer,
    /// Arbitrary bytes.
    Bytes,
}

/// Classifies a media type, ignoring its parameters.
pub fn kind(content_type: &str) -> MediaKind {
    let essence = content_type.split(';').next().unwrap_or("").trim();
    if essence.eq_ignore_ascii_case(BYTES) {
        MediaKind::Bytes
    } else if essence.eq_ignore_ascii_case(JSON) {
        MediaKind::Json
    } else if essence.eq_ignore_ascii_case(TEXT) {
        MediaKind::Text
    } else if essence.eq_ignore_ascii_case(INTEGER) {
        MediaKind::Integer
    } else {
        MediaKind::Bytes
    }
}

/// The reason that bytes are not a single interoperable JSON value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JsonFault {
    /// The bytes are not valid JSON.
    Malformed(String),
    /// The JSON is grammatical, but many parsers reject any document that contains it.
    Unreadable(&'static str),
}

/// Checks that the bytes are a single interoperable JSON value.
pub fn check_json(value: &[u8]) -> Result<(), JsonFault> {
    let text = std::str::from_utf8(value).map_err(|_| {
        let why = body::text(value).err().unwrap_or_default();
        JsonFault::Malformed(why)
    })?;
    let read: Result<IgnoredAny, _> = serde_json::from_str(text);
    read.map_err(|error| JsonFault::Malformed(error.to_string()))?;
    check_readable(text).map_err(JsonFault::Unreadable)
}

/// Checks a stored value whose media type promises JSON. An append can break that promise, and reads then report the value
/// as bytes.
pub fn check_typed(content_type: &str, value: &[u8]) -> Option<Result<(), JsonFault>> {
    match kind(content_type) {
        MediaKind::Json | MediaKind::Integer => Some(check_json(value)),
        MediaKind::Text | MediaKind::Bytes => None,
    }
}

/// Checks that grammatically valid JSON is interoperable.
pub fn check_readable(json: &str) -> Result<(), &'static str> {
    if has_lone_surrogate(json) {
        return Err("it contains an unpaired surrogate, such as \"\\ud800\"");
    }
    if has_reserved_field(json) {
        return Err(RESERVED_FIELD_FAULT);
    }
    let is_number = json
        .trim_start()
        .starts_with(|c: char| c == '-' || c.is_ascii_digit());
    let number: Option<f64> = is_number.then(|| json.trim().parse().ok()).flatten();
    match number.is_some_and(f64::is_infinite) {
        true => Err("the number is too large for a 64-bit float; send it as a string"),
        false => Ok(()),
    }
}

fn has_lone_surrogate(json: &str) -> bool {
    let mut rest = json;
    while let Some(at) = rest.find('\\') {
        let unit = code_unit(&rest[at..]);
        // In valid JSON, a backslash is always followed by an ASCII character.
        rest = &rest[at + 2..];
        match unit {
            Some(0xd800..=0xdbff) => match code_unit(&rest[4..]) {
                Some(0xdc00..=0xdfff) => rest = &rest[10..],
                Some(_) | None => return true,
            },
            Some(0xdc00..=0xdfff) => return true,
            Some(_) | None => {}
        }
    }
    false
}

/// Parses the `\u` escape at the start of `text`.
fn code_unit(text: &str) -> Option<u16> {
    let digits = text.strip_prefix("\\u")?.get(..4)?;
    u16::from_str_radix(digits, 16).ok()
}

fn malformed(fault: JsonFault) -> Problem {
    let why = match fault {
        JsonFault::Malformed(why) => why,
        JsonFault::Unreadable(why) => why.to_owned(),
    };
    Problem::new(
        Code::MalformedJson,
        format!("the value is not valid JSON, as its content type requires: {why}"),
    )
}

/// Validates a media type and a value of that type, and returns the bytes to store. A leading BOM is stripped from
/// JSON, because it would end up in the middle of responses.
pub fn checked(content_type: &str, value: Bytes) -> Result<Bytes, Problem> {
    check_name(content_type)?;
    match kind(content_type) {
        MediaKind::Bytes => Ok(value),
        MediaKind::Json => {
            let value = value.slice_ref(body::strip_bom(&value));
            check_json(&value).map_err(malformed)?;
            Ok(value)
        }
        MediaKind::Text => match std::str::from_utf8(&value) {
            Ok(_) => Ok(value),
            Err(error) => Err(Problem::new(
                Code::BadContentType,
                format!("the value is not valid UTF-8, as its content type requires: {error}"),
            )),
        },
        MediaKind::Integer => {
            check_integer(&value)?;
            Ok(value)
        }
    }
}

/// Like `checked`, for a raw value that the JSON parser has already extracted from a request body.
pub fn checked_raw(content_type: &str, json: Bytes, raw: &RawValue) -> Result<Bytes, Problem> {
    if kind(content_type) != MediaKind::Json {
        return checked(content_type, json);
    }
    check_name(content_type)?;
    check_readable(raw.get()).map_err(|why| malformed(JsonFault::Unreadable(why)))?;
    Ok(json)
}

fn check_integer(value: &[u8]) -> Result<(), Problem> {
    let number = std::str::from_utf8(value).ok();
    let canonical = number
        .and_then(|text| text.parse::<i64>().ok())
        .map(|n| n.to_string());
    // Accept only the canonical form: `+7` and `007` are not valid JSON.
    if canonical.is_some() && canonical.as_deref() == number {
        return Ok(());
    }
    Err(Problem::new(
        Code::BadContentType,
        "the value is not a decimal 64-bit integer such as -17",
    ))
}

fn check_name(content_type: &str) -> Result<(), Problem> {
    let essence = content_type.split(';').next().unwrap_or("").trim();
    let is_token = |part: &str| {
        let legal = |b: u8| b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&b);
        !part.is_empty() && part.bytes().all(legal)
    };
    let named = essence
        .split_once('/')
        .is_some_and(|(kind, subtype)| is_token(kind) && is_token(subtype));
    if named && content_type.len() <= CONTENT_TYPE_BYTES_MAX {
        return Ok(());
    }
    Err(Problem::new(
        Code::BadContentType,
        format!(
            "the content type must have the form type/subtype and at most {CONTENT_TYPE_BYTES_MAX} bytes"
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_must_match_their_media_type() {
        for (content_type, value, expected) in [
            (BYTES, &b"\xff"[..], None),
            ("image/png", b"\xff", None),
            (JSON, b"[1]", None),
            (
                "Application/JSON; charset=utf-8",
                b"[1",
                Some(Code::MalformedJson),
            ),
            (TEXT, "é".as_bytes(), None),
            (TEXT, b"\xff", Some(Code::BadContentType)),
            (INTEGER, b"-17", None),
            (INTEGER, b"9223372036854775807", None),
            (INTEGER, b"9223372036854775808", Some(Code::BadContentType)),
            (INTEGER, b"+1", Some(Code::BadContentType)),
            (INTEGER, b"\xff", Some(Code::BadContentType)),
            ("json", b"[1]", Some(Code::BadContentType)),
            ("a/b c", b"[1]", Some(Code::BadContentType)),
            ("", b"", Some(Code::BadContentType)),
        ] {
            let checked = checked(content_type, Bytes::from_static(value));
            let code = checked.err().map(|problem| problem.code);
            assert_eq!(code, expected, "{content_type} {}", value.escape_ascii());
        }
    }

    #[test]
    fn only_interoperable_json_is_accepted() {
        for taken in [
            r#"{"a": "\ud83d\ude00", "b": ["\\ud800", "\"\u00fc", 12345678901234567890123]}"#,
            "1.10",
            "12e5",
            "-1E-999",
        ] {
            assert_eq!(check_json(taken.as_bytes()), Ok(()), "{taken}");
        }
        for refused in [
            r#""\ud800""#,
            r#"["\ud800\u0041"]"#,
            r#""\ud800x\udc00""#,
            r#"{"\uDC00": 1}"#,
            r#""\\\udfff""#,
            r#"[{"$serde_json::private::RawValue": "1"}]"#,
            "12e5555",
            " -1e999 ",
        ] {
            let fault = check_json(refused.as_bytes());
            assert!(matches!(fault, Err(JsonFault::Unreadable(_))), "{refused}");
        }
        for malformed in [
            &b"{\"city\":\"Z\xfcrich\"}"[..],
            b"[1",
            b"",
            b"\xef\xbb\xbf1",
        ] {
            let fault = check_json(malformed);
            assert!(
                matches!(fault, Err(JsonFault::Malformed(_))),
                "{malformed:?}"
            );
        }
    }

    #[test]
    fn a_bom_is_stripped_from_json_only() {
        let marked = Bytes::from_static(b"\xef\xbb\xbf{}");
        assert_eq!(checked(JSON, marked.clone()), Ok(Bytes::from_static(b"{}")));
        assert_eq!(checked(TEXT, marked.clone()), Ok(marked));
    }
}
