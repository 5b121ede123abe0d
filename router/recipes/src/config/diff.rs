//! The difference of two versions.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use caucus_api::shard::Record;
use serde_json::Value;
use serde_json::value::RawValue;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use super::Error;
use crate::Written;

/// Comparing takes a processor: others must not wait for it. Only so many at a time.
const AT_A_TIME: usize = 1;
/// After this time values are compared less thoroughly: the difference is true then, but not the smallest.
const THOROUGH_FOR: Duration = Duration::from_millis(500);
/// Bytes of a difference in JSON, about: a small value may have long names many times.
const BYTES_MAX: usize = 4 << 20;

static TURNS: Semaphore = Semaphore::const_new(AT_A_TIME);

/// The difference of two values.
#[derive(Debug, Clone, PartialEq)]
pub enum Difference {
    /// Of JSON: by JSON pointers (RFC 6901), in their order; `None` where there is nothing.
    Json {
        /// The places, with the values before and after.
        changes: Vec<JsonChange>,
        /// There are more: they would be too large together.
        more: bool,
    },
    /// Of text: a unified diff; empty if they are the same.
    Text(String),
    /// Of bytes: whether they are the same.
    Bytes(bool),
}

/// A place in JSON, what was there and what is there.
pub type JsonChange = (String, Option<Written>, Option<Written>);

/// Compares two versions of a value.
///
/// # Errors
///
/// [`Error::TooSlow`] if it can't begin, or isn't done, in time.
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
            let diff = diff.timeout(THOROUGH_FOR).diff_lines(from, to);
            Difference::Text(diff.unified_diff().to_string())
        }
        (_, _) => Difference::Bytes(from == to),
    }
}

/// Of what is JSON on both sides.
fn json_difference(from: Option<&Record>, to: Option<&Record>) -> Option<Difference> {
    let (from, to) = (read(from)?, read(to)?);
    let mut found = Found::default();
    json(&mut String::new(), from, to, &mut found);
    Some(Difference::Json {
        changes: found.changes,
        more: found.bytes > BYTES_MAX,
    })
}

/// The JSON of a record, if there is one; `None`: it is something else.
fn read(record: Option<&Record>) -> Option<Option<&RawValue>> {
    let Some(record) = record else {
        return Some(None);
    };
    if !record.content_type.contains("json") {
        return None;
    }
    // Read whole once: it is nested no deeper than can be followed.
    serde_json::from_slice::<Value>(&record.value).ok()?;
    serde_json::from_slice(&record.value).ok().map(Some)
}

#[derive(Default)]
struct Found {
    changes: Vec<JsonChange>,
    bytes: usize,
}

/// The parts of a JSON value.
enum Parts<'a> {
    Object(BTreeMap<String, &'a RawValue>),
    List(Vec<&'a RawValue>),
    /// A text, or a number as it is written: `1.10` isn't `1.1`, and long ones differ in their last digit.
    One(Cow<'a, str>),
}

impl Parts<'_> {
    /// Of JSON that was read before: it can be read again.
    fn of(json: &RawValue) -> Parts<'_> {
        let text = json.get();
        match text.as_bytes().first() {
            Some(b'{') => Parts::Object(serde_json::from_str(text).unwrap_or_default()),
            Some(b'[') => Parts::List(serde_json::from_str(text).unwrap_or_default()),
            // With its quotes, so that "1" isn't 1.
            Some(b'"') => {
                let read: String = serde_json::from_str(text).unwrap_or_default();
                Parts::One(format!("\"{read}\"").into())
            }
            Some(_) | None => Parts::One(text.into()),
        }
    }
}

/// `at`: the pointer to what is compared; as it was when this returns.
fn json(at: &mut String, from: Option<&RawValue>, to: Option<&RawValue>, found: &mut Found) {
    if found.bytes > BYTES_MAX {
        return;
    }
    let length = at.len();
    match (from.map(Parts::of), to.map(Parts::of)) {
        (Some(Parts::Object(from)), Some(Parts::Object(to))) => {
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
        (Some(Parts::List(from)), Some(Parts::List(to))) => {
            for index in 0..from.len().max(to.len()) {
                at.push('/');
                at.push_str(&index.to_string());
                let (from, to) = (from.get(index), to.get(index));
                json(at, from.copied(), to.copied(), found);
                at.truncate(length);
            }
        }
        (Some(Parts::One(from)), Some(Parts::One(to))) if from == to => {}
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
    fn json_is_compared_by_its_parts() {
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
            panic!("it is JSON");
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
            panic!("it is text");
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
    fn large_differences_are_cut() {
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
            panic!("it is JSON");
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
            panic!("it is text");
        };
        assert_eq!(text.lines().filter(|l| l.starts_with('-')).count(), 40_000);
    }
}
