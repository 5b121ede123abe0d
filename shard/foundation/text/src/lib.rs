//! Decodes the text of files. The encoding is declared or marked, and never guessed: a wrong guess changes values silently.

use std::borrow::Cow;

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};

/// The reason that bytes are not text. The message quotes none of the bytes, which may be secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {cause}")]
pub struct TextError {
    /// The first invalid line, starting at 1.
    pub line: usize,
    /// The cause, whose message includes the remedy.
    pub cause: TextFault,
}

/// The cause of a [`TextError`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TextFault {
    /// The bytes are invalid in the named encoding.
    #[error("not {0}; convert the file to UTF-8")]
    Malformed(&'static str),
    /// The text has a NUL character, as binary data, UTF-32 and unmarked UTF-16 have.
    #[error("the line has a NUL character; convert the file to UTF-8")]
    Nul,
    /// The charset has no decoder.
    #[error("the declared charset is unknown; convert the file to UTF-8")]
    UnknownCharset,
    /// The byte-order mark belongs to the named encoding, and not to the declared one.
    #[error(
        "the byte-order mark of {0} contradicts the declared charset; convert the file to UTF-8"
    )]
    ConflictingMark(&'static str),
}

/// Decodes bytes in the declared charset, or else by their byte-order mark, or else as UTF-8. The text has no byte-order
/// mark. The names of charsets are those of the WHATWG Encoding Standard, in which ISO 8859-1 denotes Windows-1252.
///
/// # Errors
///
/// Fails if the bytes are not text in that encoding.
pub fn decode<'a>(bytes: &'a [u8], charset: Option<&str>) -> Result<Cow<'a, str>, TextError> {
    let encoding = encoding(bytes, charset).map_err(|cause| TextError { line: 1, cause })?;
    let bytes = &bytes[mark_length(bytes)..];
    let Some(text) = encoding.decode_without_bom_handling_and_without_replacement(bytes) else {
        return Err(TextError {
            line: last_line(&valid_start(encoding, bytes)),
            cause: TextFault::Malformed(encoding.name()),
        });
    };
    match text.find('\0') {
        None => Ok(text),
        Some(at) => Err(TextError {
            line: last_line(&text[..at]),
            cause: TextFault::Nul,
        }),
    }
}

/// Returns the charset that a media type declares. Caucus stores only UTF-8 under `text/plain` and `application/json`,
/// whatever their parameters say.
pub fn charset_of(content_type: &str) -> Option<&str> {
    let (essence, parameters) = content_type.split_once(';')?;
    let is_named = |name| essence.trim().eq_ignore_ascii_case(name);
    if is_named("text/plain") || is_named("application/json") {
        return None;
    }
    parameters.split(';').find_map(|parameter| {
        let (name, value) = parameter.split_once('=')?;
        let is_charset = name.trim().eq_ignore_ascii_case("charset");
        is_charset.then(|| value.trim().trim_matches('"'))
    })
}

/// Returns the length of the byte-order mark at the start of the bytes, or 0.
pub fn mark_length(bytes: &[u8]) -> usize {
    Encoding::for_bom(bytes).map_or(0, |(_, length)| length)
}

fn encoding(bytes: &[u8], charset: Option<&str>) -> Result<&'static Encoding, TextFault> {
    let marked = Encoding::for_bom(bytes).map(|(marked, _)| marked);
    let Some(charset) = charset else {
        return Ok(marked.unwrap_or(UTF_8));
    };
    let declared = Encoding::for_label_no_replacement(charset.as_bytes());
    let declared = declared.ok_or(TextFault::UnknownCharset)?;
    match marked {
        // The name `utf-16` selects little-endian, but leaves the byte order to the mark.
        Some(marked) if marked == UTF_16BE && declared == UTF_16LE => Ok(marked),
        Some(marked) if marked != declared => Err(TextFault::ConflictingMark(marked.name())),
        Some(_) | None => Ok(declared),
    }
}

/// Returns the text before the first malformed sequence.
fn valid_start(encoding: &'static Encoding, bytes: &[u8]) -> String {
    let mut decoder = encoding.new_decoder_without_bom_handling();
    let capacity = decoder.max_utf8_buffer_length_without_replacement(bytes.len());
    let mut text = String::with_capacity(capacity.unwrap_or(0));
    _ = decoder.decode_to_string_without_replacement(bytes, &mut text, true);
    text
}

/// Returns the number of the line in which a text ends.
fn last_line(text: &str) -> usize {
    text.split('\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "a=1\r\ncity=Zürich €\n";

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn the_charset_or_the_mark_selects_the_encoding() {
        let marked = format!("\u{feff}{TEXT}");
        for (bytes, charset) in [
            (TEXT.into(), None),
            (marked.clone().into(), None),
            (marked.clone().into(), Some("UTF-8")),
            (utf16(&marked, u16::to_le_bytes), None),
            (utf16(&marked, u16::to_be_bytes), None),
            (utf16(&marked, u16::to_be_bytes), Some("utf-16")),
            (utf16(TEXT, u16::to_be_bytes), Some("utf-16be")),
            (b"a=1\r\ncity=Z\xfcrich \x80\n".into(), Some("iso-8859-1")),
            (b"a=1\r\ncity=Z\xfcrich \xa4\n".into(), Some("iso-8859-15")),
        ] {
            assert_eq!(decode(&bytes, charset).as_deref(), Ok(TEXT), "{bytes:x?}");
        }
        assert_eq!(decode(b"", None).as_deref(), Ok(""));
    }

    #[test]
    fn an_error_names_the_line_and_the_remedy() {
        for (bytes, charset, expected) in [
            (&b"Z\xc3\xbcrich\n# caf\xe9\n"[..], None, "2: not UTF-8"),
            (b"\xff\xfea\0\n\0\0\xd8", None, "2: not UTF-16LE"),
            (b"\xfe\xff\0a\0", None, "1: not UTF-16BE"),
            (b"a\n\n\x81", Some("shift_jis"), "3: not Shift_JIS"),
            (b"a\0b\0", None, "1: the line has a NUL"),
            (b"\xff\xfe\0\0a\0\0\0", None, "1: the line has a NUL"),
            (b"a\n\0", None, "2: the line has a NUL"),
            (b"a", Some("ebcdic"), "1: the declared charset is unknown"),
            (b"\xef\xbb\xbfa", Some("latin1"), "1: the byte-order mark"),
        ] {
            let message = decode(bytes, charset).expect_err(expected).to_string();
            assert!(
                message.starts_with(&format!("line {expected}")),
                "{message}"
            );
            assert!(message.ends_with("convert the file to UTF-8"), "{message}");
        }
    }

    #[test]
    fn a_media_type_declares_a_charset() {
        for (content_type, expected) in [
            ("text/x-dotenv", None),
            ("text/html; charset=latin1", Some("latin1")),
            ("text/html;a=b; CharSet=\"UTF-16\" ", Some("UTF-16")),
            ("text/html; x-charset=latin1", None),
            ("Text/Plain ; charset=latin1", None),
            ("application/json; charset=utf-16", None),
        ] {
            assert_eq!(charset_of(content_type), expected, "{content_type}");
        }
    }
}
