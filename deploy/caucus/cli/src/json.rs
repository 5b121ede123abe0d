//! Lossless JSON handling: numbers keep all their digits, objects their order, and strings their escapes.
//!
//! A round trip through a float or a sorted map would alter a value. Values and responses therefore stay raw text and
//! are parsed one level at a time.

use std::borrow::Cow;
use std::fmt;

use caucus_http_types::{RESERVED_FIELD_FAULT, has_reserved_field};
use serde::Serialize;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

/// The maximum depth that is pretty-printed. Deeper values stay on the line of their parent.
pub(crate) const LEVELS_MAX: usize = 64;

/// The top level of a JSON value.
#[derive(Debug)]
pub(crate) enum JsonShape<'a> {
    /// An object's fields, in their original order.
    Object(Vec<(String, &'a RawValue)>),
    /// An array's items.
    Array(Vec<&'a RawValue>),
    /// A string.
    Text(String),
    /// A number, `true`, `false` or `null`, verbatim.
    Plain(&'a str),
}

impl<'a> JsonShape<'a> {
    pub(crate) fn of(raw: &'a RawValue) -> JsonShape<'a> {
        let text = raw.get();
        let shape = match text.as_bytes().first() {
            Some(b'{') => {
                serde_json::from_str(text).map(|OrderedFields(fields)| JsonShape::Object(fields))
            }
            Some(b'[') => serde_json::from_str(text).map(JsonShape::Array),
            Some(b'"') => serde_json::from_str(text).map(JsonShape::Text),
            _ => Ok(JsonShape::Plain(text)),
        };
        // `"\ud800"` is valid JSON but not valid Unicode.
        shape.unwrap_or(JsonShape::Plain(text))
    }
}

/// Returns the fields of an object. Any other value has none.
pub(crate) fn fields(object: &RawValue) -> Vec<(String, &RawValue)> {
    serde_json::from_str(object.get()).map_or(Vec::new(), |OrderedFields(fields)| fields)
}

/// Returns the items of an array. Any other value has none.
pub(crate) fn items(array: &RawValue) -> Vec<&RawValue> {
    serde_json::from_str(array.get()).unwrap_or_default()
}

/// Returns the field with this name.
pub(crate) fn field<'a>(fields: &[(String, &'a RawValue)], name: &str) -> Option<&'a RawValue> {
    let found = fields.iter().find(|(other, _)| other == name);
    found.map(|(_, value)| *value)
}

/// The fields of an object, in their order.
struct OrderedFields<'a>(Vec<(String, &'a RawValue)>);

impl<'de: 'a, 'a> Deserialize<'de> for OrderedFields<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct InOrder;
        impl<'de> Visitor<'de> for InOrder {
            type Value = OrderedFields<'de>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }
            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut fields = Vec::new();
                while let Some(field) = map.next_entry()? {
                    fields.push(field);
                }
                Ok(OrderedFields(fields))
            }
        }
        deserializer.deserialize_map(InOrder)
    }
}

/// A builder for a JSON object.
#[derive(Debug, Default)]
pub(crate) struct Object(String);

impl Object {
    /// Appends a field. A [`RawValue`] is inserted verbatim.
    pub(crate) fn with(mut self, name: &str, value: &(impl Serialize + ?Sized)) -> Object {
        self.0.push(if self.0.is_empty() { '{' } else { ',' });
        self.0.push_str(&text_of(name));
        self.0.push(':');
        self.0.push_str(&text_of(value));
        self
    }

    /// Finishes the object.
    pub(crate) fn end(mut self) -> Box<RawValue> {
        if self.0.is_empty() {
            self.0.push('{');
        }
        self.0.push('}');
        RawValue::from_string(self.0).expect("the builder produces valid JSON")
    }
}

fn text_of(value: &(impl Serialize + ?Sized)) -> String {
    serde_json::to_string(value).expect("serializing to a string cannot fail with string keys")
}

/// Parses a command-line value as JSON if it is valid, and otherwise as a string. The input is preserved verbatim in
/// both cases.
pub fn value_of(text: &str) -> Box<RawValue> {
    json_of(text).unwrap_or_else(|| string(text))
}

/// Like [`value_of`], for a value that is sent to the cluster. JSON that the cluster refuses must not become a string.
pub(crate) fn checked_value_of(text: &str) -> Result<Box<RawValue>, &'static str> {
    if has_reserved_field(text) {
        return Err(RESERVED_FIELD_FAULT);
    }
    Ok(value_of(text))
}

/// Returns the text verbatim as JSON if it is valid. A scalar must also be representable: `12e5555`, a short commit
/// hash, is an out-of-range number and is meant as a string.
pub(crate) fn json_of(text: &str) -> Option<Box<RawValue>> {
    let json: Box<RawValue> = serde_json::from_str(text).ok()?;
    let is_readable = json.get().starts_with(['{', '['])
        || serde_json::from_str::<serde_json::Value>(json.get()).is_ok();
    is_readable.then_some(json)
}

/// Encodes text as a JSON string.
pub(crate) fn string(text: &str) -> Box<RawValue> {
    RawValue::from_string(text_of(text)).expect("an encoded string is valid JSON")
}

/// Returns the value on one line. JSON strings contain no raw line breaks, so only whitespace changes.
pub(crate) fn one_line(json: &str) -> Cow<'_, str> {
    if !json.contains(['\n', '\r']) {
        return Cow::Borrowed(json);
    }
    let lines = json.split(['\n', '\r']).map(str::trim);
    let lines: Vec<&str> = lines.filter(|line| !line.is_empty()).collect();
    Cow::Owned(lines.join(" "))
}

/// Escapes control characters, so that the output cannot move the terminal's cursor. A JSON value keeps its meaning.
pub(crate) fn visible(text: &str) -> Cow<'_, str> {
    if !text.chars().any(char::is_control) {
        return Cow::Borrowed(text);
    }
    let visible = text.chars().map(|c| match c.is_control() {
        true => format!("\\u{:04x}", u32::from(c)),
        false => c.to_string(),
    });
    Cow::Owned(visible.collect())
}

/// Pretty-prints a value, with one line per field and item.
pub(crate) fn pretty(json: &RawValue) -> String {
    let mut out = String::with_capacity(json.get().len() * 2);
    let (mut rest, mut previous, mut level) = (json.get(), "", 0);
    while let Some(next) = rest.chars().next() {
        let length = match next {
            '"' => string_length(rest),
            _ => next.len_utf8(),
        };
        let (token, more) = rest.split_at(length);
        rest = more;
        if next.is_ascii_whitespace() {
            continue;
        }
        let (is_first, closes) = (matches!(previous, "{" | "["), matches!(token, "}" | "]"));
        // An empty container stays on one line.
        let starts_line = (previous == "," || is_first != closes) && level <= LEVELS_MAX;
        level -= usize::from(closes);
        if starts_line {
            out.push('\n');
            out.extend(std::iter::repeat_n("  ", level));
        }
        out.push_str(if token == ":" { ": " } else { token });
        level += usize::from(matches!(token, "{" | "["));
        previous = token;
    }
    out
}

/// Returns the length of the JSON string at the start of `text`, including its quotes.
fn string_length(text: &str) -> usize {
    let mut escaped = false;
    let end = text.bytes().skip(1).position(|byte| {
        let ends = byte == b'"' && !escaped;
        escaped = byte == b'\\' && !escaped;
        ends
    });
    end.map_or(text.len(), |end| end + 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITTEN: &str =
        r#"{"b": 1.10, "a": [12e5, {}, [ ], "x\"y,{"], "n": 12345678901234567890123}"#;

    #[test]
    fn pretty_printing_changes_only_whitespace() {
        let raw: &RawValue = serde_json::from_str(WRITTEN).unwrap();
        let expected = "{\n  \"b\": 1.10,\n  \"a\": [\n    12e5,\n    {},\n    [],\n    \"x\\\"y,{\"\n  ],\n  \
                        \"n\": 12345678901234567890123\n}";
        assert_eq!(pretty(raw), expected);
        let again: &RawValue = serde_json::from_str(expected).unwrap();
        assert_eq!(pretty(again), expected);
        let deep = format!("{}1{}", "[".repeat(5000), "]".repeat(5000));
        let deep: Box<RawValue> = value_of(&deep);
        assert!(pretty(&deep).len() < 30_000);
    }

    #[test]
    fn pretty_printing_matches_serde_json() {
        let value = serde_json::json!({"a": [1, {"b": []}, "ü\\"], "c": {"d": null}});
        let raw = value_of(&value.to_string());
        assert_eq!(pretty(&raw), format!("{value:#}"));
    }

    #[test]
    fn values_are_preserved_verbatim() {
        for (typed, json) in [
            ("1.10", "1.10"),
            ("12e5", "12e5"),
            (" {\"b\":1, \"a\":2}\n", "{\"b\":1, \"a\":2}"),
            ("007", "\"007\""),
            ("12e5555", "\"12e5555\""),
            ("\"\\ud800\"", "\"\\\"\\\\ud800\\\"\""),
            ("plain \"text\"\n", "\"plain \\\"text\\\"\\n\""),
            ("", "\"\""),
        ] {
            assert_eq!(value_of(typed).get(), json);
        }
        let reserved = checked_value_of(r#"{"$serde_json::private::RawValue": 1}"#);
        assert_eq!(reserved.err(), Some(RESERVED_FIELD_FAULT));
    }

    #[test]
    fn objects_are_built_and_parsed() {
        let object = Object::default().with("z", &value_of("1.0")).with("a", "t");
        let object = object.end();
        assert_eq!(object.get(), r#"{"z":1.0,"a":"t"}"#);
        assert_eq!(Object::default().end().get(), "{}");
        let JsonShape::Object(fields) = JsonShape::of(&object) else {
            panic!("expected an object");
        };
        assert_eq!(field(&fields, "z").map(RawValue::get), Some("1.0"));
        let half = RawValue::from_string(r#""\ud800""#.to_owned()).unwrap();
        assert!(matches!(
            JsonShape::of(&half),
            JsonShape::Plain(r#""\ud800""#)
        ));
    }

    #[test]
    fn one_line_output_has_no_line_breaks_or_control_characters() {
        assert_eq!(
            one_line("{\r\n  \"a\": 1,\n\n  \"b\": 2\n}"),
            "{ \"a\": 1, \"b\": 2 }"
        );
        assert_eq!(one_line("[1,  2]"), "[1,  2]");
        assert_eq!(visible("a\u{1b}[2J\u{9b}"), "a\\u001b[2J\\u009b");
    }
}
