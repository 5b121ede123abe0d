//! Rewrites the pattern syntax that JavaScript accepts without the flag `u` (ECMA-262, Annex B) in the strict syntax.

/// The escaped letters that stay as written. Those after `P` have a meaning in other dialects, so reading them as plain
/// letters would hide a mistake.
const KEPT_ESCAPES: &str = "bBdDfnrsStvwWpPaAeEGhHKNQRXzZ";
const SET_ESCAPES: [&str; 8] = [r"\d", r"\D", r"\s", r"\S", r"\w", r"\W", r"\p", r"\P"];

/// Returns an equivalent pattern. A malformed pattern stays malformed.
pub(crate) fn to_strict(pattern: &str) -> String {
    let mut reader = AnnexReader {
        rest: pattern,
        groups: 0,
        has_names: false,
    };
    // The meaning of `\1` and `\k` depends on all groups, which the first pass counts.
    reader.rewrite();
    reader.rest = pattern;
    reader.rewrite()
}

struct AnnexReader<'a> {
    rest: &'a str,
    /// The number of capturing groups.
    groups: usize,
    has_names: bool,
}

impl<'a> AnnexReader<'a> {
    fn rewrite(&mut self) -> String {
        let (mut strict, mut groups) = (String::new(), 0);
        while let Some(one) = self.next_char() {
            if one == '(' {
                let name = self.rest.strip_prefix("?<");
                let is_named = name.is_some_and(|name| !name.starts_with(['=', '!']));
                self.has_names |= is_named;
                groups += usize::from(is_named || !self.rest.starts_with('?'));
            }
            strict += &match one {
                '\\' => self.escape(false),
                '[' => self.class(),
                '{' => self.quantifier().unwrap_or_else(|| literal(one)),
                '}' | ']' => literal(one),
                _ => one.to_string(),
            };
        }
        self.groups = groups;
        strict
    }

    fn next_char(&mut self) -> Option<char> {
        let one = self.rest.chars().next()?;
        self.take(one.len_utf8());
        Some(one)
    }

    fn take(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        self.rest = rest;
        taken
    }

    /// Reads the rest of `{1}`, `{1,}` or `{1,2}`.
    fn quantifier(&mut self) -> Option<String> {
        let (counts, _) = self.rest.split_once('}')?;
        let (min, max) = counts.split_once(',').unwrap_or((counts, ""));
        let is_valid = !min.is_empty() && digits(min, 10) == min && digits(max, 10) == max;
        is_valid.then(|| format!("{{{}", self.take(counts.len() + 1)))
    }

    /// Reads the rest of a class. A hyphen next to a set such as `\w` forms no range.
    fn class(&mut self) -> String {
        let is_set = |atom: &str| SET_ESCAPES.iter().any(|set| atom.starts_with(set));
        let mut class = format!("[{}", self.take(usize::from(self.rest.starts_with('^'))));
        while let Some(first) = self.class_atom() {
            class += &first;
            if self.rest.starts_with('-') {
                self.take(1);
                let last = self.class_atom().unwrap_or_default();
                let is_range = !(last.is_empty() || is_set(&first) || is_set(&last));
                class += if is_range { "-" } else { r"\x2D" };
                class += &last;
            }
        }
        class.extend(self.next_char());
        class
    }

    fn class_atom(&mut self) -> Option<String> {
        if self.rest.starts_with(']') {
            return None;
        }
        Some(match self.next_char()? {
            '\\' => self.escape(true),
            one => literal(one),
        })
    }

    /// Reads what follows a backslash.
    fn escape(&mut self, is_in_class: bool) -> String {
        let start = self.rest;
        let Some(one) = self.next_char() else {
            return r"\".to_owned();
        };
        let number = digits(start, 10).parse::<usize>();
        let is_reference = !is_in_class && number.is_ok_and(|number| number <= self.groups);
        let operand_bytes = match one {
            '1'..='9' if is_reference => 0,
            '0'..='7' => {
                let length_max = if one < '4' { 2 } else { 1 };
                let tail = self.take(digits(self.rest, 8).len().min(length_max));
                let octal = start.bytes().take(1 + tail.len());
                let code = octal.fold(0_u8, |code, digit| code * 8 + (digit - b'0'));
                return literal(char::from(code));
            }
            'c' => {
                return literal(match self.next_char() {
                    Some(name @ ('a'..='z' | 'A'..='Z')) => char::from(name as u8 % 32),
                    Some(name @ ('0'..='9' | '_')) if is_in_class => char::from(name as u8 % 32),
                    _ => {
                        self.rest = start;
                        '\\'
                    }
                });
            }
            'p' | 'P' | 'u' | 'x' if self.rest.starts_with('{') => {
                self.rest.find('}').map_or(0, |end| end + 1)
            }
            'x' if digits(self.rest, 16).len() >= 2 => 2,
            'u' if digits(self.rest, 16).len() >= 4 => 4,
            'k' if self.has_names => 0,
            'B' if is_in_class => return literal(one),
            _ if KEPT_ESCAPES.contains(one) => 0,
            _ => return literal(one),
        };
        format!("\\{one}{}", self.take(operand_bytes))
    }
}

/// Returns the digits at the start of a text.
fn digits(text: &str, radix: u32) -> &str {
    let end = text.find(|one: char| !one.is_digit(radix));
    &text[..end.unwrap_or(text.len())]
}

fn literal(one: char) -> String {
    match one.is_ascii() {
        true => format!("\\x{:02X}", u32::from(one)),
        false => one.to_string(),
    }
}
