//! Error messages that name the field, for well-formed JSON that does not match the expected type.

use std::borrow::Cow;

use serde_json::error::Category;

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

/// An enclosing object or array, with the parser's position in it.
#[derive(Clone, Copy)]
enum Level<'a> {
    Object(Option<&'a str>),
    List(usize),
}

/// Describes a deserialization error in `text`, with the path of the field and the expected type.
pub(super) fn explain(text: &str, error: &serde_json::Error) -> String {
    let whole = error.to_string();
    let (line, column) = (error.line(), error.column());
    let message = whole.strip_suffix(&format!(" at line {line} column {column}"));
    let Some(message) = message.filter(|_| error.classify() == Category::Data) else {
        return whole;
    };
    let (mut levels, ended) = reached(text.get(..offset(text, line, column)).unwrap_or_default());
    if message.starts_with("unknown variant") {
        // serde reports this error after the closing brace if the field was the object's last.
        levels.extend(ended);
    }
    let field = levels.iter().rev().find_map(|level| match level {
        Level::Object(name) => *name,
        Level::List(_) => None,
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
        None => shortened(message).into_owned(),
    };
    match path(&levels) {
        path if path.is_empty() => message,
        path => format!("`{path}`: {message}"),
    }
}

fn shortened(text: &str) -> Cow<'_, str> {
    match text.char_indices().nth(3 * FOUND_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]).into(),
        None => text.into(),
    }
}

/// Converts a line and column to a byte offset.
fn offset(text: &str, line: usize, column: usize) -> usize {
    let mut breaks = text.match_indices('\n');
    let start = match line {
        0 | 1 => 0,
        line => breaks.nth(line - 2).map_or(0, |(at, _)| at + 1),
    };
    start + column
}

/// Returns the nesting at the end of the JSON prefix `read`, and the object or array that has just closed, if any.
fn reached(read: &str) -> (Vec<Level<'_>>, Option<Level<'_>>) {
    let (mut levels, mut ended, mut text) = (Vec::new(), None, "");
    let mut rest = read;
    while let Some(next) = rest.chars().next() {
        rest = &rest[next.len_utf8()..];
        if !next.is_ascii_whitespace() {
            ended = None;
        }
        match next {
            '"' => (text, rest) = string(rest),
            '{' => levels.push(Level::Object(None)),
            '[' => levels.push(Level::List(0)),
            '}' | ']' => ended = levels.pop(),
            ':' | ',' => match levels.last_mut() {
                Some(Level::Object(name)) => *name = (next == ':').then_some(text),
                Some(Level::List(at)) => *at += 1,
                None => {}
            },
            _ => {}
        }
    }
    (levels, ended)
}

/// Splits at the closing quote into the still escaped string and the remaining input.
fn string(rest: &str) -> (&str, &str) {
    let mut escaped = false;
    let end = rest.find(|letter| {
        let ends = letter == '"' && !escaped;
        escaped = letter == '\\' && !escaped;
        ends
    });
    match end {
        Some(end) => (&rest[..end], &rest[end + 1..]),
        None => (rest, ""),
    }
}

fn path(levels: &[Level<'_>]) -> String {
    let mut path = String::new();
    for level in levels {
        match level {
            Level::Object(Some(name)) if path.is_empty() => path.push_str(name),
            Level::Object(Some(name)) => path.push_str(&format!(".{name}")),
            Level::Object(None) => {}
            Level::List(at) => path.push_str(&format!("[{at}]")),
        }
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
    }

    #[derive(Debug, serde::Deserialize)]
    #[serde(rename_all = "lowercase")]
    enum Kind {
        Read,
        Write,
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
                r#"{"ttl": 1, "more": 1}"#,
                "`more`: a list, not integer `1`",
            ),
            (
                r#"{"ttl": 1, "more": [{}]}"#,
                "`more[0]`: missing field `ttl`",
            ),
            ("{}", "missing field `ttl`"),
            ("1", "an object, not integer `1`"),
            (
                r#"{"ttl": 1, "kind": "a\",{"}"#,
                "`kind`: unknown variant `a\",{`, expected `read` or `write`",
            ),
            (
                r#"{"kind": "both", "ttl": 1}"#,
                "`kind`: unknown variant `both`, expected `read` or `write`",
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
            let explained = explain(text, &error);
            assert!(explained.starts_with(expected), "{text}: {explained}");
        }
    }

    #[test]
    fn long_input_is_truncated_in_errors() {
        let text = format!(r#"{{"ttl": "{}"}}"#, "é".repeat(100_000));
        let error = serde_json::from_str::<SampleBody>(&text).expect_err("`ttl` is not a number");
        assert!(explain(&text, &error).len() < 1000);
    }
}
