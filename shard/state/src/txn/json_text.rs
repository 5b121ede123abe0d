//! The order of JSON texts without the whitespace between their tokens. Replicas depend on it, so it must never change.

use std::cmp::Ordering;

/// Compares any two byte strings. Valid JSON equals only valid JSON.
pub(crate) fn compare(left: &[u8], right: &[u8]) -> Ordering {
    significant(left).cmp(significant(right))
}

/// Returns each byte of the tokens, with whether whitespace splits a number or a literal before it, as in `1 2`.
fn significant(text: &[u8]) -> impl Iterator<Item = (u8, bool)> {
    let (mut in_string, mut is_escaped) = (false, false);
    let (mut after_word, mut after_space) = (false, false);
    text.iter().filter_map(move |&byte| {
        if in_string {
            in_string = is_escaped || byte != b'"';
            is_escaped = !is_escaped && byte == b'\\';
            return Some((byte, false));
        }
        if b" \t\r\n".contains(&byte) {
            after_space = true;
            return None;
        }
        let is_word = !b"{}[],:\"".contains(&byte);
        let is_split = is_word && after_word && after_space;
        in_string = byte == b'"';
        (after_word, after_space) = (is_word, false);
        Some((byte, is_split))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whitespace_between_tokens_is_ignored() {
        for (left, right, is_equal) in [
            (r#"{"a":[1,2]}"#, " {\"a\" : [1 ,\t2]}\r\n", true),
            (r#"["\\",1]"#, r#"["\\", 1]"#, true),
            (r#"["\",1"]"#, r#"["\", 1"]"#, false),
            ("[12]", "[1 2]", false),
            ("1.1", "1.10", false),
        ] {
            let ordering = compare(left.as_bytes(), right.as_bytes());
            assert_eq!(ordering.is_eq(), is_equal, "{left} {right}");
        }
    }
}
