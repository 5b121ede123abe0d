//! `caucus secret`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use caucus_cli::endpoints::tls_file;
use caucus_cli::fatal::Fatal;
use caucus_cli::notice;
use caucus_cli::output::{OutputFormat, print_bytes};
use caucus_cli::run::block_on_main_thread;
use caucus_tls::Secret;

use crate::connection::{RootConnection, SecretSource, SecuredCluster, read};
use crate::files::{StagedFile, file_error, lock, parent};
use crate::init::NewFile;
use crate::status::{SecretStatus, nodes};

/// The permissions that a secret file can keep. Its group may be that of the service.
const SECRET_MODE_MAX: u32 = 0o640;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The subcommands of `caucus secret`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Write a secret file for a running cluster that has none. `caucus init` writes that of a new cluster.
    Create(NewFile),
    /// Print the CA certificate that verifies the nodes' client ports.
    Ca(SecretSource),
    /// Add new CAs to the secret file. Old credentials stay valid until `caucus secret finish`.
    #[command(after_help = "\
A rotation needs no restart:
  caucus secret rotate          then copy the file to every node
  caucus secret status --wait
  caucus credentials NAME       for each application
  caucus secret finish          then copy the file to every node again
  caucus secret status --wait")]
    Rotate {
        /// Take the new client CA from the rotating secret file of a cluster that shares the current one.
        #[arg(long, value_name = "FILE", value_parser = tls_file())]
        client_ca_of: Option<PathBuf>,
        /// The secret file.
        #[command(flatten)]
        source: SecretSource,
    },
    /// Remove the previous CAs from the secret file, once every node has the new ones.
    Finish {
        /// Skip the check of the nodes. A node without the new CAs loses its cluster until it receives the file.
        #[arg(long)]
        force: bool,
        /// The cluster.
        #[command(flatten)]
        connection: RootConnection,
    },
    /// Show which nodes have loaded the secret file; exit with 1 unless all have.
    Status {
        /// Wait until all nodes have loaded the file.
        #[arg(long)]
        wait: bool,
        /// The output format.
        #[arg(short, long, value_enum, default_value = "table")]
        output: OutputFormat,
        /// The cluster.
        #[command(flatten)]
        connection: RootConnection,
    },
}

/// Runs `caucus secret`.
pub fn run(command: Command) -> Result<(), Fatal> {
    match command {
        Command::Create(destination) => create(&destination),
        Command::Ca(source) => print_bytes(read(&source.file()?)?.client_ca().as_bytes()),
        Command::Rotate {
            client_ca_of,
            source,
        } => rotate(&source.file()?, client_ca_of.as_deref()),
        Command::Finish { force, connection } => {
            block_on_main_thread(finish(connection.resolve()?, force))
        }
        Command::Status {
            wait,
            output,
            connection,
        } => block_on_main_thread(status(connection.resolve()?, wait, output)),
    }
}

fn create(destination: &NewFile) -> Result<(), Fatal> {
    if !destination.write(&Secret::generate().map_err(Fatal::failed)?)? {
        return Ok(());
    }
    let text = format!(
        "Wrote {}. Keep it private, and keep a backup: its holder administers the cluster.\n\
         Copy it beside each node's configuration file, as cluster.secret, and restart one node at a time.\n",
        destination.file.display()
    );
    print_bytes(text.as_bytes())
}

/// Changes the file atomically. A lock on its directory serializes concurrent commands.
fn update(file: &Path, change: impl FnOnce(&mut Secret) -> Result<(), Fatal>) -> Result<(), Fatal> {
    let target = file
        .canonicalize()
        .map_err(|error| file_error(file, error))?;
    let _lock = lock(parent(&target))?;
    let mut secret = read(file)?;
    change(&mut secret)?;
    let staged = StagedFile::replacing(&target, &secret.to_text(), SECRET_MODE_MAX);
    StagedFile::replace_all([staged.map_err(|error| file_error(file, error))?])
}

fn rotate(file: &Path, client_ca_of: Option<&Path>) -> Result<(), Fatal> {
    update(file, |secret| {
        if secret.is_rotating() {
            return Err(file_error(
                file,
                "a rotation is in progress; `caucus secret status` shows it, and `caucus secret finish` ends it",
            ));
        }
        let other = client_ca_of.map(read).transpose()?;
        if other.as_ref().is_some_and(|other| !other.succeeds(secret)) {
            return Err(Fatal::setup(
                "--client-ca-of: that file is not in a rotation from this file's client CA; run `caucus secret rotate` on it first",
            ));
        }
        secret.start_rotation().map_err(Fatal::failed)?;
        if let Some(other) = &other {
            secret.share_client_ca(other);
        }
        Ok(())
    })?;
    let text = format!(
        "{} now has new CAs. Old credentials are still valid. Next:\n  \
         1. Copy the file to every node, and run `caucus secret status --wait`.\n  \
         2. Run `caucus credentials NAME` again for each application, and deliver its files.\n  \
         3. Run `caucus secret finish`.\n",
        file.display()
    );
    print_bytes(text.as_bytes())
}

async fn finish(target: SecuredCluster, force: bool) -> Result<(), Fatal> {
    let file = target.file.display();
    if !target.secret.is_rotating() {
        return print_bytes(format!("{file} has no previous CAs, and is unchanged.\n").as_bytes());
    }
    if !force {
        let nodes = nodes(&target.cluster.connect()?).await?;
        if let Some(lacking) = SecretStatus::of(&target, &nodes).await?.lacking_cas() {
            return Err(Fatal::failed(format!(
                "finishing now would disconnect nodes: {lacking}; copy {file} to them, or skip this check with --force"
            )));
        }
    }
    update(&target.file, |secret| {
        if secret.client_ca() != target.secret.client_ca() {
            return Err(file_error(
                &target.file,
                "the file changed during the check; try again",
            ));
        }
        secret.finish_rotation();
        Ok(())
    })?;
    let text = format!(
        "{file} now has only the new CAs. A node accepts old credentials until it has this file:\n  \
         copy it to every node, and run `caucus secret status --wait`.\n"
    );
    print_bytes(text.as_bytes())
}

async fn status(target: SecuredCluster, wait: bool, output: OutputFormat) -> Result<(), Fatal> {
    let endpoints = target.cluster.connect()?;
    let mut reported = None;
    loop {
        let obstacle = match nodes(&endpoints).await {
            Ok(nodes) => {
                let status = SecretStatus::of(&target, &nodes).await?;
                if status.is_current() || !wait {
                    output.print(&status)?;
                    return status.is_current().then_some(()).ok_or(Fatal::silent(1));
                }
                let lacking = status.lacking_cas();
                lacking.unwrap_or_else(|| {
                    "a node has the new CAs in another version of the file".to_owned()
                })
            }
            Err(error) if wait && error.is_retryable() => error.to_string(),
            Err(error) => return Err(error.into()),
        };
        if reported.as_ref() != Some(&obstacle) {
            notice!("waiting: {obstacle}");
            reported = Some(obstacle);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
