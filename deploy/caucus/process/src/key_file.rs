//! The key files of encrypted backups.
//!
//! The keys of a file are a part of the backup format, and must never change. A key file may also hold random bytes, so
//! it is not decoded like other text.

use std::path::Path;
use std::sync::Arc;

use caucus_backup::Key;

/// Returns the key that encrypts new backups.
pub fn read_key(file: &Path) -> Result<Arc<Key>, String> {
    Ok(read_keys(file)?.swap_remove(0))
}

/// Returns the key of the file's bytes. For UTF-16, the key of its text precedes that one, which earlier releases used.
pub fn read_keys(file: &Path) -> Result<Vec<Arc<Key>>, String> {
    let named = |error: &dyn std::fmt::Display| format!("{}: {error}", file.display());
    let bytes = std::fs::read(file).map_err(|error| named(&error))?;
    let raw = Key::of(&bytes).map_err(|error| named(&error))?;
    let decoded = utf16_text(&bytes).and_then(|text| Key::of(text.as_bytes()).ok());
    Ok(decoded.into_iter().chain([raw]).map(Arc::new).collect())
}

fn utf16_text(bytes: &[u8]) -> Option<String> {
    let ascii = |text: String| text.is_ascii().then_some(text);
    match bytes {
        [0xff, 0xfe, rest @ ..] => String::from_utf16le(rest).ok(),
        [0xfe, 0xff, rest @ ..] => String::from_utf16be(rest).ok(),
        // Without a byte-order mark, random bytes can pass for UTF-16, but not for ASCII in UTF-16.
        [1..=255, 0, ..] => ascii(String::from_utf16le(bytes).ok()?),
        [0, 1..=255, ..] => ascii(String::from_utf16be(bytes).ok()?),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_files_keep_the_text_of_release_0_6() {
        let cases: [(&[u8], Option<&str>); 15] = [
            (b"ab\n", None),
            (b"\xef\xbb\xbfab", None),
            (b"Z\xfcrich", None),
            (b"\xff\xfea\0\xfc\0\r\0\n\0", Some("aü\r\n")),
            (b"\xfe\xff\0a\xd8\x3d\xde\x42", Some("a🙂")),
            (b"\xff\xfe\xff\xfea\0", Some("\u{feff}a")),
            (b"a\0b\0", Some("ab")),
            (b"\0a\0b", Some("ab")),
            // Little-endian UTF-32 passes for UTF-16.
            (b"\xff\xfe\0\0a\0\0\0", Some("\0a\0")),
            (b"a\0\0\0", Some("a\0")),
            (b"\0\0\0a", None),
            (b"a\0\xfc\0", None),
            (b"a\0b", None),
            (b"\xff\xfea\0b", None),
            (b"\xff\xfe\0\xd8", None),
        ];
        for (bytes, text) in cases {
            assert_eq!(utf16_text(bytes).as_deref(), text, "{bytes:x?}");
        }
    }
}
