//! Writes key names into reports and errors, or hides them from a caller without read permission.

use std::sync::Arc;

use caucus_access::Accessor;
use caucus_http_types::ring::ReportedPrefix;

/// The text that replaces a name in a sentence.
const HIDDEN: &str = "(hidden)";

type NameRule = dyn Fn(&[u8]) -> bool + Send + Sync;

/// The key names that a caller may see. Every name that the caller has not sent itself passes through this type.
#[derive(Clone)]
pub(crate) struct KeyNames(Arc<NameRule>);

impl KeyNames {
    pub(crate) fn of(caller: &Accessor) -> KeyNames {
        let caller = caller.clone();
        KeyNames(Arc::new(move |key| caller.may_see_key(key)))
    }

    /// Returns the names of a caller that may read one prefix.
    #[cfg(test)]
    pub(super) fn under(prefix: &'static str) -> KeyNames {
        KeyNames(Arc::new(move |key| key.starts_with(prefix.as_bytes())))
    }

    /// The empty name reveals nothing.
    pub(crate) fn is_visible(&self, key: &[u8]) -> bool {
        key.is_empty() || (self.0)(key)
    }

    /// Returns the name if the caller may see it.
    pub(crate) fn visible<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        self.is_visible(key).then_some(key)
    }

    pub(crate) fn prefix(&self, prefix: &[u8]) -> ReportedPrefix {
        self.visible(prefix)
            .map_or_else(ReportedPrefix::hidden, ReportedPrefix::of)
    }

    /// Quotes a name for a sentence.
    pub(super) fn quote(&self, key: &[u8]) -> String {
        match self.is_visible(key) {
            true => format!("`{}`", String::from_utf8_lossy(key)),
            false => HIDDEN.to_owned(),
        }
    }

    /// Filters a phrase of the placement leader, which quotes a name, escaped, only at its end.
    pub(super) fn filter_phrase(&self, phrase: &str) -> String {
        match phrase
            .strip_suffix('`')
            .and_then(|rest| rest.split_once('`'))
        {
            Some((before, escaped)) if !self.is_visible_escaped(escaped) => {
                format!("{before}{HIDDEN}")
            }
            Some(_) | None => phrase.to_owned(),
        }
    }

    fn is_visible_escaped(&self, escaped: &str) -> bool {
        unescape(escaped).is_some_and(|key| self.is_visible(&key))
    }
}

/// Reverses `escape_ascii`.
pub(crate) fn unescape(escaped: &str) -> Option<Vec<u8>> {
    let (mut bytes, mut key) = (escaped.bytes(), Vec::new());
    while let Some(byte) = bytes.next() {
        key.push(match (byte == b'\\').then(|| bytes.next()) {
            None => byte,
            Some(Some(b'n')) => b'\n',
            Some(Some(b'r')) => b'\r',
            Some(Some(b't')) => b'\t',
            Some(Some(b'x')) => {
                let mut digit = || char::from(bytes.next()?).to_digit(16);
                (digit()? * 16 + digit()?) as u8
            }
            Some(literal) => literal?,
        });
    }
    Some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unescape_reverses_the_escaping_of_every_byte() {
        let all = Vec::from_iter(0..=u8::MAX);
        assert_eq!(unescape(&all.escape_ascii().to_string()), Some(all));
        assert_eq!(unescape("a\\x4"), None);
    }

    #[test]
    fn phrases_keep_only_readable_directories() {
        let names = KeyNames::under("/é/");
        for (phrase, expected) in [
            ("the split of `/hr/`", "the split of (hidden)"),
            ("a range of `/hr/`/é/`", "a range of (hidden)"),
            (
                "the hot directory `/\\xc3\\xa9/a/`",
                "the hot directory `/\\xc3\\xa9/a/`",
            ),
            (
                "its busiest directory is `/é/`",
                "its busiest directory is `/é/`",
            ),
            (
                "its busiest directory is `salaries`",
                "its busiest directory is (hidden)",
            ),
            ("`balance.auto` is off", "`balance.auto` is off"),
        ] {
            assert_eq!(names.filter_phrase(phrase), expected);
        }
    }
}
