//! The state file of an import, from which another run can resume.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use caucus_cli::fatal::Fatal;
use serde::{Deserialize, Serialize};

/// The progress of an import.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct State {
    /// The ID of the source cluster.
    pub(super) cluster: u64,
    /// The prefix of the keys, in base64.
    pub(super) prefix: String,
    /// The source revision that is being copied.
    pub(super) revision: i64,
    /// The last copied key, in base64; `None` until the first page is complete.
    pub(super) after: Option<String>,
    /// The number of copied keys.
    pub(super) copied: u64,
    /// The number of keys that had a lease.
    pub(super) leased: u64,
    /// The ID of the target cluster; `None` in the file of an earlier release.
    pub(super) target: Option<u64>,
    /// The source's URLs. All etcd clusters with the default settings have the same ID.
    #[serde(default)]
    pub(super) from: Vec<String>,
    /// Whether keys with a lease were skipped.
    #[serde(default)]
    pub(super) skips_leased: bool,
}

impl State {
    /// Creates the state of an import that has not started.
    pub(super) fn new(cluster: u64, prefix: &[u8], revision: i64) -> State {
        State {
            cluster,
            prefix: STANDARD.encode(prefix),
            revision,
            after: None,
            copied: 0,
            leased: 0,
            target: None,
            from: Vec::new(),
            skips_leased: false,
        }
    }

    /// Returns the first key of the next page.
    pub(super) fn next_key(&self, prefix: &[u8]) -> Vec<u8> {
        let after = self
            .after
            .as_ref()
            .and_then(|key| STANDARD.decode(key).ok());
        match after {
            Some(mut key) => {
                key.push(0);
                key
            }
            // A range cannot start with an empty key.
            None if prefix.is_empty() => vec![0],
            None => prefix.to_vec(),
        }
    }

    /// Records a completed page.
    pub(super) fn advance(&mut self, last: &[u8], copied: u64, leased: u64) {
        self.after = Some(STANDARD.encode(last));
        self.copied += copied;
        self.leased += leased;
    }

    /// Loads the state file if it exists. The file must belong to the same source, prefix and target.
    pub(super) fn resume(path: &Path, new: State) -> Result<State, Fatal> {
        let name = path.display();
        let text = match std::fs::read(path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(new),
            Err(error) => return Err(Fatal::setup(format!("{name}: {error}"))),
        };
        let state: State = serde_json::from_slice(&text).map_err(|error| {
            Fatal::setup(format!("{name} is not an import state file: {error}"))
        })?;
        if (state.cluster, &state.prefix) != (new.cluster, &new.prefix) {
            return Err(Fatal::setup(format!(
                "{name} belongs to another source or another prefix; use a different file to start a new import"
            )));
        }
        if state.target.is_some() && state.target != new.target {
            return Err(Fatal::setup(format!(
                "{name} belongs to another target cluster; use a different file to start a new import"
            )));
        }
        Ok(state)
    }

    /// Writes the state file atomically.
    pub(super) fn save(&self, path: &Path) -> Result<(), Fatal> {
        replace_file(path, &serde_json::to_vec(self).map_err(Fatal::failed)?)
    }
}

/// Writes a private file atomically.
pub(super) fn replace_file(path: &Path, text: &[u8]) -> Result<(), Fatal> {
    let cannot = |error: std::io::Error| Fatal::failed(format!("{}: {error}", path.display()));
    let mut beside = path.as_os_str().to_owned();
    beside.push(".new");
    caucus_cli::private::write(Path::new(&beside), text).map_err(cannot)?;
    std::fs::rename(&beside, path).map_err(cannot)
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_state_file_is_private_despite_a_readable_leftover() {
        let dir = tempfile::tempdir().unwrap();
        let (path, leftover) = (dir.path().join("state"), dir.path().join("state.new"));
        std::fs::write(&leftover, "").unwrap();
        std::fs::set_permissions(&leftover, Permissions::from_mode(0o644)).unwrap();
        replace_file(&path, b"{}").unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn import_resumes_from_the_saved_state() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        let new = State::new(7, b"/a/", 40);
        assert_eq!(State::resume(&path, new.clone()).unwrap(), new);
        assert_eq!(new.next_key(b"/a/"), b"/a/");
        assert_eq!(new.next_key(b""), b"\0");
        let mut state = new.clone();
        state.advance(b"/a/\xff", 500, 3);
        state.save(&path).unwrap();
        let newer = State::new(7, b"/a/", 90);
        assert_eq!(State::resume(&path, newer).unwrap(), state);
        assert_eq!(state.next_key(b"/a/"), b"/a/\xff\0");
        assert!(State::resume(&path, State::new(8, b"/a/", 40)).is_err());
        assert!(State::resume(&path, State::new(7, b"/b/", 40)).is_err());
        std::fs::write(&path, b"{").unwrap();
        assert!(State::resume(&path, new).is_err());
    }
}
