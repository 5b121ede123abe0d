//! Compares files with published values, and divides the changes into publications.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use caucus_schema::formats::{Format, content_type_of_file};
use caucus_sdk::config::{ConfigEdits, StoredValue};

use crate::text;

/// The time after which a diff settles for a longer result.
const DIFF_BUDGET: Duration = Duration::from_millis(500);
const JSON: &str = "application/json";
/// The content types that follow from a value's bytes, rather than from its publisher's choice.
const REPLACEABLE: [&str; 3] = [
    "text/plain",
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
fn content_type(path: &str, bytes: &[u8], old: Option<&StoredValue>) -> String {
    let old_type = old.map(|old| &old.content_type[..]);
    let was_json = old_type.and_then(|it| Format::of(it, "")) == Some(Format::Json);
    let named = Format::of_name(path);
    // Programs receive `application/json` as a parsed value, but that type cannot hold every file unchanged.
    let is_parsed = (was_json || named == Some(Format::Json)) && serde_json::from_slice::<serde_json::Value>(bytes).is_ok();
    let chosen = match (named, old_type) {
        _ if is_parsed => JSON,
        (None, _) if was_json => Format::Json.content_type(),
        (None, Some(old_type)) if !REPLACEABLE.contains(&old_type) => old_type,
        _ => content_type_of_file(path, bytes),
    };
    chosen.to_owned()
}

/// Returns the changes of the files that differ from their values, and the deletions of the values without a file.
pub(super) fn compare(
    prefix: &str,
    files: BTreeMap<String, Vec<u8>>,
    values: Vec<StoredValue>,
) -> (Vec<FileChange>, Vec<FileChange>) {
    let values = values.into_iter().map(|value| (value.path.clone(), value));
    let mut values = BTreeMap::from_iter(values);
    let mut changes = Vec::new();
    for (name, bytes) in files {
        let path = format!("{prefix}/{name}");
        let old = values.remove(&path);
        if old.as_ref().is_none_or(|old| old.bytes != bytes) {
            let new = Some((content_type(&path, &bytes, old.as_ref()), bytes.into()));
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

    /// Whether the old value is JSON, and lacks only the whitespace around the file.
    pub(super) fn only_pads_json(&self) -> bool {
        let sides = self.old.as_ref().zip(self.new.as_ref());
        sides.is_some_and(|(old, (_, new))| {
            old.content_type == JSON && old.bytes == new.trim_ascii()
        })
    }

    /// Returns a unified diff.
    pub(super) fn diff(&self) -> String {
        let path = &self.path;
        let (from, old) = match &self.old {
            Some(old) => (
                format!("{path} (version {})", old.version()),
                &old.bytes[..],
            ),
            None => ("/dev/null".to_owned(), &b""[..]),
        };
        let (to, new) = match &self.new {
            Some((_, bytes)) => (&path[..], &bytes[..]),
            None => ("/dev/null", &b""[..]),
        };
        let body = match (readable(old), readable(new)) {
            (Some(old), Some(new)) if self.action() == "changed" && is_same_text(&old, &new) => {
                "Only the encoding or the line endings differ.\n".to_owned()
            }
            (Some(old), Some(new)) => {
                let mut diff = similar::TextDiff::configure();
                let diff = diff.timeout(DIFF_BUDGET).diff_lines(&old, &new);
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

/// Decodes text for display. Bytes that are not Unicode are read as Latin-1.
fn readable(bytes: &[u8]) -> Option<String> {
    let latin_1 = |_| bytes.iter().map(|byte| char::from(*byte)).collect();
    let text: String = text::decode(bytes).map_or_else(latin_1, String::from);
    (!text.contains('\0')).then_some(text)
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
