//! Parses properties as `java.util.Properties` does. The crate `java-properties` rejects the escaped surrogate pairs
//! that Java writes for characters such as emoji.

use super::parse::FlatEntry;
use super::{Format, SyntaxError};

const BLANKS: [char; 3] = [' ', '\t', '\u{c}'];

/// Parses a text whose line breaks are `\n`.
pub(super) fn parse(text: &str) -> Result<Vec<FlatEntry>, SyntaxError> {
    let mut lines = (1..).zip(text.split('\n').map(|it| it.trim_start_matches(BLANKS)));
    let mut entries = Vec::new();
    while let Some((line, mut part)) = lines.next() {
        // A lone backslash continues an empty line, so the next line can still be a comment.
        if part.is_empty() || part == "\\" || part.starts_with(['#', '!']) {
            continue;
        }
        let mut joined = String::new();
        while (part.len() - part.trim_end_matches('\\').len()) % 2 == 1 {
            joined.push_str(&part[..part.len() - 1]);
            part = lines.next().map_or("", |(_, next)| next);
        }
        joined.push_str(part);
        let invalid = |why| SyntaxError::new(Format::Properties, line, why);
        let (name, value) = split(&joined);
        let (name, value) = (unescape(name), unescape(value));
        let (name, value) = (name.map_err(invalid)?, value.map_err(invalid)?);
        entries.push(FlatEntry { line, name, value });
    }
    Ok(entries)
}

/// Splits a line at the first `=`, `:` or blank that is not escaped.
fn split(line: &str) -> (&str, &str) {
    let mut is_escaped = false;
    let end = line.find(|character| {
        let ends = !is_escaped && (matches!(character, '=' | ':') || BLANKS.contains(&character));
        is_escaped = !is_escaped && character == '\\';
        ends
    });
    let (name, rest) = line.split_at(end.unwrap_or(line.len()));
    let rest = rest.trim_start_matches(BLANKS);
    let rest = rest.strip_prefix(['=', ':']).unwrap_or(rest);
    (name, rest.trim_start_matches(BLANKS))
}

fn unescape(text: &str) -> Result<String, &'static str> {
    let (mut units, mut characters) = (Vec::new(), text.chars());
    while let Some(character) = characters.next() {
        let escaped = (character == '\\').then(|| characters.next()).flatten();
        let character = match escaped {
            None => character,
            Some('t') => '\t',
            Some('n') => '\n',
            Some('r') => '\r',
            Some('f') => '\u{c}',
            Some('u') => {
                let mut digits = (0..4).map(|_| characters.next()?.to_digit(16));
                let unit = digits.try_fold(0, |unit, digit| Some(unit * 16 + digit? as u16));
                units.push(unit.ok_or(
                    "`\\u` requires four hexadecimal digits; a literal backslash is written `\\\\`",
                )?);
                continue;
            }
            Some(other) => other,
        };
        units.extend_from_slice(character.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16(&units).map_err(|_| "a `\\u` escape is an unpaired surrogate")
}
