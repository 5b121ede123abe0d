//! The lines that `import` reads and `export` writes: one JSON object per key.
//!
//! ```json
//! {"key": "/config/a", "value": {"any": ["JSON", 1]}}
//! {"key": "/motd", "value": "hello"}
//! {"key": "/name", "value": "hello", "content_type": "application/json"}
//! {"key": "/logo", "value64": "iVBORw0KGgo=", "content_type": "image/png"}
//! ```
//!
//! As in `/v1/batch`, a string is stored as `text/plain` and any other value as `application/json`, unless the line
//! specifies another type. Keys and values that are not UTF-8 appear in `key64` and `value64`, in base64. With a key
//! field, each line is itself the value, and one of its fields is the key.
//!
//! Invariant: the text of a value is passed through verbatim, so that numbers keep all their digits and objects their
//! order. Multi-line JSON is exported on one line, with its original bytes in `value64`.

use std::borrow::Cow;
use std::collections::HashMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use caucus_http_types::batch::{BatchOperation, BatchPut};
use caucus_http_types::kv::Record;
use caucus_http_types::{RESERVED_FIELD_FAULT, Text, is_reserved_field_error};
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use crate::json::{self, one_line};
use crate::request::body;

/// The fields of a [`BatchPut`] that a line may have.
const FIELDS: [&str; 5] = ["key", "key64", "value", "value64", "content_type"];

/// The options that derive a key from a line.
#[derive(Debug, Clone, Default)]
pub(super) struct KeyRules {
    /// The field of the value that is the key; `None` if the line has separate key and value fields.
    pub(super) key_field: Option<String>,
    /// The prefix to prepend to every key.
    pub(super) prefix: String,
}

/// A parsed line that is ready to be sent.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct ImportLine {
    /// The line number, starting at 1.
    pub(super) number: u64,
    /// The identity of the key, for detecting duplicates.
    pub(super) key: String,
    /// The batch operation, `{"put": {...}}`.
    pub(super) operation: String,
}

impl ImportLine {
    /// Returns the fields of the operation.
    pub(super) fn put(&self) -> BatchPut<'_> {
        match serde_json::from_str(&self.operation) {
            Ok(BatchOperation::Put(put)) => put,
            _ => unreachable!("a line is a put"),
        }
    }
}

/// Parses a line.
pub(super) fn parse(number: u64, text: &str, shape: &KeyRules) -> Result<ImportLine, String> {
    let fields: HashMap<Cow<'_, str>, &RawValue> =
        serde_json::from_str(text).map_err(|error| no_object(text, &error))?;
    let item = match &shape.key_field {
        Some(field) => BatchPut {
            key: Some(own_key(&fields, field)?.into()),
            value: Some(serde_json::from_str(text).map_err(|error| no_object(text, &error))?),
            ..BatchPut::default()
        },
        None => {
            if let Some(field) = fields.keys().find(|field| !FIELDS.contains(&&***field)) {
                return Err(format!("unknown field `{field}`"));
            }
            serde_json::from_str(text).map_err(|error| error.to_string())?
        }
    };
    line(number, item, &shape.prefix)
}

/// Whether the first line of the input opens a JSON document that continues on the next lines.
pub(super) fn opens_document(text: &str) -> bool {
    let is_incomplete =
        || serde_json::from_str::<IgnoredAny>(text).is_err_and(|error| error.is_eof());
    text == "{" || text.starts_with('[') && is_incomplete()
}

/// Explains a parse error. The common mistake is a JSON file that is not NDJSON.
fn no_object(text: &str, error: &serde_json::Error) -> String {
    if text.starts_with('[') {
        return "each line must be an object, not a list: `jq -c '.[]' FILE` converts a list to lines".to_owned();
    }
    if text.contains("}\r") {
        return "the lines end with a carriage return alone: save the file with LF or CRLF line endings".to_owned();
    }
    if error.is_syntax() && !text.starts_with('{') {
        return "each line must be a JSON object; comments and other text are not allowed"
            .to_owned();
    }
    if is_reserved_field_error(error) {
        return RESERVED_FIELD_FAULT.to_owned();
    }
    match error.is_eof() {
        true => "the object does not end on this line: `jq -c . FILE` puts each object on one line"
            .to_owned(),
        false => error.to_string(),
    }
}

fn own_key(fields: &HashMap<Cow<'_, str>, &RawValue>, field: &str) -> Result<String, String> {
    let key = fields
        .get(field)
        .and_then(|raw| serde_json::from_str(raw.get()).ok());
    key.ok_or_else(|| format!("the field `{field}` is missing or not a string"))
}

fn line(number: u64, mut item: BatchPut<'_>, prefix: &str) -> Result<ImportLine, String> {
    keep_one(&mut item)?;
    let key = match (&mut item.key, &mut item.key64) {
        (Some(Text(key)), None) => {
            key.to_mut().insert_str(0, prefix);
            key.to_string()
        }
        (None, Some(Text(key64))) => {
            let key = STANDARD.decode(key64.as_bytes());
            let key = key.map_err(|error| format!("`key64` is not valid base64: {error}"))?;
            let key = [prefix.as_bytes(), &key].concat();
            *key64 = STANDARD.encode(&key).into();
            // Another line may have the same key as text.
            String::from_utf8(key).unwrap_or_else(|_| format!("\0{key64}"))
        }
        (Some(_), Some(_)) | (None, None) => {
            return Err("exactly one of `key` and `key64` is required".to_owned());
        }
    };
    Ok(ImportLine {
        number,
        key,
        operation: body(&BatchOperation::Put(item)),
    })
}

/// Formats a record of a listing as a line. `item` is the record's text.
pub(super) fn to_line(record: &Record, item: &RawValue) -> String {
    let original = record.value.get().and_then(|value| {
        let fields = json::fields(item).into_iter().map(|(_, field)| field.get());
        let mut texts = fields
            .filter(|it| *it == value)
            .map(|it| with_edges(it, item.get()));
        texts.find(|whole| whole.len() > value.len() || value.contains(['\n', '\r']))
    });
    let original = original.map(|whole| Text::from(STANDARD.encode(whole)));
    let line = body(&BatchPut {
        key: record.key.key.as_deref().map(Text::from),
        key64: record.key.key64.as_deref().map(Text::from),
        value: record.value.0.as_deref(),
        value64: original.or(record.value64.as_deref().map(Text::from)),
        content_type: record.content_type.as_deref().map(Text::from),
        ..BatchPut::default()
    });
    format!("{}\n", one_line(&line))
}

/// Returns a value with its surrounding whitespace. A stored file may end with a newline, and a listing embeds the
/// value verbatim.
fn with_edges<'a>(value: &str, body: &'a str) -> &'a str {
    let start = value.as_ptr() as usize - body.as_ptr() as usize;
    let end = start + value.len();
    let before = body[..start].trim_end().len();
    let after = body.len() - body[end..].trim_start().len();
    &body[before..after]
}

/// Chooses between `value` and `value64`. The bytes win if they are the same JSON in another layout; otherwise the JSON
/// has been edited and wins. Tools write `null` for a missing field, so `null` replaces only bytes that are JSON.
fn keep_one(item: &mut BatchPut<'_>) -> Result<(), String> {
    let (Some(value), Some(Text(value64))) = (item.value, &item.value64) else {
        return match item.value.is_some() || item.value64.is_some() {
            true => Ok(()),
            false => Err("one of `value` and `value64` is required".to_owned()),
        };
    };
    let bytes = STANDARD.decode(value64.as_bytes()).unwrap_or_default();
    let formatted = std::str::from_utf8(&bytes).map(str::trim);
    let is_missing = value.get() == "null"
        && !value64.is_empty()
        && serde_json::from_slice::<IgnoredAny>(&bytes).is_err();
    match is_missing || formatted.is_ok_and(|text| one_line(text) == value.get()) {
        true => item.value = None,
        false => item.value64 = None,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use caucus_http_types::kv::Page;

    use super::*;

    fn exported(body: &str) -> String {
        let item = serde_json::from_str::<Page<&RawValue>>(body).unwrap().items[0];
        to_line(&serde_json::from_str(item.get()).unwrap(), item)
    }

    #[test]
    fn line_with_key_and_value_is_parsed() {
        let shape = KeyRules {
            prefix: "/p".to_owned(),
            ..KeyRules::default()
        };
        let line = parse(3, "{\"value\": [1.50, 1e400], \"key\": \"/a\"}", &shape).unwrap();
        assert_eq!((line.number, line.key.as_str()), (3, "/p/a"));
        let operation = "{\"put\":{\"key\":\"/p/a\",\"value\":[1.50, 1e400]}}";
        assert_eq!(line.operation, operation);
        let null = parse(1, "{\"key\":\"a\",\"value\":null}", &KeyRules::default()).unwrap();
        assert_eq!(null.operation, "{\"put\":{\"key\":\"a\",\"value\":null}}");
    }

    #[test]
    fn key_field_makes_the_line_the_value() {
        let shape = KeyRules {
            key_field: Some("id".to_owned()),
            prefix: "/x/".to_owned(),
        };
        let line = parse(1, "{\"id\":\"7\",\"a\":1}", &shape).unwrap();
        let put = "{\"key\":\"/x/7\",\"value\":{\"id\":\"7\",\"a\":1}}";
        assert_eq!(line.operation, format!("{{\"put\":{put}}}"));
        assert!(parse(1, "{\"id\":7}", &shape).is_err());
    }

    #[test]
    fn invalid_lines_have_helpful_errors() {
        for (text, word) in [
            ("{\"key\":\"a\"", "does not end on this line"),
            ("[1]", "not a list"),
            ("7", "map"),
            ("# keys", "comments"),
            ("{}\r{}", "carriage return"),
            ("{\"value\":1}", "`key`"),
            ("{\"key\":1,\"value\":1}", "string"),
            ("{\"key\":\"a\"}", "`value64`"),
            ("{\"key\":\"a\",\"valeu\":1}", "`valeu`"),
        ] {
            let error = parse(1, text, &KeyRules::default()).unwrap_err();
            assert!(error.contains(word), "{text}: {error}");
        }
    }

    #[test]
    fn import_reads_the_lines_that_export_writes() {
        let body = "{\"items\":[{\"key\":\"/a\",\"value\":\"t\",\"content_type\":\"text/plain\",\
                    \"revision\":9,\"version\":2}],\"prefixes\":[],\"revision\":9}";
        let text = exported(body);
        let put = "{\"key\":\"/a\",\"value\":\"t\",\"content_type\":\"text/plain\"}";
        assert_eq!(text, format!("{put}\n"));
        let line = parse(1, &text, &KeyRules::default()).unwrap();
        assert_eq!(line.operation, format!("{{\"put\":{put}}}"));
    }

    #[test]
    fn multi_line_json_is_exported_on_one_line_and_round_trips() {
        let value = "{\r\n \"n\": 1.10\n}\n";
        let body = format!(
            "{{\"items\":[{{\"key\":\"a\",\"value\":{value},\"content_type\":\"application/json\",\"revision\":9}}],\"revision\":9}}"
        );
        let text = exported(&body);
        let value64 = STANDARD.encode(value);
        let written = format!(
            "{{\"key\":\"a\",\"value\":{{ \"n\": 1.10 }},\"value64\":\"{value64}\",\"content_type\":\"application/json\"}}\n"
        );
        assert_eq!(text, written);
        let sent = |text: &str| {
            parse(1, text.trim(), &KeyRules::default())
                .unwrap()
                .operation
        };
        let put = written.replace("\"value\":{ \"n\": 1.10 },", "");
        assert_eq!(sent(&text), format!("{{\"put\":{}}}", put.trim()));
        // The export has been edited.
        let put =
            "{\"put\":{\"key\":\"a\",\"value\":{\"n\": 2},\"content_type\":\"application/json\"}}";
        assert_eq!(sent(&text.replace("{ \"n\": 1.10 }", "{\"n\": 2}")), put);
    }

    #[test]
    fn base64_keys_are_decoded_and_prefixed() {
        let shape = KeyRules {
            prefix: "/p".to_owned(),
            ..KeyRules::default()
        };
        let text = parse(1, "{\"key64\":\"L2E=\",\"value\":1}", &shape).unwrap();
        assert_eq!(text.key, "/p/a");
        assert!(
            text.operation.contains("\"L3AvYQ==\""),
            "{}",
            text.operation
        );
        let bytes = parse(1, "{\"key64\":\"/w==\",\"value\":1}", &shape).unwrap();
        assert!(bytes.operation.contains("\"L3D/\""), "{}", bytes.operation);
        assert!(parse(1, "{\"key64\":\"?\",\"value\":1}", &shape).is_err());
    }

    #[test]
    fn fuzz_import_lines() {
        let corpus = [
            r#"{"key": "/a", "value": {"any": ["JSON", 1]}}"#,
            r#"{"key64": "/w==", "value64": "iVBO", "content_type": "image/png"}"#,
        ];
        let rules = [None, Some("key".to_owned())].map(|key_field| KeyRules {
            key_field,
            prefix: "/p".to_owned(),
        });
        caucus_fuzz::Fuzzer::new(corpus).run_text(|text| {
            _ = (opens_document(text), parse(1, text, &rules[1]));
            parse(1, text, &rules[0]).is_ok()
        });
    }

    #[test]
    fn a_null_value_does_not_replace_binary_data() {
        for (value64, kept) in [
            ("/w==", r#""value64":"/w==""#),
            ("e30K", r#""value":null"#),
            ("", r#""value":null"#),
        ] {
            let text = format!(r#"{{"key":"a","value":null,"value64":"{value64}"}}"#);
            let line = parse(1, &text, &KeyRules::default()).unwrap();
            assert_eq!(line.operation, format!(r#"{{"put":{{"key":"a",{kept}}}}}"#));
        }
    }
}
