//! Compares files with published values, and divides the changes into publications.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use caucus_schema::formats::{Format, content_type_of_file};
use caucus_sdk::config::{ConfigEdits, StoredValue};
use serde_json::Value;
use serde_json::value::RawValue;

use super::charsets::{self, CharsetRule};

/// The time after which a diff settles for a longer result.
const DIFF_BUDGET: Duration = Duration::from_millis(500);
const JSON: &str = "application/json";
const TEXT: &str = "text/plain";
/// The content types that follow from a value's bytes, rather than from its publisher's choice.
const REPLACEABLE: [&str; 3] = [
    TEXT,
    "application/octet-stream",
    "application/vnd.caucus.integer",
];

/// The change of one path. At least one side is present.
pub(super) struct FileChange {
    pub(super) path: String,
    pub(super) old: Option<StoredValue>,
    /// The content type and the bytes.
    pub(super) new: Option<(String, Bytes)>,
}

/// Returns the content type of a file. An existing value keeps the type on which its readers and its checks depend, unless the
/// name indicates another format.
fn content_type(
    path: &str,
    bytes: &[u8],
    old: Option<&StoredValue>,
    charset: Option<&str>,
) -> String {
    let old_type = old.map(|old| &old.content_type[..]);
    let was_json = old_type.and_then(|it| Format::of(it, "")) == Some(Format::Json);
    let named = Format::of_name(path);
    // Programs receive `application/json` as a parsed value, but that type cannot hold every file unchanged.
    let is_parsed = (was_json || named == Some(Format::Json))
        && serde_json::from_slice::<Value>(bytes).is_ok()
        && serde_json::from_slice::<&RawValue>(bytes).is_ok();
    let chosen = match (named, old_type) {
        _ if is_parsed => JSON,
        (None, _) if was_json => Format::Json.content_type(),
        (None, Some(old_type)) if !REPLACEABLE.contains(&old_type) => old_type,
        _ => content_type_of_file(path, bytes),
    };
    match charset {
        // These two types imply UTF-8.
        Some(charset) if chosen != JSON && chosen != TEXT => {
            charsets::with_charset(chosen, charset)
        }
        Some(_) | None => chosen.to_owned(),
    }
}

/// Returns the changes of the files whose bytes or declared charsets differ from their values, and the deletions of the values without a file.
pub(super) fn compare(
    prefix: &str,
    files: BTreeMap<String, Vec<u8>>,
    values: Vec<StoredValue>,
    rules: &[CharsetRule],
) -> (Vec<FileChange>, Vec<FileChange>) {
    let values = values.into_iter().map(|value| (value.path.clone(), value));
    let mut values = BTreeMap::from_iter(values);
    let mut changes = Vec::new();
    for (name, bytes) in files {
        let path = format!("{prefix}/{name}");
        let old = values.remove(&path);
        let charset = charsets::declared(&name, rules);
        let unchanged = old.as_ref().filter(|old| old.bytes == bytes);
        if unchanged.is_some() && charset.is_none() {
            continue;
        }
        let content_type = content_type(&path, &bytes, old.as_ref(), charset);
        if unchanged.is_none_or(|old| old.content_type != content_type) {
            let new = Some((content_type, bytes.into()));
            changes.push(FileChange { path, old, new });
        }
    }
    let deletion = |(path, old)| FileChange {
        path,
        old: Some(old),
        new: None,
    };
    (changes, values.into_iter().map(deletion).collect())
}

impl FileChange {
    pub(super) fn action(&self) -> &'static str {
        match (&self.old, &self.new) {
            (None, _) => "added",
            (Some(_), Some(_)) => "changed",
            (Some(_), None) => "deleted",
        }
    }

    /// Returns a unified diff.
    pub(super) fn diff(&self) -> String {
        let path = &self.path;
        let (from, old_type, old) = match &self.old {
            Some(old) => (
                format!("{path} (version {})", old.version()),
                &old.content_type[..],
                &old.bytes[..],
            ),
            None => ("/dev/null".to_owned(), "", &b""[..]),
        };
        let (to, new_type, new) = match &self.new {
            Some((content_type, bytes)) => (&path[..], &content_type[..], &bytes[..]),
            None => ("/dev/null", "", &b""[..]),
        };
        let body = match (readable(old_type, old), readable(new_type, new)) {
            _ if self.action() == "changed" && old == new => {
                format!("Only the content type changes, from {old_type} to {new_type}.\n")
            }
            (Some(old), Some(new)) if self.action() == "changed" && is_same_text(&old, &new) => {
                "Only the encoding or the line endings differ.\n".to_owned()
            }
            (Some(old), Some(new)) => {
                let mut diff = similar::TextDiff::configure();
                let diff = diff.timeout(DIFF_BUDGET).diff_lines(&*old, &*new);
                diff.unified_diff().to_string()
            }
            (_, _) => format!("Binary value: {} to {} bytes.\n", old.len(), new.len()),
        };
        format!("--- {from}\n+++ {to}\n{body}")
    }

    /// Adds the change, on the condition that the path still has the version that was compared.
    fn add_to(&self, edits: &mut ConfigEdits) {
        let version = Some(self.old.as_ref().map_or(0, StoredValue::version));
        match &self.new {
            Some((content_type, bytes)) => {
                edits.set(&self.path, content_type, bytes.clone(), version);
            }
            None => edits.delete(&self.path, version),
        }
    }
}

/// Returns the text of a value, or `None` if it is binary.
pub(super) fn readable<'a>(content_type: &str, bytes: &'a [u8]) -> Option<Cow<'a, str>> {
    caucus_text::decode(bytes, caucus_text::charset_of(content_type)).ok()
}

fn is_same_text(old: &str, new: &str) -> bool {
    old.replace("\r\n", "\n") == new.replace("\r\n", "\n")
}

/// Divides the changes, in their order, into publications within the limits. `empty` has the author and the comment.
pub(super) fn publications(changes: &[FileChange], empty: &ConfigEdits) -> Vec<ConfigEdits> {
    let mut parts: Vec<ConfigEdits> = Vec::new();
    for change in changes {
        let mut grown = parts.last().unwrap_or(empty).clone();
        change.add_to(&mut grown);
        if grown.len() <= ConfigEdits::PATHS_MAX
            && grown.body_bytes() <= ConfigEdits::BODY_BYTES_MAX
        {
            parts.pop();
        } else {
            grown = empty.clone();
            change.add_to(&mut grown);
        }
        parts.push(grown);
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROPERTIES: &str = "text/x-java-properties";
    const LATIN1: &str = "text/x-java-properties; charset=iso-8859-1";
    const CITY: &[u8] = b"city=Z\xfcrich\n";

    /// Returns the change of one file, whose value has the bytes [`CITY`] and the type `old_type`.
    fn change(
        name: &str,
        bytes: &[u8],
        old_type: Option<&str>,
        rules: &[&str],
    ) -> Option<FileChange> {
        let old = old_type.map(|content_type| StoredValue {
            path: format!("app/{name}"),
            bytes: CITY.into(),
            content_type: content_type.to_owned(),
            meta: Default::default(),
        });
        let rules = Vec::from_iter(rules.iter().map(|rule| CharsetRule::parse(rule).unwrap()));
        let files = BTreeMap::from([(name.to_owned(), bytes.to_vec())]);
        compare("app", files, Vec::from_iter(old), &rules).0.pop()
    }

    #[test]
    fn a_declared_charset_becomes_a_part_of_the_content_type() {
        let rules = ["*=koi8-r", "*.properties=ISO-8859-1"];
        let cyrillic = "text/x-java-properties; charset=koi8-r";
        for (name, bytes, old_type, rules, expected) in [
            ("a.properties", CITY, None, &rules[..], Some(LATIN1)),
            ("a.properties", CITY, Some(PROPERTIES), &rules, Some(LATIN1)),
            ("a.properties", CITY, Some(LATIN1), &rules, None),
            ("a.properties", CITY, Some(LATIN1), &[], None),
            // A file that was converted to UTF-8 must not inherit the charset.
            ("a.properties", b"a=1", Some(LATIN1), &[], Some(PROPERTIES)),
            ("a", CITY, Some(LATIN1), &rules, Some(cyrillic)),
            ("a.json", b"1", None, &rules, Some(JSON)),
            ("a.txt", b"1", None, &rules, Some(TEXT)),
        ] {
            let new = change(name, bytes, old_type, rules).and_then(|change| change.new);
            let content_type = new.map(|(content_type, _)| content_type);
            assert_eq!(content_type.as_deref(), expected, "{name} {old_type:?}");
        }
        for rule in ["latin1", "*=ebcdic", "[=latin1"] {
            assert!(CharsetRule::parse(rule).is_err(), "{rule}");
        }
    }

    #[test]
    fn a_diff_shows_only_text_that_can_be_decoded() {
        for (old_type, rules, expected) in [
            (None, &["*=iso-8859-1"][..], "+city=Zürich\n"),
            (None, &[], "Binary value: 0 to 12 bytes.\n"),
            (
                Some(PROPERTIES),
                &["*=iso-8859-1"],
                "; charset=iso-8859-1.\n",
            ),
        ] {
            let diff = change("a.properties", CITY, old_type, rules)
                .unwrap()
                .diff();
            assert!(diff.ends_with(expected), "{diff}");
        }
    }

    #[test]
    fn json_with_the_reserved_field_is_stored_as_a_file() {
        let json = br#"{"$serde_json::private::RawValue": "1"}"#;
        assert_eq!(content_type("app/a.json", json, None, None), "text/json");
    }
}
