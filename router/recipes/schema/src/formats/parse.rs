//! Selects the parser of a format, and describes its errors.

use std::borrow::Cow;
use std::collections::HashMap;
use std::time::{Duration, Instant};

use caucus_text::charset_of;

use super::tree::{SourceNode, SourceValue};
use super::{Format, env, json, properties, toml, yaml};
use crate::violation::printable;

/// The time limit of [`check`].
const CHECK_TIME_LIMIT: Duration = Duration::from_secs(30);

/// The first error in a file. The message can quote a name, but never a value, which may be a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid {format} at line {line}: {message}")]
pub struct SyntaxError {
    /// The format of the file.
    pub format: Format,
    /// The line, starting at 1.
    pub line: usize,
    /// The cause, without control characters.
    pub message: String,
    /// Whether the parser stopped at its deadline. The file may then be valid.
    pub timed_out: bool,
}

impl SyntaxError {
    pub(super) fn new(format: Format, line: usize, message: &str) -> SyntaxError {
        SyntaxError {
            format,
            line: line.max(1),
            message: printable(message),
            timed_out: false,
        }
    }

    /// Names a remnant of copying from a web page in the line of the error, or else in the line before it, where a
    /// parser can still mistake it for text.
    fn with_lookalike(mut self, text: &str) -> SyntaxError {
        let hint = [self.line, self.line - 1].into_iter().find_map(|line| {
            let what = lookalike(text.lines().nth(line.checked_sub(1)?)?)?;
            Some(format!(" (line {line} has {what})"))
        });
        self.message.extend(hint);
        self
    }
}

fn lookalike(line: &str) -> Option<&'static str> {
    if line.contains(['\u{a0}', '\u{200b}', '\u{202f}', '\u{3000}', '\u{feff}']) {
        Some("a non-ASCII space")
    } else if line.contains(['\u{2018}', '\u{2019}', '\u{201c}', '\u{201d}', '\u{201e}']) {
        Some("typographic quotes")
    } else {
        line.starts_with("```").then_some("a Markdown code fence")
    }
}

/// An assignment in a flat file.
pub(super) struct FlatEntry {
    pub(super) line: usize,
    pub(super) name: String,
    pub(super) value: String,
}

/// Checks the syntax of a file, its nesting and the expansion of its aliases.
pub fn check(format: Format, content_type: &str, bytes: &[u8]) -> Result<(), SyntaxError> {
    check_until(
        format,
        content_type,
        bytes,
        Instant::now() + CHECK_TIME_LIMIT,
    )
}

/// Like [`check`], with a deadline. Only YAML is interrupted; the other parsers take linear time.
pub fn check_until(
    format: Format,
    content_type: &str,
    bytes: &[u8],
    deadline: Instant,
) -> Result<(), SyntaxError> {
    let text = decode(format, content_type, bytes)?;
    if format.is_flat() {
        entries(format, &text).map(drop)
    } else {
        documents(format, &text, deadline).map(drop)
    }
}

/// Returns the names and values of a [flat](Format::is_flat) file in its order. A repeated name has its last value.
/// References such as `${HOME}` are not expanded.
pub fn pairs(
    format: Format,
    content_type: &str,
    bytes: &[u8],
) -> Result<Vec<(String, String)>, SyntaxError> {
    let text = decode(format, content_type, bytes)?;
    let (mut pairs, mut positions) = (Vec::new(), HashMap::new());
    for FlatEntry { name, value, .. } in entries(format, &text)? {
        let at = *positions.entry(name.clone()).or_insert(pairs.len());
        match pairs.get_mut(at) {
            Some(pair) => *pair = (name, value),
            None => pairs.push((name, value)),
        }
    }
    Ok(pairs)
}

/// Returns the text of a file, without a byte-order mark.
pub(crate) fn decode<'a>(
    format: Format,
    content_type: &str,
    bytes: &'a [u8],
) -> Result<Cow<'a, str>, SyntaxError> {
    caucus_text::decode(bytes, charset_of(content_type)).map_err(|error| {
        let why = format!(
            "{}, or declare its charset in its content type",
            error.cause
        );
        SyntaxError::new(format, error.line, &why)
    })
}

fn entries(format: Format, text: &str) -> Result<Vec<FlatEntry>, SyntaxError> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let entries = match format {
        Format::Properties => properties::parse(&text),
        Format::Env => env::parse(&text),
        Format::Json | Format::Yaml | Format::Toml => {
            let why = "only properties and .env files consist of names and strings";
            return Err(SyntaxError::new(format, 1, why));
        }
    };
    entries.map_err(|error| error.with_lookalike(&text))
}

/// Returns the documents of a file. There is at least one, and only YAML can have more.
pub(crate) fn documents(
    format: Format,
    text: &str,
    deadline: Instant,
) -> Result<Vec<SourceValue>, SyntaxError> {
    let documents = match format {
        Format::Json => json::parse(text).map(|document| vec![document]),
        Format::Yaml => yaml::parse(text, deadline),
        Format::Toml => toml::parse(text).map(|document| vec![document]),
        Format::Properties | Format::Env => {
            let members = entries(format, text)?.into_iter().map(|entry| {
                let value = SourceNode::Scalar(entry.value.into());
                (entry.name, SourceValue::new(entry.line, value))
            });
            Ok(vec![SourceValue::new(
                1,
                SourceNode::Map(members.collect()),
            )])
        }
    };
    documents.map_err(|error| error.with_lookalike(text))
}
