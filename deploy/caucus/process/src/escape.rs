//! Escapes the characters with which stored text could control a terminal or reorder a line.

/// Appends a character, or its JSON escape. Escaped JSON therefore keeps its meaning.
fn push(out: &mut String, character: char) {
    match character {
        '\n' => out.push_str("\\n"),
        '\r' => out.push_str("\\r"),
        '\t' => out.push_str("\\t"),
        // Control characters, bidirectional controls, line separators and zero-width spaces.
        '\0'..='\u{1f}'
        | '\u{7f}'..='\u{9f}'
        | '\u{61c}'
        | '\u{200b}'
        | '\u{200e}'..='\u{200f}'
        | '\u{2028}'..='\u{202e}'
        | '\u{2060}'..='\u{206f}'
        | '\u{feff}' => out.push_str(&format!("\\u{:04x}", u32::from(character))),
        _ => out.push(character),
    }
}

/// Escapes text that must stay on one line.
pub fn escape_line(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    text.chars().for_each(|character| push(&mut out, character));
    out
}

/// Escapes a document, and keeps its tabs and line breaks. An invalid UTF-8 byte becomes `\xNN`.
pub fn escape_bytes(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().replace("\r\n", "\n").chars() {
            match character {
                '\n' | '\t' => out.push(character),
                _ => push(&mut out, character),
            }
        }
        out.push_str(&chunk.invalid().escape_ascii().to_string());
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controls_are_escaped_and_scripts_are_kept() {
        assert_eq!(
            escape_line("\x1b[2J\u{9b}\u{202e}\n"),
            r"\u001b[2J\u009b\u202e\n"
        );
        let text = "Zürich 東京 שלום 👩\u{200d}💻";
        assert_eq!(escape_line(text), text);
        assert_eq!(escape_bytes(b"a\tb\r\nc\r\x9b"), "a\tb\nc\\r\\x9b");
    }
}
