//! Finds conditions and dry runs in a body that is not JSON, such as a truncated object or a form.

use super::fields::{NAME_CHARS_MAX, is_restriction};
use crate::problem::{Problem, invalid};

/// The values with which a field restricts nothing, as JSON and Python spell them.
const UNSET_VALUES: [&str; 5] = ["null", "false", "[]", "None", "False"];

/// Fails if a malformed body has a field that would restrict the write.
pub(super) fn check(body: &[u8]) -> Result<(), Problem> {
    // Quotes vary between shells and languages, and UTF-16 adds zeros.
    let kept = body.iter().filter(|byte| !b"\"'\\\0".contains(byte));
    let text = String::from_iter(kept.map(|byte| char::from(*byte)));
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let mut start = 0;
    for piece in text.split_inclusive(|c| !is_word(c)) {
        let word = piece.trim_end_matches(|c| !is_word(c));
        if is_restriction(word) && is_set_field(&text[..start], word, &text[start + word.len()..]) {
            return Err(invalid(format!(
                "the request body names `{word:.NAME_CHARS_MAX$}`, but is not valid JSON; nothing was changed"
            )));
        }
        start += piece.len();
    }
    Ok(())
}

/// Whether a word is the name of a field with a value, and not a part of prose.
fn is_set_field(before: &str, word: &str, after: &str) -> bool {
    if let Some(value) = after.trim_start().strip_prefix([':', '=']) {
        let value = value.trim_start();
        return !UNSET_VALUES.iter().any(|unset| value.starts_with(unset));
    }
    match before.trim_end().chars().next_back() {
        Some('{') => true,
        None | Some(',' | '&') => word != "if",
        Some(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_field_with_a_value_is_refused() {
        for (body, is_refused) in [
            (r#"{"if_revision": 3,}"#, true),
            (r#"{"a": 1 "if": [{}]}"#, true),
            (r#"{\"dry_run\": true}"#, true),
            (r#"{"a": "é", "if_revision"#, true),
            ("{'dry_run': True}", true),
            ("{if_revision:3}", true),
            ("a=1&if_version=2", true),
            ("{\0i\0f\0:\0[\x001\0", true),
            (r#"{"dry_run": false, "if": [],}"#, false),
            (r#"{"note": "see dry_run", "motif_a": 1,}"#, false),
            ("if possible, if not", false),
            ("{", false),
        ] {
            assert_eq!(check(body.as_bytes()).is_err(), is_refused, "{body}");
        }
    }
}
