//! The znodes of a source, whether they come from an ensemble or from a data directory.

use std::sync::Arc;

use bytes::Bytes;
use caucus_zookeeper_wire::{Acl, Stat};

/// The znode that lists the servers of an ensemble.
pub(super) const CONFIG_PATH: &str = "/zookeeper/config";

/// A znode that is not ephemeral.
#[derive(Debug, Default)]
pub(super) struct SourceZnode {
    pub(super) path: String,
    pub(super) data: Option<Bytes>,
    /// The ACL, or `None` if the ensemble has masked its digests.
    pub(super) acl: Option<Arc<[Acl]>>,
    /// The stat, as a client of the source sees it.
    pub(super) stat: Stat,
    /// The number of children that were ever created, which is the next sequence number.
    pub(super) created: u32,
}

/// The result of one pass over a source.
#[derive(Debug, Default)]
pub(super) struct SourceTree {
    /// The znodes to copy. A parent precedes its children.
    pub(super) znodes: Vec<SourceZnode>,
    /// The number of ephemeral znodes, which are skipped.
    pub(super) ephemeral: usize,
    /// The latest zxid of the source.
    pub(super) zxid: i64,
}

/// Returns the parent of a path, or `None` for the root.
pub(super) fn parent(path: &str) -> Option<&str> {
    match path.rsplit_once('/')? {
        ("", "") => None,
        ("", _) => Some("/"),
        (parent, _) => Some(parent),
    }
}

/// Shortens a path or an ID for a message, and escapes its control characters.
pub(super) fn shown(text: &str) -> String {
    const CHARACTERS_MAX: usize = 200;
    let mut characters = text.chars();
    let mut shown = String::new();
    for character in characters.by_ref().take(CHARACTERS_MAX) {
        match character.is_control() {
            true => shown.extend(character.escape_default()),
            false => shown.push(character),
        }
    }
    if characters.next().is_some() {
        shown.push('…');
    }
    shown
}
