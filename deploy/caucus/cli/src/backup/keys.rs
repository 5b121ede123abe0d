//! The options that name key files.

use std::path::PathBuf;

use caucus_backup::Keyring;
use caucus_process::key_file::read_keys;

use crate::fatal::Fatal;

/// The keys for reading backups.
#[derive(Debug, clap::Args)]
pub struct KeyringArgs {
    /// The key file of encrypted backups. Repeat the option if the key has changed.
    #[arg(long, value_name = "FILE", env = "CAUCUS_BACKUP_KEY_FILE")]
    key_file: Vec<PathBuf>,
    /// Accept unencrypted backups although a key is given.
    #[arg(long)]
    allow_unencrypted: bool,
}

impl KeyringArgs {
    pub(super) fn read(&self) -> Result<Keyring, Fatal> {
        let mut keys = Vec::new();
        for file in &self.key_file {
            keys.extend(read_keys(file).map_err(Fatal::setup)?);
        }
        Ok(Keyring {
            keys,
            allow_unencrypted: self.allow_unencrypted,
        })
    }
}
