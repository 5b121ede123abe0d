//! JSON as it was written: numbers keep all their digits, objects their order, strings their escapes.
//!
//! What goes through a float or a sorted map comes out changed. So values and answers stay text, and are looked into
//! one level at a time.

use std::borrow::Cow;
use std::fmt;

use serde::Serialize;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

/// Levels that are laid out line by line; what is nested deeper stays on the line of its parent.
pub(crate) const LEVELS_MAX: usize = 64;

/// One level of a value.
#[derive(Debug)]
pub(crate) enum Shape<'a> {
    /// Names and values, in their order.
    Object(Vec<(String, &'a RawValue)>),
    /// Items.
    Array(Vec<&'a RawValue>),
    /// A string.
    Text(String),
    /// A number, `true`, `false` or `null`, as it is written.
    Plain(&'a str),
}

impl<'a> Shape<'a> {
    pub(crate) fn of(raw: &'a RawValue) -> Shape<'a> {
        let text = raw.get();
        let shape = match text.as_bytes().first() {
            Some(b'{') => serde_json::from_str(text).map(|Fields(fields)| Shape::Object(fields)),
            Some(b'[') => serde_json::from_str(text).map(Shape::Array),
            Some(b'"') => serde_json::from_str(text).map(Shape::Text),
            _ => Ok(Shape::Plain(text)),
        };
        // `"\ud800"` is JSON, and no text.
        shape.unwrap_or(Shape::Plain(text))
    }

    /// Whether it holds nothing to lay out.
    pub(crate) fn is_leaf(&self) -> bool {
        match self {
            Shape::Object(fields) => fields.is_empty(),
            Shape::Array(items) => items.is_empty(),
            Shape::Text(_) | Shape::Plain(_) => true,
        }
    }
}

/// A field of an object.
pub(crate) fn field<'a>(fields: &[(String, &'a RawValue)], name: &str) -> Option<&'a RawValue> {
    let found = fields.iter().find(|(other, _)| other == name);
    found.map(|(_, value)| *value)
}

/// The fields of an object, in their order.
struct Fields<'a>(Vec<(String, &'a RawValue)>);

impl<'de: 'a, 'a> Deserialize<'de> for Fields<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct InOrder;
        impl<'de> Visitor<'de> for InOrder {
            type Value = Fields<'de>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }
            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut fields = Vec::new();
                while let Some(field) = map.next_entry()? {
                    fields.push(field);
                }
                Ok(Fields(fields))
            }
        }
        deserializer.deserialize_map(InOrder)
    }
}

/// An object under construction.
#[derive(Debug, Default)]
pub(crate) struct Object(String);

impl Object {
    /// With one more field; a [`RawValue`] goes in as it is written.
    pub(crate) fn with(mut self, name: &str, value: &(impl Serialize + ?Sized)) -> Object {
        self.0.push(if self.0.is_empty() { '{' } else { ',' });
        self.0.push_str(&text_of(name));
        self.0.push(':');
        self.0.push_str(&text_of(value));
        self
    }

    /// The same if there is something to say.
    pub(crate) fn with_some(self, name: &str, value: Option<&(impl Serialize + ?Sized)>) -> Object {
        match value {
            Some(value) => self.with(name, value),
            None => self,
        }
    }

    /// All of it.
    pub(crate) fn end(mut self) -> Box<RawValue> {
        if self.0.is_empty() {
            self.0.push('{');
        }
        self.0.push('}');
        RawValue::from_string(self.0).expect("names and values between braces")
    }
}

fn text_of(value: &(impl Serialize + ?Sized)) -> String {
    serde_json::to_string(value).expect("names are strings, and memory takes all")
}

/// A value from a command line: JSON if it is some, else text. As it was typed, either way.
pub fn value_of(text: &str) -> Box<RawValue> {
    json_of(text).unwrap_or_else(|| string(text))
}

/// JSON as it was typed, if it is some. A word by itself has to be readable, too: `12e5555`, a short commit hash, is a
/// number that fits nowhere, and meant as text.
pub(crate) fn json_of(text: &str) -> Option<Box<RawValue>> {
    let json: Box<RawValue> = serde_json::from_str(text).ok()?;
    let is_readable = json.get().starts_with(['{', '['])
        || serde_json::from_str::<serde_json::Value>(json.get()).is_ok();
    is_readable.then_some(json)
}

/// Text as a string of JSON.
pub(crate) fn string(text: &str) -> Box<RawValue> {
    RawValue::from_string(text_of(text)).expect("a string is JSON")
}

/// The same value on one line. Strings have no line breaks in them, so only the layout changes.
pub(crate) fn one_line(json: &str) -> Cow<'_, str> {
    if !json.contains(['\n', '\r']) {
        return Cow::Borrowed(json);
    }
    let lines = json.split(['\n', '\r']).map(str::trim);
    let lines: Vec<&str> = lines.filter(|line| !line.is_empty()).collect();
    Cow::Owned(lines.join(" "))
}

/// Control characters as escapes, so that what is shown can't move the cursor. In JSON it is the same value.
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

/// The same value with a line for each field and item.
pub(crate) fn laid_out(json: &RawValue) -> String {
    let mut layout = Layout {
        out: String::with_capacity(json.get().len() * 2),
        level: 0,
        opened: false,
    };
    let mut rest = json.get();
    while let Some(next) = rest.chars().next() {
        let length = match next {
            '"' => string_length(rest),
            _ => next.len_utf8(),
        };
        let (token, more) = rest.split_at(length);
        layout.add(token);
        rest = more;
    }
    layout.out
}

/// The length of the string that a text begins with, with its quotes.
fn string_length(text: &str) -> usize {
    let mut escaped = false;
    let end = text.bytes().skip(1).position(|byte| {
        let ends = byte == b'"' && !escaped;
        escaped = byte == b'\\' && !escaped;
        ends
    });
    end.map_or(text.len(), |end| end + 2)
}

struct Layout {
    out: String,
    level: usize,
    /// A bracket stands last.
    opened: bool,
}

impl Layout {
    fn add(&mut self, token: &str) {
        match token {
            " " | "\t" | "\n" | "\r" => {}
            "{" | "[" => {
                self.begin();
                self.out.push_str(token);
                self.level += 1;
                self.opened = true;
            }
            "}" | "]" => {
                let is_empty = std::mem::take(&mut self.opened);
                if !is_empty {
                    self.break_line(self.level - 1);
                }
                self.level -= 1;
                self.out.push_str(token);
            }
            "," => {
                self.out.push(',');
                self.break_line(self.level);
            }
            ":" => self.out.push_str(": "),
            _ => {
                self.begin();
                self.out.push_str(token);
            }
        }
    }

    /// The first thing in a bracket has a line of its own.
    fn begin(&mut self) {
        if std::mem::take(&mut self.opened) {
            self.break_line(self.level);
        }
    }

    fn break_line(&mut self, level: usize) {
        if self.level <= LEVELS_MAX {
            self.out.push('\n');
            self.out.extend(std::iter::repeat_n("  ", level));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITTEN: &str =
        r#"{"b": 1.10, "a": [12e5, {}, [ ], "x\"y,{"], "n": 12345678901234567890123}"#;

    #[test]
    fn a_layout_changes_only_white_space() {
        let raw: &RawValue = serde_json::from_str(WRITTEN).unwrap();
        let expected = "{\n  \"b\": 1.10,\n  \"a\": [\n    12e5,\n    {},\n    [],\n    \"x\\\"y,{\"\n  ],\n  \
                        \"n\": 12345678901234567890123\n}";
        assert_eq!(laid_out(raw), expected);
        let again: &RawValue = serde_json::from_str(expected).unwrap();
        assert_eq!(laid_out(again), expected);
        let deep = format!("{}1{}", "[".repeat(5000), "]".repeat(5000));
        let deep: Box<RawValue> = value_of(&deep);
        assert!(laid_out(&deep).len() < 30_000);
    }

    #[test]
    fn a_layout_is_that_of_everybody() {
        let value = serde_json::json!({"a": [1, {"b": []}, "ü\\"], "c": {"d": null}});
        let raw = value_of(&value.to_string());
        assert_eq!(laid_out(&raw), format!("{value:#}"));
    }

    #[test]
    fn values_are_kept_as_typed() {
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
    }

    #[test]
    fn objects_are_built_and_looked_into() {
        let object = Object::default().with("z", &value_of("1.0")).with("a", "t");
        let object = object.with_some("n", None::<&str>).end();
        assert_eq!(object.get(), r#"{"z":1.0,"a":"t"}"#);
        assert_eq!(Object::default().end().get(), "{}");
        let Shape::Object(fields) = Shape::of(&object) else {
            panic!("it is an object");
        };
        assert_eq!(field(&fields, "z").map(RawValue::get), Some("1.0"));
        let half = RawValue::from_string(r#""\ud800""#.to_owned()).unwrap();
        assert!(matches!(Shape::of(&half), Shape::Plain(r#""\ud800""#)));
    }

    #[test]
    fn a_value_fits_on_a_line() {
        assert_eq!(
            one_line("{\r\n  \"a\": 1,\n\n  \"b\": 2\n}"),
            "{ \"a\": 1, \"b\": 2 }"
        );
        assert_eq!(one_line("[1,  2]"), "[1,  2]");
        assert_eq!(visible("a\u{1b}[2J\u{9b}"), "a\\u001b[2J\\u009b");
    }
}
