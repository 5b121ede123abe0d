//! Converts a configuration value to the JSON that a schema validates.

use std::fmt::Display;
use std::time::Instant;

use serde_json::Value;

use crate::ambiguity;
use crate::formats::{self, Format, JSON_FILE, SourceValue, SyntaxError};
use crate::job::Document;

/// The keyword at the root of a schema that lists the formats of the files that the schema covers.
pub const FORMATS_KEYWORD: &str = "x-caucus-formats";

/// Returns the formats that a schema declares.
pub(crate) fn declared_formats(schema: &Value) -> Result<Vec<Format>, String> {
    let Some(declared) = schema.get(FORMATS_KEYWORD) else {
        return Ok(Vec::new());
    };
    let named = |name: &Value| Format::named(name.as_str()?);
    let formats = declared.as_array();
    let formats = formats.and_then(|names| names.iter().map(named).collect());
    formats.ok_or_else(|| {
        let names = Format::ALL.map(Format::name).join(", ");
        format!("`#/{FORMATS_KEYWORD}`: the value must be an array of format names ({names})")
    })
}

/// The content of a value.
pub(crate) enum ParsedDocument {
    /// Text, as a JSON string.
    Text(Value),
    Json(Value),
    /// The documents of a file in another format.
    File(Vec<SourceValue>),
}

/// The reason why a value cannot be validated.
pub(crate) enum ParseFailure {
    /// A JSON Pointer and a message.
    Field(String, String),
    Syntax(SyntaxError),
}

/// Parses a value. A file is parsed if `declared` has its format. Otherwise, text is a string, whatever its path.
pub(crate) fn parse(
    document: &Document,
    declared: &[Format],
    deadline: Instant,
) -> Result<ParsedDocument, ParseFailure> {
    let essence = formats::essence(&document.content_type);
    let format = Format::of(&essence, &document.path);
    let covered = format.filter(|format| declared.contains(format) || essence == JSON_FILE);
    match (essence.as_str(), covered) {
        ("application/json" | "application/vnd.caucus.integer", _) => json(&document.value),
        (_, Some(format)) => {
            let text = formats::decode(format, &document.content_type, &document.value);
            let text = text.map_err(ParseFailure::Syntax)?;
            let parts = formats::documents(format, &text, deadline);
            let parts = parts.map_err(ParseFailure::Syntax)?;
            if format == Format::Json {
                json(text.as_bytes())
            } else {
                Ok(ParsedDocument::File(parts))
            }
        }
        ("text/plain", None) => std::str::from_utf8(&document.value)
            .map(|text| ParsedDocument::Text(text.into()))
            .map_err(malformed),
        (other, None) => {
            let mut why = format!(
                "a schema requires the content type `application/json` or `text/plain`, not `{other}`"
            );
            if let Some(format) = format {
                why = format!("{why}; {}", declaration_hint(format));
            }
            Err(ParseFailure::Field(String::new(), why))
        }
    }
}

/// Returns the remedy for a file whose format the schema does not declare.
pub(crate) fn declaration_hint(format: Format) -> String {
    let name = format.name();
    format!(
        "to validate {format} files, add `{name}` to the schema's `{FORMATS_KEYWORD}` (`--formats {name}`)"
    )
}

fn json(bytes: &[u8]) -> Result<ParsedDocument, ParseFailure> {
    if let Some(field) = ambiguity::find(bytes).map_err(malformed)? {
        return Err(ParseFailure::Field(field.pointer, field.why.to_owned()));
    }
    let value = serde_json::from_slice::<Value>(bytes);
    value.map(ParsedDocument::Json).map_err(malformed)
}

fn malformed(error: impl Display) -> ParseFailure {
    let why = format!("the value cannot be parsed: {error}");
    ParseFailure::Field(String::new(), why)
}
