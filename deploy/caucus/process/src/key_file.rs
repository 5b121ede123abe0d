//! The key files of encrypted backups.

use std::path::Path;
use std::sync::Arc;

use caucus_backup::Key;

/// Returns the key that encrypts new backups.
pub fn read_key(file: &Path) -> Result<Arc<Key>, String> {
    Ok(read_keys(file)?.swap_remove(0))
}

/// Returns the key of the file's text and, for UTF-16, the key of its raw bytes too: earlier releases encrypted with that one.
pub fn read_keys(file: &Path) -> Result<Vec<Arc<Key>>, String> {
    let named = |error: &dyn std::fmt::Display| format!("{}: {error}", file.display());
    let bytes = std::fs::read(file).map_err(|error| named(&error))?;
    let raw = Key::of(&bytes).map_err(|error| named(&error))?;
    // Without a byte-order mark, random bytes can pass for UTF-16, but not for ASCII in UTF-16.
    let has_mark = matches!(bytes[..], [0xff, 0xfe, ..] | [0xfe, 0xff, ..]);
    let text = crate::text::decode(&bytes).ok();
    let text = text.filter(|text| has_mark || text.is_ascii());
    let decoded = text.and_then(|text| Key::of(text.as_bytes()).ok());
    Ok(decoded.into_iter().chain([raw]).map(Arc::new).collect())
}
