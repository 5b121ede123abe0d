//! The syntax of systemd's `EnvironmentFile=`. A shell would expand `$`, and end an unquoted value at a space.

use std::iter::Peekable;
use std::str::Chars;

/// Returns the assignments of a file, in order. Comments and lines without an assignment are ignored.
pub(crate) fn parse(text: &str) -> Vec<(String, String)> {
    let mut chars = text.chars().peekable();
    let mut assignments = Vec::new();
    loop {
        while chars.next_if(char::is_ascii_whitespace).is_some() {}
        let Some(&first) = chars.peek() else {
            return assignments;
        };
        let is_comment = matches!(first, '#' | ';');
        let in_name = |next: &char| *next != '\n' && (is_comment || *next != '=');
        let name = String::from_iter(std::iter::from_fn(|| chars.next_if(in_name)));
        if chars.next() == Some('=') {
            let (name, value) = (name.trim_end(), value(&mut chars));
            if !name.is_empty()
                && name
                    .chars()
                    .all(|next| next == '_' || next.is_ascii_alphanumeric())
            {
                assignments.push((name.to_owned(), value));
            }
        }
    }
}

/// Reads a value: any number of quoted parts, followed by the rest of the line, in which quotes have no meaning.
fn value(chars: &mut Peekable<Chars<'_>>) -> String {
    let mut value = String::new();
    loop {
        while chars.next_if(|next| matches!(next, ' ' | '\t')).is_some() {}
        let Some(quote) = chars.next_if(|next| matches!(next, '\'' | '"')) else {
            break;
        };
        while let Some(next) = chars.next().filter(|next| *next != quote) {
            let is_escape = quote == '"' && next == '\\';
            match chars.next_if(|escaped| is_escape && "\"\\`$\n".contains(*escaped)) {
                Some('\n') => {}
                escaped => value.push(escaped.unwrap_or(next)),
            }
        }
    }
    let mut kept = value.len();
    while let Some(next) = chars.next().filter(|next| !matches!(next, '\n' | '\r')) {
        match chars.next_if(|_| next == '\\') {
            Some('\n') => {}
            escaped => value.push(escaped.unwrap_or(next)),
        }
        if !matches!(next, ' ' | '\t') {
            kept = value.len();
        }
    }
    value.truncate(kept);
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_follow_the_rules_of_systemd() {
        for (text, expected) in [
            ("A=clients,peers", "clients,peers"),
            (
                "# A=1\n; A=2\nno assignment\nexport A=3\n\n A = b c \r\n",
                "b c",
            ),
            (r#"A=["a", "$b"]"#, r#"["a", "$b"]"#),
            ("A='a\\\n\"b' \n", "a\\\n\"b"),
            (r#"A="a \"b\" \n \$" 'c'"#, r#"a "b" \n $c"#),
            ("A=a\\\nb\\ ", "ab "),
            ("A=\n", ""),
        ] {
            assert_eq!(
                parse(text),
                [("A".to_owned(), expected.to_owned())],
                "{text}"
            );
        }
    }
}
