//! Server-side filters for watch events.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use caucus_router::watch::Event;
use globset::{GlobBuilder, GlobMatcher, GlobSet};

use super::write::ChangeFields;
use crate::params::impossible;
use crate::problem::Problem;

/// A kind of change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyChangeKind {
    Put,
    Delete,
}

/// Selects the events to deliver.
#[derive(Debug)]
pub(super) struct Filter {
    /// Delivers only events of this kind.
    pub(super) only: Option<KeyChangeKind>,
    pub(super) glob: Option<GlobMatcher>,
    /// The maximum number of key segments after the prefix.
    pub(super) depth: Option<usize>,
    /// The length of the prefix.
    pub(super) prefix: usize,
    /// Whether to skip puts that do not change the value.
    pub(super) changed: bool,
    pub(super) show: ChangeFields,
}

impl Filter {
    /// Whether the filter needs the previous record.
    pub(super) fn needs_previous(&self) -> bool {
        self.changed
    }

    pub(super) fn passes(&self, event: &Event) -> bool {
        let kind = match event.record {
            Some(_) => KeyChangeKind::Put,
            None => KeyChangeKind::Delete,
        };
        if self.only.is_some_and(|only| only != kind) {
            return false;
        }
        self.passes_key(&event.key) && !(self.changed && is_unchanged(event))
    }

    pub(super) fn passes_key(&self, key: &[u8]) -> bool {
        if let Some(depth) = self.depth {
            let rest = key.get(self.prefix..).unwrap_or(b"");
            let rest = rest.strip_prefix(b"/").unwrap_or(rest);
            let segments = rest.split(|byte| *byte == b'/');
            if segments.filter(|segment| !segment.is_empty()).count() > depth {
                return false;
            }
        }
        let glob = self.glob.as_ref();
        glob.is_none_or(|glob| glob.is_match(Path::new(OsStr::from_bytes(key))))
    }
}

fn is_unchanged(event: &Event) -> bool {
    match (&event.record, &event.previous) {
        (Some(new), Some(old)) => new.value == old.value && new.content_type == old.content_type,
        (_, _) => false,
    }
}

/// Compiles a glob. `*` and `?` (one byte) do not match `/`, `**` does, and `[a-z]` and `{a,b}` match alternatives.
pub(super) fn glob(pattern: &[u8]) -> Result<GlobMatcher, Problem> {
    let wrong = |why: &str| impossible("glob", &format!("a valid pattern for whole keys: {why}"));
    let pattern = std::str::from_utf8(pattern).map_err(|_| wrong("invalid UTF-8"))?;
    let glob = GlobBuilder::new(pattern)
        .literal_separator(true)
        .backslash_escape(true)
        .build();
    // `compile_matcher` panics beyond the limits of the regex engine, whereas a set returns an error.
    match glob.and_then(|glob| GlobSet::new([&glob]).and(Ok(glob))) {
        Ok(glob) => Ok(glob.compile_matcher()),
        Err(error) => Err(wrong(&error.kind().to_string())),
    }
}

#[cfg(test)]
mod tests {
    use caucus_api::shard::Record;

    use super::*;

    fn all() -> Filter {
        Filter {
            only: None,
            glob: None,
            depth: None,
            prefix: 0,
            changed: false,
            show: ChangeFields {
                keys_only: false,
                previous: false,
            },
        }
    }

    fn record(value: &'static str) -> Option<Record> {
        Some(Record {
            value: value.into(),
            ..Record::default()
        })
    }

    fn event(record: Option<Record>, previous: Option<Record>) -> Event {
        Event {
            revision: 5,
            key: "/a/b".into(),
            record,
            previous,
            event_order: 0,
        }
    }

    #[test]
    fn events_are_filtered_by_kind_and_changed_value() {
        let put = event(record("x"), record("y"));
        let same = event(record("x"), record("x"));
        let delete = event(None, record("x"));
        assert!(all().passes(&same));
        let puts = Filter {
            only: Some(KeyChangeKind::Put),
            ..all()
        };
        assert!(puts.passes(&put) && !puts.passes(&delete));
        let deletes = Filter {
            only: Some(KeyChangeKind::Delete),
            ..all()
        };
        assert!(!deletes.passes(&put) && deletes.passes(&delete));
        let changed = Filter {
            changed: true,
            ..all()
        };
        assert!(changed.passes(&put) && changed.passes(&delete) && !changed.passes(&same));
        assert!(changed.passes(&event(record(""), None)), "a new key");
    }

    #[test]
    fn depth_counts_segments_after_the_prefix() {
        let direct = Filter {
            depth: Some(1),
            prefix: "/a/".len(),
            ..all()
        };
        assert!(direct.passes_key(b"/a/b"));
        assert!(direct.passes_key(b"/a/"));
        assert!(!direct.passes_key(b"/a/b/c"));
        let two = Filter {
            depth: Some(2),
            ..direct
        };
        assert!(two.passes_key(b"/a/b/c"));
        assert!(!two.passes_key(b"/a/b/c/d"));
    }

    #[test]
    fn globs_match_whole_keys() {
        let matches = |pattern: &str, key: &[u8]| {
            let filter = Filter {
                glob: Some(glob(pattern.as_bytes()).unwrap()),
                ..all()
            };
            filter.passes_key(key)
        };
        assert!(matches("/a/*.conf", b"/a/x.conf"));
        assert!(!matches("/a/*.conf", b"/a/b/x.conf"));
        assert!(matches("/a/**/x", b"/a/b/c/x"));
        assert!(matches("/{a,b}/?", b"/b/x"));
        assert!(!matches("/a", b"/a/b"));
        assert!(glob(b"[").is_err());
        let nested = ["{a,b".repeat(99), "}".repeat(99)].concat();
        assert!(glob(nested.as_bytes()).is_err());
        assert!(glob(b"\xff").is_err());
    }
}
