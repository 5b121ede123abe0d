//! Formats responses as plain tables for pipes. Scripts depend on this layout.

use std::fmt::Write as _;

use serde_json::value::RawValue;

use crate::json::{JsonShape, field, items, one_line, visible};

/// The fields of one object.
type FieldSlice<'a> = [(String, &'a RawValue)];

/// The columns that a later release has added to a table. They come last, so that the other columns keep their positions.
const ADDED_COLUMNS: [&str; 2] = ["build_commit", "set_aside_bytes"];

/// The largest width that `format!` accepts. A longer cell overflows its own row instead of widening all rows.
const WIDTH_MAX: usize = 65_535;

/// Formats a response: first the plain fields, one per line, and then each list of objects as a named table.
pub(super) fn text(response: &RawValue) -> String {
    match JsonShape::of(response) {
        JsonShape::Object(mut fields) => {
            fields.sort_by(|(a, _), (b, _)| a.cmp(b));
            object(&fields)
        }
        JsonShape::Array(rows) => rows_of(&rows),
        JsonShape::Text(_) | JsonShape::Plain(_) => format!("{}\n", cell(response)),
    }
}

fn object(fields: &FieldSlice<'_>) -> String {
    let (lists, plain): (Vec<_>, Vec<_>) = fields.iter().partition(|(_, value)| is_list(value));
    let width = plain.iter().map(|(name, _)| name.chars().count()).max();
    let width = width.unwrap_or(0);
    let mut text = String::new();
    for (name, value) in plain {
        let _ = writeln!(text, "{:width$}  {}", visible(name), cell(value));
    }
    for (name, value) in lists {
        let _ = write!(text, "\n{}\n{}", visible(name), rows_of(&items(value)));
    }
    text
}

fn is_list(value: &RawValue) -> bool {
    let rows = items(value);
    !rows.is_empty() && rows.iter().all(|row| row.get().starts_with('{'))
}

fn rows_of(rows: &[&RawValue]) -> String {
    let objects = rows.iter().map(|row| match JsonShape::of(row) {
        JsonShape::Object(fields) => Some(fields),
        JsonShape::Array(_) | JsonShape::Text(_) | JsonShape::Plain(_) => None,
    });
    let objects = objects.collect::<Option<Vec<_>>>().unwrap_or_default();
    let mut names: Vec<&str> = Vec::new();
    for row in &objects {
        let mut own: Vec<&str> = row.iter().map(|(name, _)| name.as_str()).collect();
        own.sort_unstable();
        own.retain(|name| !names.contains(name));
        names.extend(own);
    }
    names.sort_by_key(|name| ADDED_COLUMNS.iter().position(|added| added == name));
    if names.is_empty() {
        return rows.iter().map(|row| format!("{}\n", cell(row))).collect();
    }
    let title = names
        .iter()
        .map(|name| visible(name).into_owned())
        .collect();
    let lines = objects.iter().map(|row| {
        let cells = names
            .iter()
            .map(|name| field(row, name).map_or(String::new(), cell));
        cells.collect()
    });
    aligned(&std::iter::once(title).chain(lines).collect::<Vec<_>>())
}

fn aligned(lines: &[Vec<String>]) -> String {
    let columns = lines.first().map_or(0, Vec::len);
    let width = |column: usize| {
        let lengths = lines.iter().map(|line| line[column].chars().count());
        lengths.filter(|length| *length <= WIDTH_MAX).max()
    };
    let widths: Vec<usize> = (0..columns)
        .map(|column| width(column).unwrap_or(0))
        .collect();
    let mut text = String::new();
    for line in lines {
        let cells = line
            .iter()
            .zip(&widths)
            .map(|(cell, &width)| format!("{cell:width$}"));
        let joined = cells.collect::<Vec<_>>().join("  ");
        text.push_str(joined.trim_end());
        text.push('\n');
    }
    text
}

/// Formats a value on one line. Control characters stay escaped, so that a value cannot move the terminal's cursor.
pub(crate) fn cell(value: &RawValue) -> String {
    match JsonShape::of(value) {
        JsonShape::Plain("null") => String::new(),
        JsonShape::Text(text) if !text.chars().any(char::is_control) => text,
        JsonShape::Array(items) if items.iter().all(|item| !item.get().starts_with(['[', '{'])) => {
            let cells: Vec<String> = items.iter().map(|item| cell(item)).collect();
            cells.join(",")
        }
        JsonShape::Array(_) | JsonShape::Object(_) | JsonShape::Text(_) | JsonShape::Plain(_) => {
            visible(&one_line(value.get())).into_owned()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json;

    fn table(json: &str) -> String {
        text(&json::value_of(json))
    }

    #[test]
    fn an_added_column_comes_last() {
        let response = r#"[{"zone":"a","build_commit":"0a1b","node":1}]"#;
        assert_eq!(
            table(response),
            "node  zone  build_commit\n1     a     0a1b\n"
        );
    }

    #[test]
    fn plain_fields_come_before_lists() {
        let response = r#"{"nodes":[{"id":1,"address":"a:1","roles":["router","shard"]},
            {"id":12,"address":"b:1","lag":3}],"name":"dev","epoch":7}"#;
        assert_eq!(
            table(response),
            "epoch  7\n\
             name   dev\n\
             \n\
             nodes\n\
             address  id  roles         lag\n\
             a:1      1   router,shard\n\
             b:1      12                3\n"
        );
        assert_eq!(table("[]"), "");
    }

    #[test]
    fn cell_stays_on_one_line() {
        for (value, shown) in [
            ("\"a\\u001b[2Jb\\n\"", "\"a\\u001b[2Jb\\n\""),
            ("\"\u{9b}2J\"", "\"\\u009b2J\""),
            ("{\"a\":\n  [1, \"x\"]}", "{\"a\": [1, \"x\"]}"),
            ("{\"b\":1.10,\"a\":12e5}", "{\"b\":1.10,\"a\":12e5}"),
            ("1.10", "1.10"),
            ("null", ""),
        ] {
            assert_eq!(cell(&json::value_of(value)), shown);
        }
    }

    #[test]
    fn a_huge_cell_overflows_only_its_row() {
        let huge = "x".repeat(WIDTH_MAX + 1);
        let response = format!(r#"[{{"a":"{huge}","b":1}},{{"a":"y","b":2}}]"#);
        assert_eq!(table(&response), format!("a  b\n{huge}  1\ny  2\n"));
    }
}
