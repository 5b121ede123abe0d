//! Changes the values of a TOML document in place, so that its comments, order and layout remain.

use std::ops::Range;

use toml::de::{DeTable, DeValue};
use toml::{Spanned, Table, Value};

/// Returns `text` with the values of `new`, or `None` if the result would not have exactly those values.
pub(super) fn rewritten(text: &str, new: &Table) -> Option<String> {
    let mut editor = TomlEditor {
        text,
        newline: if text.contains("\r\n") { "\r\n" } else { "\n" },
        edits: Vec::new(),
        appended: String::new(),
    };
    editor.merge(&[], DeTable::parse(text).ok()?.get_ref(), new)?;
    editor
        .edits
        .sort_by_key(|(range, _)| (range.start, range.end));
    let (mut result, mut copied) = (String::new(), 0);
    for (range, replacement) in &editor.edits {
        result.extend([text.get(copied..range.start)?, replacement.as_str()]);
        copied = range.end;
    }
    result += &text[copied..];
    if !editor.appended.is_empty() {
        result.truncate(result.trim_end().len());
        let gap = if result.is_empty() { "" } else { "\n\n" };
        result += &format!("{gap}{}\n", editor.appended.trim_end()).replace('\n', editor.newline);
    }
    (result.parse::<Table>().ok()? == *new).then_some(result)
}

struct TomlEditor<'a> {
    text: &'a str,
    newline: &'static str,
    /// Ranges of the text, and their replacements.
    edits: Vec<(Range<usize>, String)>,
    /// The new tables, which go to the end.
    appended: String,
}

impl TomlEditor<'_> {
    /// Records the edits that turn the table at `path` into `new`.
    fn merge(&mut self, path: &[&str], old: &DeTable<'_>, new: &Table) -> Option<()> {
        let mut last_key = None;
        for (key, value) in old {
            let name: &str = key.get_ref();
            let section = self.section(value);
            if section.is_none() {
                last_key = last_key.max(Some((key.span().start, value.span().end)));
            }
            match (section, new.get(name)) {
                (_, None) => self.remove(key.span().start, value),
                (Some(inner), Some(new)) => {
                    self.merge(&[path, &[name]].concat(), inner, new.as_table()?)?
                }
                (None, Some(new)) => {
                    if self.text[value.span()].parse::<Value>().ok()? != *new {
                        self.edits.push((value.span(), new.to_string()));
                    }
                }
            }
        }
        for (name, value) in new {
            if old.keys().all(|key| key.get_ref() != name) {
                self.add(path, name, value, last_key)?;
            }
        }
        Some(())
    }

    /// Returns the entries of a table whose values have their own lines.
    fn section<'v, 'i>(&self, value: &'v Spanned<DeValue<'i>>) -> Option<&'v DeTable<'i>> {
        let is_inline = self.text[value.span()].starts_with('{');
        value.get_ref().as_table().filter(|_| !is_inline)
    }

    fn line_start(&self, at: usize) -> usize {
        self.text[..at].rfind('\n').map_or(0, |newline| newline + 1)
    }

    /// Removes an entry, but not the comments around it.
    fn remove(&mut self, key_start: usize, value: &Spanned<DeValue<'_>>) {
        let mut start = key_start;
        if let Some(inner) = self.section(value) {
            for (key, value) in inner {
                self.remove(key.span().start, value);
            }
            // A table that only dotted keys or its subtables define has no header.
            if !self.text[value.span()].starts_with('[') {
                return;
            }
            start = value.span().start;
        }
        let rest = self.text[value.span().end..].trim_start_matches([' ', '\t', '\r']);
        let rest = rest.strip_prefix('\n').unwrap_or(rest);
        let range = self.line_start(start)..self.text.len() - rest.len();
        self.edits.push((range, String::new()));
    }

    /// Adds an entry. `last_key` has the start and the end of the last value that the table already has.
    fn add(
        &mut self,
        path: &[&str],
        name: &str,
        value: &Value,
        last_key: Option<(usize, usize)>,
    ) -> Option<()> {
        let nest = |value: Value, name: &&str| {
            Value::Table(Table::from_iter([((*name).to_owned(), value)]))
        };
        let entry = nest(value.clone(), &name);
        if value.is_table() {
            self.appended += &toml::to_string(&path.iter().rev().fold(entry, nest)).ok()?;
            self.appended.push('\n');
            return Some(());
        }
        let (text, newline) = (self.text, self.newline);
        let line = toml::to_string(&entry).ok()?;
        let line = line.trim_end();
        let (at, inserted) = match last_key {
            // The new line copies the indentation and the dotted prefix of its predecessor.
            Some((start, end)) => {
                let prefix = &text[self.line_start(start)..start];
                match text[end..].find('\n') {
                    Some(length) => (end + length + 1, format!("{prefix}{line}{newline}")),
                    None => (text.len(), format!("{newline}{prefix}{line}{newline}")),
                }
            }
            // The first top-level value follows the file's opening comment, which ends at an empty line.
            None => {
                let comment = text
                    .split_inclusive('\n')
                    .take_while(|line| line.starts_with('#'));
                let end: usize = comment.map(str::len).sum();
                let at = if text[end..].starts_with(newline) {
                    end
                } else {
                    0
                };
                (at, format!("{line}{newline}"))
            }
        };
        self.edits.push((at..at, inserted));
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each case has the old text, and the text that results from rewriting it with the values of the latter.
    const CASES: [(&str, &str); 10] = [
        ("", "current = \"a\"\n\n[c.a]\nx = [\"1\"]\n"),
        (
            "# all\ncurrent = 'a'  # now\n\n[c.b] # second\nx = [\n  '1', # one\n]\n",
            "# all\ncurrent = \"b\"  # now\n\n[c.b] # second\nx = [\n  '1', # one\n]\n",
        ),
        (
            "# all\ncurrent = 'a' # now\n[c.a]\nx = 1",
            "# all\n# now\n[c.a]\nx = 1",
        ),
        (
            "# all\n\n# first\n[c.a]\nx = 1\n",
            "# all\ncurrent = \"a\"\n\n# first\n[c.a]\nx = 1\n",
        ),
        (
            "# all\n[c.a]\nx = 1\n\n# second\n[c.b]\nx = 2\n",
            "# all\n\n# second\n[c.b]\nx = 2\n",
        ),
        (
            "[c.a]\r\n  x = 1 # one\r\n  y = 2\r\n",
            "[c.a]\r\n  x = 1 # one\r\n  z = 3\r\n\r\n[c.\"b.c\"]\r\nx = 1\r\n",
        ),
        ("c.a.x = 1\nc.b.x = 2 # two", "c.b.x = 2 # two\nc.b.y = 3\n"),
        (
            "[c]\na = { x = 1 } # one\nb = { x = 2 }\n",
            "[c]\na = { x = 5 } # one\n",
        ),
        ("[c]\na.x = 1\n", "[c]\na.x = 1\n\n[c.b]\nx = 2\n"),
        ("# all\n[c]\n[c.a]\nx = 1\n", "# all\n"),
    ];

    #[test]
    fn only_changed_values_are_rewritten() {
        for (old, new) in CASES {
            assert_eq!(
                rewritten(old, &new.parse().unwrap()).as_deref(),
                Some(new),
                "{old}"
            );
        }
    }

    #[test]
    fn fuzz_edited_documents() {
        let new: Table = "current = 'a'\n[c.a]\nx = 7\ny = 'z'".parse().unwrap();
        caucus_fuzz::Fuzzer::new(CASES.map(|(old, _)| old))
            .run_text(|old| rewritten(old, &new).is_some());
    }
}
