//! Error messages that name the field, for well-formed JSON that does not match the expected type.

use std::borrow::Cow;

use caucus_http_types::{RESERVED_FIELD_FAULT, is_reserved_field_error};
use serde::Deserialize;
use serde_json::error::Category;
use serde_path_to_error::{Path, Segment};

/// The fields that hold a duration in seconds, in any request body.
const SECONDS: &[&str] = &[
    "ttl",
    "wait",
    "delay",
    "visible",
    "interval",
    "timeout",
    "critical_after",
    "age_seconds_max",
];
/// Limits the input echoed in an error, which is truncated at three times this many characters.
const FOUND_MAX: usize = 100;

/// Describes the error that deserializing `text` as `T` has returned, with the path of the field and the expected type.
pub(super) fn explain<'a, T: Deserialize<'a>>(text: &'a str, error: &serde_json::Error) -> String {
    // Tracking the path allocates for every field, so only a rejected body is parsed this way.
    let mut deserializer = serde_json::Deserializer::from_str(text);
    match serde_path_to_error::deserialize::<_, T>(&mut deserializer) {
        Err(tracked) => describe(error, tracked.path()),
        // The error is in the characters after the value.
        Ok(_) => error.to_string(),
    }
}

fn describe(error: &serde_json::Error, path: &Path) -> String {
    let whole = error.to_string();
    let (line, column) = (error.line(), error.column());
    let message = whole.strip_suffix(&format!(" at line {line} column {column}"));
    let Some(message) = message.filter(|_| error.classify() == Category::Data) else {
        return whole;
    };
    let mut segments: Vec<&Segment> = path.iter().collect();
    if message.starts_with("unknown field") || is_reserved_field_error(error) {
        // The message already names the field.
        segments.pop();
    }
    let field = segments.iter().rev().find_map(|segment| match segment {
        Segment::Map { key } => Some(key.as_str()),
        Segment::Seq { .. } | Segment::Enum { .. } | Segment::Unknown => None,
    });
    let wrong = message
        .strip_prefix("invalid type: ")
        .or_else(|| message.strip_prefix("invalid value: "));
    let wrong = wrong.and_then(|wrong| wrong.rsplit_once(", expected "));
    let message = match wrong {
        Some((found, expected)) => {
            let wanted = wanted(expected, field.unwrap_or_default());
            format!("{wanted}, not {}", shortened(found))
        }
        None if is_reserved_field_error(error) => RESERVED_FIELD_FAULT.to_owned(),
        None => shortened(message).into_owned(),
    };
    match joined(&segments) {
        path if path.is_empty() => message,
        path => format!("`{}`: {message}", shortened(&path)),
    }
}

fn shortened(text: &str) -> Cow<'_, str> {
    match text.char_indices().nth(3 * FOUND_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]).into(),
        None => text.into(),
    }
}

/// Formats a path, as in `operations[1].put.key`.
fn joined(segments: &[&Segment]) -> String {
    let mut path = String::new();
    for segment in segments {
        if !path.is_empty() && !matches!(segment, Segment::Seq { .. }) {
            path.push('.');
        }
        path.push_str(&segment.to_string());
    }
    path
}

/// Translates serde's description of the expected type into JSON terms.
fn wanted<'a>(expected: &'a str, field: &str) -> Cow<'a, str> {
    let wanted = match expected {
        "i64" | "i32" => "a whole number",
        "u64" | "u32" | "usize" => "a whole number, not below 0",
        "u16" => "a whole number from 0 to 65535",
        "f64" => "a number",
        "a sequence" => "a list",
        "a boolean" => "`true` or `false`",
        "a map" => "an object",
        of_ours if of_ours.starts_with("struct ") => "an object",
        other => other,
    };
    match SECONDS.contains(&field) && wanted.contains("number") {
        true => wanted.replacen("number", "number of seconds", 1).into(),
        false => wanted.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    #[expect(dead_code, reason = "the tests only check errors")]
    struct SampleBody {
        ttl: i64,
        #[serde(default)]
        port: Option<u16>,
        #[serde(default)]
        kind: Option<Kind>,
        #[serde(default)]
        more: Vec<SampleBody>,
        #[serde(default)]
        value: Option<Box<serde_json::value::RawValue>>,
    }

    #[derive(Debug, serde::Deserialize)]
    #[serde(rename_all = "lowercase")]
    #[expect(dead_code, reason = "the tests only check errors")]
    enum Kind {
        Read,
        Write,
        Nested(Box<SampleBody>),
    }

    #[test]
    fn errors_name_the_field_and_the_expected_type() {
        for (text, expected) in [
            (
                r#"{"ttl": "10s"}"#,
                r#"`ttl`: a whole number of seconds, not string "10s""#,
            ),
            (
                "{\n  \"ttl\": 1,\n  \"port\": 70000 }",
                "`port`: a whole number from 0 to 65535, not integer `70000`",
            ),
            (
                r#"{"ttl": 1, "more": [{"ttl": 2}, {"ttl": {}}]}"#,
                "`more[1].ttl`: a whole number of seconds, not map",
            ),
            (
                r#"{"ttl": 1, "value": [{"$serde_json::private::RawValue": 1}]}"#,
                format!("`value`: {RESERVED_FIELD_FAULT}").as_str(),
            ),
            (
                r#"{"ttl": 1, "more": 1}"#,
                "`more`: a list, not integer `1`",
            ),
            (
                r#"{"ttl": 1, "more": [{}]}"#,
                "`more[0]`: missing field `ttl`",
            ),
            (
                r#"{"value": {"a": [1]}, "kind": {"nested": {"ttl": true}}}"#,
                "`kind.nested.ttl`: a whole number of seconds, not boolean `true`",
            ),
            (
                r#"{"kind": {"other": {}}}"#,
                "`kind`: unknown variant `other`",
            ),
            (r#"{"tll": 1}"#, "unknown field `tll`"),
            (r#"{"ttl": 1, "ttl": 2}"#, "duplicate field `ttl`"),
            (r#"{"ttl": 1} 2"#, "trailing characters at line 1 column 12"),
            ("{}", "missing field `ttl`"),
            ("1", "an object, not integer `1`"),
            (
                r#"{"ttl": 1, "kind": "a\",{"}"#,
                "`kind`: unknown variant `a\",{`, expected one of `read`, `write`, `nested`",
            ),
            (
                r#"{"kind": "both", "ttl": 1}"#,
                "`kind`: unknown variant `both`, expected one of `read`, `write`, `nested`",
            ),
            (
                r#"{"ttl": 1, "more": [{"tll": 1}]}"#,
                "`more[0]`: unknown field `tll`, expected one of",
            ),
            (
                "{\"ttl\": 1",
                "EOF while parsing an object at line 1 column 9",
            ),
        ] {
            let error = serde_json::from_str::<SampleBody>(text).expect_err(text);
            let explained = explain::<SampleBody>(text, &error);
            assert!(explained.starts_with(expected), "{text}: {explained}");
        }
    }

    #[test]
    fn long_input_is_truncated_in_errors() {
        let text = format!(r#"{{"ttl": "{}"}}"#, "é".repeat(100_000));
        let error = serde_json::from_str::<SampleBody>(&text).expect_err("`ttl` is not a number");
        assert!(explain::<SampleBody>(&text, &error).len() < 1000);
    }
}
