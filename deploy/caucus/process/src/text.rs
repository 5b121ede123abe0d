//! Reads text from files and standard input. Text is UTF-8, unless it starts with the byte-order mark of UTF-16, which
//! PowerShell's `>` writes.

use std::borrow::Cow;
use std::io::{self, Read as _};
use std::path::Path;

pub use caucus_text::decode;
use caucus_text::{TextFault, mark_length};
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _};

use crate::fatal::Fatal;

/// Reads the text of a file, or of standard input for `-`.
pub fn read(file: &Path) -> Result<String, Fatal> {
    let bytes = read_bytes(file)?;
    let text = decode(&bytes, None).map(Cow::into_owned);
    text.map_err(|error| Fatal::setup(format!("{}: {error}", name(file))))
}

/// Reads the raw bytes of a file, or of standard input for `-`.
pub fn read_bytes(file: &Path) -> Result<Vec<u8>, Fatal> {
    let read = match is_stdin(file) {
        true => {
            let mut bytes = Vec::new();
            io::stdin().lock().read_to_end(&mut bytes).map(|_| bytes)
        }
        false => std::fs::read(file),
    };
    read.map_err(|error| Fatal::setup(format!("{}: {error}", name(file))))
}

/// Names a character on a 1-based line that looks like syntax but is not, as in text that was copied from a web page.
pub fn lookalike(text: &str, line: usize) -> Option<&'static str> {
    let line = text.lines().nth(line.checked_sub(1)?)?;
    line.chars().find_map(|character| match character {
        '\u{a0}' | '\u{200b}' | '\u{202f}' | '\u{3000}' | '\u{feff}' => {
            Some("the line has a non-ASCII space; replace it with a plain one")
        }
        '\u{2018}' | '\u{2019}' | '\u{201c}'..='\u{201e}' => {
            Some("the line has typographic quotes; replace them with plain ones")
        }
        _ => None,
    })
}

/// Whether the path denotes standard input.
pub fn is_stdin(file: &Path) -> bool {
    file.as_os_str() == "-"
}

/// Returns the name of a file for use in messages.
pub fn name(file: &Path) -> String {
    match is_stdin(file) {
        true => "standard input".to_owned(),
        false => file.display().to_string(),
    }
}

/// Whether values of a media type are stored as UTF-8: JSON, and `text/…` without a different charset.
pub fn is_kept_as_text(content_type: &str) -> bool {
    let lower = content_type.to_ascii_lowercase();
    let (essence, parameters) = lower.split_once(';').unwrap_or((&lower, ""));
    let essence = essence.trim();
    let is_text =
        essence.starts_with("text/") || essence == "application/json" || essence.ends_with("+json");
    is_text && (!parameters.contains("charset") || parameters.contains("utf-8"))
}

/// Reads the lines of a file that may be larger than memory.
#[derive(Debug)]
pub struct LineReader<R> {
    source: R,
    /// The length of the file's byte-order mark, once the first line is read.
    mark_length: Option<usize>,
    /// The byte-order mark, followed by the current line.
    buffer: Vec<u8>,
}

/// One line, including its terminator.
#[derive(Debug)]
pub struct TextLine<'a> {
    /// The length of the line in the file, in bytes.
    pub length: usize,
    /// The decoded text, or the decoding error.
    pub text: Result<Cow<'a, str>, TextFault>,
}

impl<R: AsyncBufRead + Unpin> LineReader<R> {
    /// Reads from a source whose byte-order mark determines the encoding.
    pub fn new(source: R) -> LineReader<R> {
        LineReader {
            source,
            mark_length: None,
            buffer: Vec::new(),
        }
    }

    /// Returns the next line, or `None` at the end of the input.
    pub async fn next(&mut self) -> io::Result<Option<TextLine<'_>>> {
        let start = self.mark_length.unwrap_or(0);
        self.buffer.truncate(start);
        loop {
            let read = self.source.read_until(b'\n', &mut self.buffer).await?;
            let mark = *self
                .mark_length
                .get_or_insert_with(|| mark_length(&self.buffer));
            if read == 0 || self.is_whole(mark).await? {
                break;
            }
        }
        Ok((self.buffer.len() > start).then(|| TextLine {
            length: self.buffer.len() - start,
            text: decode(&self.buffer, None).map_err(|error| error.cause),
        }))
    }

    /// Whether the last byte read ends the line. In UTF-16, it may be half of another character.
    async fn is_whole(&mut self, mark_length: usize) -> io::Result<bool> {
        let is_even = self.buffer.len().is_multiple_of(2);
        match self.buffer[..mark_length] {
            [0xfe, 0xff] => Ok(is_even && self.buffer.ends_with(&[0, b'\n'])),
            [0xff, 0xfe] if is_even => Ok(false),
            [0xff, 0xfe] => {
                let mut next = (&mut self.source).take(1);
                let read = next.read_to_end(&mut self.buffer).await?;
                Ok(read == 0 || self.buffer.ends_with(&[0]))
            }
            _ => Ok(true),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::fd::AsRawFd as _;

    use super::*;

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    /// Returns the text in each supported encoding.
    fn saved(text: &str) -> Vec<Vec<u8>> {
        let marked = format!("\u{feff}{text}");
        vec![
            text.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
        ]
    }

    // The text includes characters whose UTF-16 encoding contains the newline byte.
    const TEXT: &str = "{\"a\": \"Zürich 🙂\"}\r\n\nĊ਀ \u{a0a}\n end";

    fn read_pipe(bytes: &[u8]) -> Result<String, String> {
        let (reader, mut writer) = io::pipe().unwrap();
        writer.write_all(bytes).unwrap();
        drop(writer);
        let file = format!("/dev/fd/{}", reader.as_raw_fd());
        read(Path::new(&file)).map_err(|error| error.message.replace(&file, "FILE"))
    }

    #[test]
    fn files_are_decoded_in_all_encodings() {
        for bytes in saved(TEXT) {
            assert_eq!(read_pipe(&bytes).as_deref(), Ok(TEXT), "{bytes:x?}");
        }
        assert_eq!(read_pipe(b"").as_deref(), Ok(""));
    }

    #[tokio::test]
    async fn lines_are_the_same_in_all_encodings() {
        for bytes in saved(TEXT) {
            let mut lines = LineReader::new(&bytes[..]);
            let (mut read, mut length) = (Vec::new(), 0);
            while let Some(line) = lines.next().await.unwrap() {
                length += line.length;
                read.push(line.text.unwrap().into_owned());
            }
            let expected: Vec<&str> = TEXT.split_inclusive('\n').collect();
            assert_eq!((read.len(), length), (4, bytes.len()));
            assert_eq!(read, expected, "{bytes:x?}");
        }
    }

    #[tokio::test]
    async fn invalid_text_is_rejected_with_its_line_number() {
        let latin = b"one\ntwo\nZ\xfcrich\n";
        assert_eq!(
            read_pipe(latin).unwrap_err(),
            "FILE: line 3: not UTF-8; convert the file to UTF-8"
        );
        let mut lines = LineReader::new(&latin[..]);
        for is_text in [true, true, false] {
            let line = lines.next().await.unwrap().unwrap();
            assert_eq!(line.text.is_ok(), is_text);
        }
        assert!(lines.next().await.unwrap().is_none());
        for half in [&b"\xff\xfea\0b"[..], b"\xff\xfe\0\xd8"] {
            assert!(read_pipe(half).is_err());
        }
    }

    #[test]
    fn text_media_types_are_detected() {
        for (content_type, is_text) in [
            ("text/plain", true),
            ("Text/CSV; charset=UTF-8", true),
            ("application/json", true),
            ("application/geo+json", true),
            ("text/html; charset=iso-8859-1", false),
            ("image/png", false),
            ("application/octet-stream", false),
        ] {
            assert_eq!(is_kept_as_text(content_type), is_text, "{content_type}");
        }
    }

    #[test]
    fn fuzz_text_encodings() {
        caucus_fuzz::Fuzzer::new(saved(TEXT)).run(|bytes| {
            let (mut lines, mut length) = (LineReader::new(bytes), 0);
            while let Some(line) = futures::FutureExt::now_or_never(lines.next())
                .unwrap()
                .unwrap()
            {
                length += line.length;
            }
            assert_eq!(length, bytes.len());
            decode(bytes, None).is_ok()
        });
    }

    #[test]
    fn utf32_and_unmarked_utf16_are_rejected() {
        let utf32 = |text: &str| {
            let units = text.chars().map(u32::from);
            Vec::from_iter(units.flat_map(u32::to_le_bytes))
        };
        for bytes in [
            utf32("\u{feff}ab"),
            utf32("ab"),
            utf16("ab", u16::to_le_bytes),
            utf16("ab", u16::to_be_bytes),
        ] {
            let message = read_pipe(&bytes).unwrap_err();
            assert!(message.starts_with("FILE: line 1: "), "{message}");
            assert!(message.contains("UTF-8"), "{message}");
        }
    }
}
