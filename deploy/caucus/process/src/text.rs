//! Decodes text from files and standard input, in the encodings that editors, Windows and spreadsheets produce.
//!
//! A byte-order mark is skipped, and UTF-16 is decoded. Input that is neither UTF-8 nor UTF-16 is rejected with its
//! line number and never decoded lossily. All text input goes through this module.

use std::borrow::Cow;
use std::io::{self, Read as _};
use std::path::Path;

use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _};

use crate::fatal::Fatal;

/// A text encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Encoding {
    Utf8,
    /// The encoding that PowerShell's `>` writes.
    Utf16Little,
    Utf16Big,
}

/// The error for input that is invalid in the detected encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NotText(Encoding);

impl std::fmt::Display for NotText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self.0 {
            Encoding::Utf8 => "not UTF-8; save the file as UTF-8",
            Encoding::Utf16Little | Encoding::Utf16Big => {
                "not valid UTF-16, although the file starts as UTF-16; save it as UTF-8"
            }
        })
    }
}

impl Encoding {
    /// Detects the encoding from the first bytes. Also returns the length of the byte-order mark.
    fn of(start: &[u8]) -> (Encoding, usize) {
        match start {
            [0xef, 0xbb, 0xbf, ..] => (Encoding::Utf8, 3),
            [0xff, 0xfe, ..] => (Encoding::Utf16Little, 2),
            [0xfe, 0xff, ..] => (Encoding::Utf16Big, 2),
            // Without a byte-order mark, a zero in one of the first two bytes indicates UTF-16.
            [1..=255, 0, ..] => (Encoding::Utf16Little, 0),
            [0, 1..=255, ..] => (Encoding::Utf16Big, 0),
            _ => (Encoding::Utf8, 0),
        }
    }

    fn decode(self, bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
        let unit: fn([u8; 2]) -> u16 = match self {
            Encoding::Utf8 => {
                let text = std::str::from_utf8(bytes);
                return text.map(Cow::Borrowed).map_err(|_| NotText(self));
            }
            Encoding::Utf16Little => u16::from_le_bytes,
            Encoding::Utf16Big => u16::from_be_bytes,
        };
        let (pairs, rest) = bytes.as_chunks::<2>();
        let text = char::decode_utf16(pairs.iter().map(|pair| unit(*pair)));
        match text.collect::<Result<String, _>>() {
            Ok(text) if rest.is_empty() => Ok(Cow::Owned(text)),
            Ok(_) | Err(_) => Err(NotText(self)),
        }
    }
}

/// Decodes a whole file. An error includes the 1-based number of the invalid line.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, (usize, NotText)> {
    let (encoding, mark) = Encoding::of(bytes);
    let bytes = &bytes[mark..];
    encoding.decode(bytes).map_err(|wrong| {
        let lines = bytes.split_inclusive(|byte| *byte == b'\n');
        let line = match encoding {
            Encoding::Utf8 => {
                lines
                    .take_while(|line| encoding.decode(line).is_ok())
                    .count()
                    + 1
            }
            // UTF-16 lines cannot be counted before they are decoded.
            Encoding::Utf16Little | Encoding::Utf16Big => 1,
        };
        (line, wrong)
    })
}

/// Reads the text of a file, or of standard input for `-`.
pub fn read(file: &Path) -> Result<String, Fatal> {
    file_text(file, &read_bytes(file)?)
}

fn file_text(file: &Path, bytes: &[u8]) -> Result<String, Fatal> {
    // UTF-32 can pass for UTF-16 with NUL characters. `decode` accepts it, because backup keys derive from its result.
    let decoded = match bytes {
        [0xff, 0xfe, 0, 0, ..] | [1..=255, 0, 0, 0, ..] => Err((1, NotText(Encoding::Utf8))),
        _ => decode(bytes),
    };
    let text = decoded
        .map_err(|(line, wrong)| Fatal::setup(format!("{}: line {line}: {wrong}", name(file))));
    Ok(text?.into_owned())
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
    encoding: Option<Encoding>,
    line: Vec<u8>,
}

/// One line, including its terminator.
#[derive(Debug)]
pub struct TextLine<'a> {
    /// The length of the line in the file, in bytes.
    pub length: usize,
    /// The decoded text, or the decoding error.
    pub text: Result<Cow<'a, str>, NotText>,
}

impl<R: AsyncBufRead + Unpin> LineReader<R> {
    /// Reads from a source whose first bytes determine the encoding.
    pub fn new(source: R) -> LineReader<R> {
        LineReader {
            source,
            encoding: None,
            line: Vec::new(),
        }
    }

    /// Returns the next line, or `None` at the end of the input.
    pub async fn next(&mut self) -> io::Result<Option<TextLine<'_>>> {
        self.line.clear();
        let (mut encoding, mut mark) = (self.encoding, 0);
        loop {
            let read = self.source.read_until(b'\n', &mut self.line).await?;
            let encoding = *encoding.get_or_insert_with(|| {
                let (encoding, length) = Encoding::of(&self.line);
                mark = length;
                encoding
            });
            if read == 0 || self.is_whole(encoding).await? {
                break;
            }
        }
        self.encoding = encoding;
        let encoding = encoding.unwrap_or(Encoding::Utf8);
        Ok((!self.line.is_empty()).then(|| TextLine {
            length: self.line.len(),
            text: encoding.decode(&self.line[mark..]),
        }))
    }

    /// Whether the last byte read ends the line. In UTF-16, it may be half of another character.
    async fn is_whole(&mut self, encoding: Encoding) -> io::Result<bool> {
        let is_even = self.line.len().is_multiple_of(2);
        match encoding {
            Encoding::Utf8 => Ok(true),
            Encoding::Utf16Big => Ok(is_even && self.line.ends_with(&[0, b'\n'])),
            Encoding::Utf16Little if is_even => Ok(false),
            Encoding::Utf16Little => {
                let mut next = (&mut self.source).take(1);
                let read = next.read_to_end(&mut self.line).await?;
                Ok(read == 0 || self.line.ends_with(&[0]))
            }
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

    /// Returns the text in each supported encoding, with and without a byte-order mark.
    fn saved(text: &str) -> Vec<Vec<u8>> {
        let marked = format!("\u{feff}{text}");
        vec![
            text.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
            utf16(text, u16::to_le_bytes),
            utf16(text, u16::to_be_bytes),
        ]
    }

    // The text includes characters whose UTF-16 encoding contains the newline byte.
    const TEXT: &str = "{\"a\": \"Zürich 🙂\"}\r\n\nĊ਀ \u{a0a}\n end";

    #[test]
    fn files_are_decoded_in_all_encodings() {
        for bytes in saved(TEXT) {
            assert_eq!(decode(&bytes).as_deref(), Ok(TEXT), "{bytes:x?}");
        }
        assert_eq!(decode(b""), Ok("".into()));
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
        let (line, wrong) = decode(latin).unwrap_err();
        assert_eq!(line, 3);
        assert!(wrong.to_string().starts_with("not UTF-8"), "{wrong}");
        let mut lines = LineReader::new(&latin[..]);
        for is_text in [true, true, false] {
            let line = lines.next().await.unwrap().unwrap();
            assert_eq!(line.text.is_ok(), is_text);
        }
        assert!(lines.next().await.unwrap().is_none());
        for half in [&b"\xff\xfea\0b"[..], b"\xff\xfe\0\xd8"] {
            assert!(decode(half).is_err());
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
            decode(bytes).is_ok()
        });
    }

    #[test]
    fn utf32_is_not_read_as_utf16() {
        for text in ["\u{feff}ab", "ab"] {
            let bytes: Vec<u8> = text
                .chars()
                .map(u32::from)
                .flat_map(u32::to_le_bytes)
                .collect();
            let (reader, mut writer) = io::pipe().unwrap();
            writer.write_all(&bytes).unwrap();
            drop(writer);
            let file = format!("/dev/fd/{}", reader.as_raw_fd());
            let message = read(Path::new(&file)).unwrap_err().message;
            assert!(message.contains("line 1"), "{message}");
        }
        for bytes in saved(TEXT) {
            assert_eq!(file_text(Path::new("a"), &bytes).unwrap(), TEXT);
        }
    }
}
