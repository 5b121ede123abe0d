//! Parses untrusted JSON into a [`Value`] with a bounded depth.
//!
//! `serde_json` replaces an object whose first field is its private marker with the JSON in that field's string, and parses that
//! JSON with a new depth limit. Nested markers can therefore overflow the stack (RUSTSEC-2026-0650). The releases that
//! correct this defect also reject stored values with a single marker, so this crate rejects only nested ones. Raw values
//! and types without a `Value` need no check. The check covers one parse: do not deserialize a `Value` from the result.

use serde_json::{Error, Value};

const MARKER: &str = "$serde_json::private::RawValue";

/// Parses untrusted JSON.
///
/// # Errors
///
/// Fails if the text is not JSON, or if [`check`] rejects it.
pub fn value(json: impl AsRef<[u8]>) -> Result<Value, Error> {
    check(json.as_ref())?;
    serde_json::from_slice(json.as_ref())
}

/// Checks text that the caller then parses into a type that contains a [`Value`]. The text need not be valid JSON.
///
/// # Errors
///
/// Fails if the string of a marker contains another marker.
pub fn check(json: &[u8]) -> Result<(), Error> {
    let is_nested = |inner: String| marked_strings(inner.as_bytes()).next().is_some();
    match marked_strings(json).any(is_nested) {
        true => Err(serde::de::Error::custom(format_args!(
            "the field `{MARKER}` cannot contain another field of that name"
        ))),
        false => Ok(()),
    }
}

/// Returns the decoded strings of all fields that are named [`MARKER`], at any position in their objects.
fn marked_strings(mut rest: &[u8]) -> impl Iterator<Item = String> {
    std::iter::from_fn(move || {
        loop {
            let name = next_string(&mut rest)?;
            if let Some(after) = rest.trim_ascii_start().strip_prefix(b":")
                && name.len() > MARKER.len()
                && decoded(name).is_some_and(|name| name == MARKER)
                && after.trim_ascii_start().starts_with(b"\"")
                && let Some(inner) = decoded(next_string(&mut rest)?)
            {
                return Some(inner);
            }
        }
    })
}

/// Advances past the next string, and returns it with its quotes and escapes.
fn next_string<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let text = &rest[rest.iter().position(|byte| *byte == b'"')?..];
    let mut end = 1;
    while *text.get(end)? != b'"' {
        end += 1 + usize::from(text[end] == b'\\');
    }
    let (string, after) = text.split_at(end + 1);
    *rest = after;
    Some(string)
}

fn decoded(string: &[u8]) -> Option<String> {
    serde_json::from_slice(string).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn marked(inner: &str) -> String {
        json!({MARKER: inner}).to_string()
    }

    #[test]
    fn nested_markers_are_rejected_in_every_spelling_and_position() {
        let inner = json!(marked("1"));
        let escaped = json!(marked("1").replace('$', r"\u0024"));
        for text in [
            marked(&marked("1")),
            marked(&format!("[0, {}]", marked("1"))),
            format!(r#"{{"{MARKER}": {escaped}}}"#),
            format!(r#"{{"{}": {inner}}}"#, MARKER.replace('V', r"\u0056")),
            format!("{{\"a\\\\\": \"\\\"\", \"{MARKER}\"\n:\t{inner}}}"),
            format!(r#"[{{"{MARKER}": "1"}}, {{"{MARKER}": {inner}}}] and more"#),
        ] {
            let error = value(&text).expect_err(&text).to_string();
            assert!(error.contains("cannot contain another"), "{text}: {error}");
        }
    }

    #[test]
    fn other_text_has_the_result_of_the_library() {
        for text in [
            marked("[1]"),
            marked(&json!([MARKER, "1"]).to_string()),
            json!([MARKER, marked("1")]).to_string(),
            json!({"a": marked(&marked("1"))}).to_string(),
            json!({MARKER: 1, "b": marked("1")}).to_string(),
        ] {
            for text in (0..=text.len()).map(|end| &text[..end]) {
                let expected = serde_json::from_str::<Value>(text).map_err(|it| it.to_string());
                assert_eq!(value(text).map_err(|it| it.to_string()), expected, "{text}");
            }
        }
    }
}
