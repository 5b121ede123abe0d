//! Formats responses as YAML. Numbers are written verbatim, which no serializer does. Strings are left to a serializer,
//! which knows the quoting rules.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use crate::json::{JsonShape, LEVELS_MAX, one_line};

/// Formats a value as a YAML document.
pub(super) fn text(response: &RawValue) -> String {
    let mut out = String::new();
    block(&mut out, response, 0, 0, false);
    out
}

/// Writes a value whose first line is already started: at column `indent`, or after a field name in that column.
fn block(out: &mut String, value: &RawValue, indent: usize, level: usize, is_field: bool) {
    let start_line = |out: &mut String, number: usize, indent: usize| match (number, is_field) {
        (0, false) => {}
        (0, true) => *out += &format!("\n{}", " ".repeat(indent)),
        _ => *out += &" ".repeat(indent),
    };
    match JsonShape::of(value) {
        JsonShape::Object(fields) if !fields.is_empty() && level < LEVELS_MAX => {
            let indent = if is_field { indent + 2 } else { indent };
            for (number, (name, value)) in fields.iter().enumerate() {
                start_line(out, number, indent);
                out.push_str(&key(name));
                out.push(':');
                block(out, value, indent, level + 1, true);
            }
        }
        // The dashes of a list are aligned with the field name.
        JsonShape::Array(items) if !items.is_empty() && level < LEVELS_MAX => {
            for (number, item) in items.iter().enumerate() {
                start_line(out, number, indent);
                out.push_str("- ");
                block(out, item, indent + 2, level + 1, false);
            }
        }
        shape => {
            out.extend(is_field.then_some(' '));
            leaf(out, value, shape, indent);
        }
    }
}

/// Writes a leaf value, which ends the line. A multi-line string adds further lines.
fn leaf(out: &mut String, value: &RawValue, shape: JsonShape<'_>, indent: usize) {
    let JsonShape::Text(text) = shape else {
        // Single-line JSON is valid YAML.
        out.push_str(&one_line(value.get()));
        out.push('\n');
        return;
    };
    // A block scalar that starts with whitespace would need an indentation indicator.
    let options = serde_saphyr::ser_options! {
        prefer_block_scalars: !text.starts_with(char::is_whitespace),
    };
    let written = serde_saphyr::to_string_with_options(&text, options);
    let written = written.unwrap_or_else(|_| format!("{value}\n"));
    for (number, line) in written.split_terminator('\n').enumerate() {
        if number > 0 && !line.is_empty() {
            out.push_str(&" ".repeat(indent));
        }
        out.push_str(line);
        out.push('\n');
    }
}

/// Formats a field name as the serializer does.
fn key(name: &str) -> String {
    let written = serde_saphyr::to_string(&BTreeMap::from([(name, 0)])).ok();
    let key = written
        .as_deref()
        .and_then(|line| line.strip_suffix(": 0\n"));
    key.map_or_else(|| format!("{name:?}"), str::to_owned)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::json::value_of;

    #[test]
    fn numbers_and_field_order_are_preserved() {
        let value = value_of(
            r#"{"b": 1.10, "a": [12e5, {"id": 12345678901234567890123, "l": [[1], []]}], "t": "1.10"}"#,
        );
        let expected = "b: 1.10\na:\n- 12e5\n- id: 12345678901234567890123\n  l:\n  - - 1\n  - []\nt: \"1.10\"\n";
        assert_eq!(text(&value), expected);
    }

    #[test]
    fn yaml_round_trips() {
        let texts = [
            "a\nb",
            "a\n\nb\n\n\n",
            " lead\nx",
            "\n",
            "",
            "yes",
            "a: b #c",
            "- x",
            "a\r\nb",
            "\u{9b}\u{feff}",
            "{a}",
            "null",
            "trailing \nspace ",
            "\t",
            "so long that a serializer breaks it: so long that a serializer breaks it, and again",
        ];
        let objects: Vec<Value> = texts
            .iter()
            .map(|text| json!({*text: text, "l": [text, [text]]}))
            .collect();
        let value = json!({"texts": texts, "objects": objects, "text": "x\ny\n", "after": {"n": null, "e": {}}});
        let yaml = text(&value_of(&value.to_string()));
        let again: Value =
            serde_saphyr::from_str(&yaml).unwrap_or_else(|error| panic!("{error}: {yaml}"));
        assert_eq!(again, value, "{yaml}");
        let deep = value_of(&format!("{}1{}", "[".repeat(5000), "]".repeat(5000)));
        assert!(text(&deep).len() < 30_000);
    }
}
