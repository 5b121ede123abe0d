//! Removes secrets from a configuration that is printed.

use caucus_process::secrets::{REDACTED, redact};

use super::Config;

impl Config {
    /// A copy for display, without the ZooKeeper super digest and without passwords in URLs.
    pub(crate) fn redacted(&self) -> Config {
        let mut config = self.clone();
        if let Some((user, _)) = self.zookeeper.super_digest.split_once(':') {
            config.zookeeper.super_digest = format!("{user}:{REDACTED}");
        }
        config.backup.to = redact(&self.backup.to);
        config.traces.endpoint = redact(&self.traces.endpoint);
        config
    }
}
