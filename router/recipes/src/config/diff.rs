//! Computes the diff between two versions.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use caucus_api::shard::Record;
use serde_json::value::RawValue;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use super::Error;
use crate::Written;

/// The maximum number of concurrent diffs. Diffing is CPU-bound and must not starve other requests.
const CONCURRENCY_MAX: usize = 1;
/// The time budget of a text diff. After it, the diff is still correct but may not be minimal.
const TEXT_DIFF_BUDGET: Duration = Duration::from_millis(500);
/// The approximate maximum size of a JSON diff. Even a small value can repeat a long name in many pointers.
const BYTES_MAX: usize = 4 << 20;

static TURNS: Semaphore = Semaphore::const_new(CONCURRENCY_MAX);

/// The diff between two values.
#[derive(Debug, Clone, PartialEq)]
pub enum Difference {
    /// A JSON diff, ordered by JSON pointer (RFC 6901). `None` marks an absent value.
    Json {
        /// The changed locations, with their old and new values.
        changes: Vec<JsonChange>,
        /// Whether the diff was truncated at the size limit.
        more: bool,
    },
    /// A unified text diff, which is empty if the values are equal.
    Text(String),
    /// Whether two binary values are equal.
    Bytes(bool),
}

/// A JSON pointer with the old and the new value at that location.
pub type JsonChange = (String, Option<Written>, Option<Written>);

/// Compares two versions of a value.
///
/// # Errors
///
/// [`Error::TooSlow`] if the diff does not start or finish before the deadline.
pub async fn compare(
    from: Option<Record>,
    to: Option<Record>,
    deadline: Instant,
) -> Result<Difference, Error> {
    let turn = timeout_at(deadline, TURNS.acquire()).await;
    let turn = turn.map_err(|_| Error::TooSlow)?;
    let comparing = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        difference(from.as_ref(), to.as_ref())
    });
    match timeout_at(deadline, comparing).await {
        Ok(Ok(difference)) => Ok(difference),
        Ok(Err(_)) | Err(_) => Err(Error::TooSlow),
    }
}

fn difference(from: Option<&Record>, to: Option<&Record>) -> Difference {
    if let Some(difference) = json_difference(from, to) {
        return difference;
    }
    let bytes = |record: Option<&Record>| record.map_or(&b""[..], |record| &record.value).to_vec();
    let (from, to) = (bytes(from), bytes(to));
    match (std::str::from_utf8(&from), std::str::from_utf8(&to)) {
        (Ok(from), Ok(to)) => {
            let mut diff = similar::TextDiff::configure();
            // The default's heuristics would give other hunks than earlier releases return.
            diff.algorithm(similar::Algorithm::RawMyers);
            let diff = diff.timeout(TEXT_DIFF_BUDGET).diff_lines(from, to);
            Difference::Text(diff.unified_diff().to_string())
        }
        (_, _) => Difference::Bytes(from == to),
    }
}

/// Returns a JSON diff, or `None` if either value is not JSON.
fn json_difference(from: Option<&Record>, to: Option<&Record>) -> Option<Difference> {
    let (from, to) = (read(from)?, read(to)?);
    let mut found = JsonDiffState::default();
    json(&mut String::new(), from, to, &mut found);
    Some(Difference::Json {
        changes: found.changes,
        more: found.bytes > BYTES_MAX,
    })
}

/// Returns a record's JSON: `Some(None)` if there is no record, and `None` if the value is not JSON.
fn read(record: Option<&Record>) -> Option<Option<&RawValue>> {
    let Some(record) = record else {
        return Some(None);
    };
    if !record.content_type.contains("json") {
        return None;
    }
    // Parse the value fully once, which bounds its nesting depth for the recursive diff.
    serde_json::from_slice::<serde_json::Value>(&record.value).ok()?;
    serde_json::from_slice(&record.value).ok().map(Some)
}

#[derive(Default)]
struct JsonDiffState {
    changes: Vec<JsonChange>,
    bytes: usize,
}

/// One level of a JSON value.
enum JsonParts<'a> {
    Object(BTreeMap<String, &'a RawValue>),
    List(Vec<&'a RawValue>),
    /// A scalar. Numbers are compared as written, so `1.10` differs from `1.1` and long numbers keep every digit.
    One(Cow<'a, str>),
}

impl JsonParts<'_> {
    /// Splits JSON that has already been validated, so parsing cannot fail.
    fn of(json: &RawValue) -> JsonParts<'_> {
        let text = json.get();
        match text.as_bytes().first() {
            Some(b'{') => JsonParts::Object(serde_json::from_str(text).unwrap_or_default()),
            Some(b'[') => JsonParts::List(serde_json::from_str(text).unwrap_or_default()),
            // Keep the quotes, so that "1" differs from 1.
            Some(b'"') => {
                let read: String = serde_json::from_str(text).unwrap_or_default();
                JsonParts::One(format!("\"{read}\"").into())
            }
            Some(_) | None => JsonParts::One(text.into()),
        }
    }
}

/// Compares two values recursively. `at` is their JSON pointer and is restored before returning.
fn json(
    at: &mut String,
    from: Option<&RawValue>,
    to: Option<&RawValue>,
    found: &mut JsonDiffState,
) {
    if found.bytes > BYTES_MAX {
        return;
    }
    let length = at.len();
    match (from.map(JsonParts::of), to.map(JsonParts::of)) {
        (Some(JsonParts::Object(from)), Some(JsonParts::Object(to))) => {
            let mut names: Vec<&String> = from.keys().chain(to.keys()).collect();
            names.sort_unstable();
            names.dedup();
            for name in names {
                at.push('/');
                at.push_str(&name.replace('~', "~0").replace('/', "~1"));
                let (from, to) = (from.get(name), to.get(name));
                json(at, from.copied(), to.copied(), found);
                at.truncate(length);
            }
        }
        (Some(JsonParts::List(from)), Some(JsonParts::List(to))) => {
            for index in 0..from.len().max(to.len()) {
                at.push('/');
                at.push_str(&index.to_string());
                let (from, to) = (from.get(index), to.get(index));
                json(at, from.copied(), to.copied(), found);
                at.truncate(length);
            }
        }
        (Some(JsonParts::One(from)), Some(JsonParts::One(to))) if from == to => {}
        (None, None) => {}
        (_, _) => {
            found.bytes += at.len() + 16;
            let change = (at.clone(), from.map(Written::from), to.map(Written::from));
            found.changes.push(change);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn record(content_type: &str, value: &str) -> Record {
        Record {
            content_type: content_type.to_owned(),
            value: value.to_owned().into(),
            ..Record::default()
        }
    }

    fn written(json: &str) -> Option<Written> {
        Some(serde_json::from_str(json).expect(json))
    }

    #[test]
    fn json_is_compared_structurally() {
        let from = record(
            "application/json",
            r#"{"a": 1, "b": [1, 2], "c/d": {"e": 1}}"#,
        );
        let to = record(
            "application/json",
            r#"{"a": 1, "b": [1, 3, 4], "c/d": {"f": 1}}"#,
        );
        let expected = vec![
            ("/b/1".to_owned(), written("2"), written("3")),
            ("/b/2".to_owned(), None, written("4")),
            ("/c~1d/e".to_owned(), written("1"), None),
            ("/c~1d/f".to_owned(), None, written("1")),
        ];
        let json = |changes| Difference::Json {
            changes,
            more: false,
        };
        assert_eq!(difference(Some(&from), Some(&to)), json(expected));
        let all = vec![(String::new(), written("1"), None)];
        let one = record("application/json", "1");
        assert_eq!(difference(Some(&one), None), json(all));
    }

    #[test]
    fn numbers_are_compared_as_they_are_written() {
        let value = |version, id| {
            let value = format!(r#"{{"id": {id}, "name": "\u00e9", "v": {version}}}"#);
            record("application/json", &value)
        };
        let before = value("1.10", "12345678901234567890123");
        let after = value("1.1", "12345678901234567890124");
        let Difference::Json { changes, .. } = difference(Some(&before), Some(&after)) else {
            panic!("expected a JSON diff");
        };
        let id = (
            "/id".to_owned(),
            written("12345678901234567890123"),
            written("12345678901234567890124"),
        );
        let version = ("/v".to_owned(), written("1.10"), written("1.1"));
        assert_eq!(changes, [id, version]);
        let spelled = record("application/json", r#"["é",{"a":1,"b":2}]"#);
        let otherwise = record("application/json", r#"[ "\u00e9", {"b":2, "a":1} ]"#);
        let same = difference(Some(&spelled), Some(&otherwise));
        assert!(matches!(same, Difference::Json { changes, .. } if changes.is_empty()));
    }

    #[test]
    fn text_is_compared_by_lines() {
        let (from, to) = (
            record("text/plain", "a\nb\nc\n"),
            record("text/plain", "a\nx\nc\n"),
        );
        let Difference::Text(diff) = difference(Some(&from), Some(&to)) else {
            panic!("expected a text diff");
        };
        assert!(diff.contains("-b\n+x\n"), "{diff}");
        let same = difference(Some(&from), Some(&from));
        assert_eq!(same, Difference::Text(String::new()));
        let bytes = Record {
            value: vec![0xff].into(),
            ..Record::default()
        };
        assert_eq!(
            difference(Some(&bytes), Some(&bytes)),
            Difference::Bytes(true)
        );
    }

    #[test]
    fn large_diffs_are_truncated() {
        let name = "n".repeat(100_000);
        let numbers = |begin: u32| (begin..begin + 100).collect::<Vec<u32>>();
        let value = |begin| {
            record(
                "application/json",
                &json!({ &name: numbers(begin) }).to_string(),
            )
        };
        let Difference::Json { changes, more } = difference(Some(&value(0)), Some(&value(1000)))
        else {
            panic!("expected a JSON diff");
        };
        assert!(more && !changes.is_empty() && changes.len() < 100);
    }

    #[test]
    fn texts_without_a_common_line_are_compared_in_time() {
        let lines = |seed: u64| {
            let line = |n: u64| format!("{}\n", (n + seed).wrapping_mul(0x9e37_79b9_7f4a_7c15));
            record("text/plain", &(0..40_000).map(line).collect::<String>())
        };
        let Difference::Text(text) = difference(Some(&lines(0)), Some(&lines(1 << 40))) else {
            panic!("expected a text diff");
        };
        assert_eq!(text.lines().filter(|l| l.starts_with('-')).count(), 40_000);
    }
}
