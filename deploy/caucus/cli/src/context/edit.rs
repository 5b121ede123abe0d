//! Changes the values of a TOML document in place, so that its comments, order and layout remain.

use toml::{Table, Value};
use toml_edit::{DocumentMut, Item, TableLike};

/// Returns `text` with the values of `new`, or `None` if the result would not have exactly those values.
pub(super) fn rewritten(text: &str, new: &Table) -> Option<String> {
    let (comment, body) = split_opening_comment(text);
    let mut document: DocumentMut = body.parse().ok()?;
    merge(document.as_table_mut(), &body.parse().ok()?, new)?;
    let mut result = format!("{comment}{document}");
    if text.contains("\r\n") {
        result = result.replace("\r\n", "\n").replace('\n', "\r\n");
    }
    (result.parse::<Table>().ok()? == *new).then_some(result)
}

/// Separates the comment about the whole file, which the editor would move or remove with the first entry. A comment
/// directly above a table belongs to that table.
fn split_opening_comment(text: &str) -> (&str, &str) {
    let lines = text.split_inclusive('\n');
    let comment = lines.take_while(|line| line.starts_with('#') && line.ends_with('\n'));
    let (comment, body) = text.split_at(comment.map(str::len).sum());
    if body.starts_with('[') {
        ("", text)
    } else {
        (comment, body)
    }
}

/// Changes a table whose values are `old`, so that they become `new`.
fn merge(table: &mut dyn TableLike, old: &Table, new: &Table) -> Option<()> {
    for name in old.keys().filter(|name| !new.contains_key(*name)) {
        table.remove(name);
    }
    for (name, value) in new {
        match (old.get(name), value) {
            (Some(old), new) if old == new => {}
            (Some(Value::Table(old)), Value::Table(new)) => {
                merge(table.get_mut(name)?.as_table_like_mut()?, old, new)?;
            }
            (_, Value::Table(new)) => {
                let mut added = toml_edit::Table::new();
                added.set_implicit(true);
                merge(&mut added, &Table::new(), new)?;
                table.insert(name, Item::Table(added));
            }
            (_, new) => set(table, name, new.to_string().parse().ok()?),
        }
    }
    Some(())
}

/// Sets a value, and keeps the comments of its predecessor.
fn set(table: &mut dyn TableLike, name: &str, mut value: toml_edit::Value) {
    if let Some(old) = table.get_mut(name).and_then(Item::as_value_mut) {
        value.decor_mut().clone_from(old.decor());
        *old = value;
    } else {
        table.insert(name, Item::Value(value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each case has the old text, and the text that results from rewriting it with the values of the latter.
    const CASES: [(&str, &str); 12] = [
        ("", "current = \"a\"\n\n[c.a]\nx = [\"1\"]\n"),
        (
            "# all\ncurrent = 'a'  # now\n\n[c.b] # second\nx = [\n  '1', # one\n]\n",
            "# all\ncurrent = \"b\"  # now\n\n[c.b] # second\nx = [\n  '1', # one\n]\n",
        ),
        (
            "# all\ncurrent = 'a' # now\n[c.a]\nx = 1",
            "# all\n[c.a]\nx = 1\n",
        ),
        (
            "# all\n\n# first\n[c.a]\nx = 1\n",
            "# all\ncurrent = \"a\"\n\n# first\n[c.a]\nx = 1\n",
        ),
        (
            "# all\n\n# first\n[c.a]\nx = 1\n\n# second\n[c.b]\nx = 2\n",
            "# all\n\n# second\n[c.b]\nx = 2\n",
        ),
        (
            "[c.a]\r\n  x = 1 # one\r\n  y = 2\r\n",
            "[c.a]\r\n  x = 1 # one\r\nz = 3\r\n\r\n[c.\"b.c\"]\r\nx = 1\r\n",
        ),
        ("c.a.x = 1\nc.b.x = 2 # two", "c.b.x = 2 # two\nc.b.y = 3\n"),
        (
            "[c]\na = { x = 1 } # one\nb = { x = 2 }\n",
            "[c]\na = { x = 5 } # one\n",
        ),
        ("[c]\na.x = 1\n", "[c]\na.x = 1\n\n[c.b]\nx = 2\n"),
        ("# all\n\n[c]\n[c.a]\nx = 1\n", "# all\n"),
        (
            "# first\n[c.a]\nx = 1\n",
            "current = \"a\"\n# first\n[c.a]\nx = 1\n",
        ),
        ("c = {a = {x = 1}}\n", "c = {a = {x = 1}, b = { x = 2 } }\n"),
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
