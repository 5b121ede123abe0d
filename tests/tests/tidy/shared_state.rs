//! Server code shares state only through `caucus-sync`, so that every access is a pause point.

use caucus_tests::sources::{self, SourceFile};

use crate::assert_none;

const SERVER: [&str; 5] = [
    "deploy/caucus/node/",
    "deploy/caucus/server/",
    "placement/",
    "router/",
    "shard/",
];
/// The SDK and its TLS crate are linked into client programs, and the ring has no dependency on a runtime.
const EXEMPT: [&str; 4] = [
    "router/sdk/",
    "shard/foundation/ring/",
    "shard/foundation/sync/",
    "shard/foundation/tls/",
];
/// Each module, with its items that `caucus-sync` replaces.
const ORIGINALS: [(&str, &[&str]); 3] = [
    ("std::sync::", &["Mutex", "RwLock", "atomic"]),
    ("tokio::sync::", &["watch"]),
    ("arc_swap::", &["ArcSwap", "ArcSwapAny", "ArcSwapOption"]),
];

pub(crate) fn is_server_code(source: &SourceFile) -> bool {
    let path = &source.path;
    let is_in = |folders: &[&str]| folders.iter().any(|folder| path.starts_with(folder));
    is_in(&SERVER) && !is_in(&EXEMPT) && !path.contains("/tests/") && !path.ends_with("tests.rs")
}

/// Returns the replaced items that a file names outside its unit tests.
fn originals(text: &str) -> Vec<String> {
    let code = text.split("#[cfg(test)]\nmod tests {").next();
    let mut found = Vec::new();
    for (module, items) in ORIGINALS {
        for rest in code.unwrap_or_default().split(module).skip(1) {
            let statement = rest.split(';').next().unwrap_or_default();
            let words = statement.split(|c: char| !c.is_alphanumeric());
            let named = words.take(if rest.starts_with('{') { usize::MAX } else { 1 });
            let replaced = named.filter(|name| items.contains(name));
            found.extend(replaced.map(|name| format!("{module}{name}")));
        }
    }
    found
}

#[test]
fn server_code_shares_state_through_caucus_sync() {
    let mut found = Vec::new();
    for source in sources::rust().into_iter().filter(is_server_code) {
        let items = originals(&source.text).into_iter();
        found.extend(items.map(|item| format!("{}: {item}", source.path)));
    }
    assert_none("use `caucus_sync` instead of", &found);
}

#[test]
fn originals_are_recognized() {
    assert_eq!(
        originals("use std::sync::{\n    Arc, Mutex, MutexGuard,\n};"),
        ["std::sync::Mutex"]
    );
    assert_eq!(
        originals("maps: tokio::sync::watch::Sender<()>,"),
        ["tokio::sync::watch"]
    );
    assert!(originals("state: std::sync::Arc<Mutex<u8>>,").is_empty());
}
