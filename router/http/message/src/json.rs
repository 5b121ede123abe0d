//! Writes JSON directly into the response buffer.

use std::io::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use caucus_api::shard::Record;
use caucus_http_types::Json;

use super::lease;
use super::media::{self, JsonFault};

/// A writer for one JSON object.
pub struct ObjectWriter<'a> {
    out: &'a mut Vec<u8>,
    next: u8,
}

impl<'a> ObjectWriter<'a> {
    /// Starts an object at the end of `out`.
    #[inline]
    pub fn begin(out: &'a mut Vec<u8>) -> ObjectWriter<'a> {
        ObjectWriter { out, next: b'{' }
    }

    /// Writes a field name and returns the buffer for its value. `name` must not need escaping.
    #[inline]
    pub fn field(&mut self, name: &str) -> &mut Vec<u8> {
        self.out.push(self.next);
        self.next = b',';
        self.out.push(b'"');
        self.out.extend_from_slice(name.as_bytes());
        self.out.extend_from_slice(b"\":");
        self.out
    }

    /// Writes a string.
    pub fn text(&mut self, name: &str, value: &str) {
        text(self.field(name), value);
    }

    /// Writes an unsigned integer.
    pub fn number(&mut self, name: &str, value: u64) {
        let _ = write!(self.field(name), "{value}");
    }

    /// Writes a signed integer.
    pub fn integer(&mut self, name: &str, value: i64) {
        let _ = write!(self.field(name), "{value}");
    }

    /// Writes an array of objects, with `write` producing the fields of each.
    pub fn objects<T>(
        &mut self,
        name: &str,
        items: impl IntoIterator<Item = T>,
        mut write: impl FnMut(&mut ObjectWriter<'_>, T),
    ) {
        array(self.field(name), items, |out, item| {
            object(out, |object| write(object, item));
        });
    }

    /// Writes already serialized JSON verbatim.
    pub fn json(&mut self, name: &str, value: &str) {
        self.field(name).extend_from_slice(value.as_bytes());
    }

    /// Writes `true` or `false`.
    pub fn boolean(&mut self, name: &str, value: bool) {
        let word: &[u8] = if value { b"true" } else { b"false" };
        self.field(name).extend_from_slice(word);
    }

    /// Writes the field `name` if the bytes are UTF-8, and otherwise `name64` in base64.
    pub fn bytes(&mut self, name: &'static str, name64: &'static str, value: &[u8]) {
        match std::str::from_utf8(value) {
            Ok(value) => self.text(name, value),
            Err(_) => self.base64(name64, value),
        }
    }

    /// Writes a key as `key`, or as `key64` if it is not UTF-8.
    pub fn key(&mut self, key: &[u8]) {
        self.bytes("key", "key64", key);
    }

    /// Writes a record's value according to its media type, followed by that type.
    pub fn value(&mut self, record: &Record) {
        self.typed(&record.content_type, &record.value);
    }

    /// Writes a value and its media type. JSON that many parsers reject is encoded as bytes, because embedding it would
    /// make the whole response unparsable.
    pub fn typed(&mut self, content_type: &str, value: &[u8]) {
        let mut name = media::name(content_type);
        match media::check_typed(content_type, value) {
            Some(Ok(())) => self.field("value").extend_from_slice(value),
            Some(Err(JsonFault::Unreadable(_))) => self.base64("value64", value),
            Some(Err(JsonFault::Malformed(_))) => {
                name = media::BYTES;
                self.bytes("value", "value64", value);
            }
            None => self.bytes("value", "value64", value),
        }
        self.text("content_type", name);
    }

    /// Writes a key and its record, omitting the value if `keys_only` is set.
    pub fn record(&mut self, key: &[u8], record: &Record, keys_only: bool) {
        self.key(key);
        if !keys_only {
            self.value(record);
        }
        self.revisions(record.mod_revision, record.create_revision, record.version);
        if record.lease != 0 {
            self.text("lease", &lease::show(record.lease));
        }
    }

    /// Writes a record's revisions and version.
    pub fn revisions(&mut self, revision: u64, create_revision: u64, version: u64) {
        self.number("revision", revision);
        self.number("create_revision", create_revision);
        self.number("version", version);
    }

    /// Closes the object.
    #[inline]
    pub fn end(self) {
        if self.next == b'{' {
            self.out.push(b'{');
        }
        self.out.push(b'}');
    }

    fn base64(&mut self, name: &str, value: &[u8]) {
        let out = self.field(name);
        out.push(b'"');
        out.extend_from_slice(STANDARD.encode(value).as_bytes());
        out.push(b'"');
    }
}

/// Returns the fields `value`, `value64` and `content_type` of a stored value, as [`ObjectWriter::typed`] writes them.
pub fn value_fields(content_type: &str, value: &[u8]) -> (Json, Option<String>, String) {
    let checked = media::check_typed(content_type, value);
    let name = match checked {
        Some(Err(JsonFault::Malformed(_))) => media::BYTES,
        _ => media::name(content_type),
    };
    let json = match checked {
        Some(Ok(())) => Json::parse(value),
        Some(Err(JsonFault::Unreadable(_))) => Json::default(),
        _ => std::str::from_utf8(value).map_or(Json::default(), Json::string),
    };
    let base64 = json.is_absent().then(|| STANDARD.encode(value));
    (json, base64, name.to_owned())
}

/// Writes an object, with `write` producing its fields.
pub fn object(out: &mut Vec<u8>, write: impl FnOnce(&mut ObjectWriter<'_>)) {
    let mut object = ObjectWriter::begin(out);
    write(&mut object);
    object.end();
}

/// Writes a JSON string.
pub fn text(out: &mut Vec<u8>, value: &str) {
    // Writing to a `Vec` cannot fail.
    let _ = serde_json::to_writer(out, value);
}

/// Replaces line breaks in JSON with spaces. This is safe because line breaks inside strings are escaped.
pub fn join_lines(json: &mut [u8]) {
    for byte in json {
        *byte = match *byte {
            b'\n' | b'\r' => b' ',
            other => other,
        };
    }
}

/// Writes an array, with `write` producing each element.
pub fn array<T>(
    out: &mut Vec<u8>,
    items: impl IntoIterator<Item = T>,
    mut write: impl FnMut(&mut Vec<u8>, T),
) {
    out.push(b'[');
    let start = out.len();
    for item in items {
        if out.len() > start {
            out.push(b',');
        }
        write(out, item);
    }
    out.push(b']');
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value_json(content_type: &str, value: &[u8]) -> String {
        let mut out = Vec::new();
        let mut object = ObjectWriter::begin(&mut out);
        object.value(&Record {
            content_type: content_type.to_owned(),
            value: bytes::Bytes::copy_from_slice(value),
            ..Record::default()
        });
        object.end();
        let text = String::from_utf8(out).unwrap();
        let whole: serde_json::Value = serde_json::from_str(&text).expect("valid JSON");
        let is_malformed = matches!(value, b"broken" | b"\"\xff\"");
        let reported = if is_malformed {
            media::BYTES
        } else {
            content_type
        };
        assert_eq!(whole["content_type"], reported);
        text.split(",\"content_type\"").next().unwrap()[1..].to_owned()
    }

    #[test]
    fn values_follow_their_media_type() {
        for (content_type, value, expected) in [
            (
                "application/json",
                &b"{\"a\": 1}"[..],
                r#""value":{"a": 1}"#,
            ),
            ("application/json", b"broken", r#""value":"broken""#),
            ("text/plain", b"a\"b\n", r#""value":"a\"b\n""#),
            ("application/vnd.caucus.integer", b"-7", r#""value":-7"#),
            ("application/octet-stream", b"text", r#""value":"text""#),
            ("application/octet-stream", b"\xff", r#""value64":"/w==""#),
            ("text/plain", b"\xff", r#""value64":"/w==""#),
            ("application/json", b"\"\xff\"", r#""value64":"Iv8i""#),
            (
                "application/json",
                b"\"\\ud800\"",
                r#""value64":"Ilx1ZDgwMCI=""#,
            ),
            (
                "application/json",
                br#"{"$serde_json::private::RawValue":1}"#,
                r#""value64":"eyIkc2VyZGVfanNvbjo6cHJpdmF0ZTo6UmF3VmFsdWUiOjF9""#,
            ),
        ] {
            assert_eq!(value_json(content_type, value), expected);
        }
    }

    #[test]
    fn line_breaks_outside_strings_become_spaces() {
        let mut json = b"{\r\n\t\"a\\n\": 1\n}".to_vec();
        join_lines(&mut json);
        assert_eq!(json, b"{  \t\"a\\n\": 1 }");
    }

    #[test]
    fn an_empty_object_is_valid_json() {
        let mut out = Vec::new();
        ObjectWriter::begin(&mut out).end();
        assert_eq!(out, b"{}");
    }
}
