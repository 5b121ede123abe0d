//! `caucus init`, and the creation of a secret file.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use caucus_cli::clock::unix_ms;
use caucus_cli::endpoints::{secret_endpoints, tls_file, variable};
use caucus_cli::fatal::Fatal;
use caucus_cli::output::print_bytes;
use caucus_cli::{context, notice, times};
use caucus_tls::Secret;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::addresses::InitialAddresses;
use crate::credentials::quoted;
use crate::files::{StagedFile, file_error};

/// Options of `caucus init`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  caucus init 10.0.0.1 10.0.0.2 10.0.0.3
  caucus init db1.example.com:7500,db2.example.com:7500,db3.example.com:7500 --context prod

Every node needs a copy of the file, and no other setting. Its holder can administer the cluster and add nodes.")]
pub struct Args {
    /// The address of each initial node. The port for clients is 7400 by default, and peers use the next one. The first 1, 3
    /// or 5 nodes form the placement group.
    #[arg(required = true, value_delimiter = ',', value_name = "HOST[:PORT]")]
    nodes: Vec<String>,

    #[command(flatten)]
    destination: NewFile,

    /// The time within which the nodes may create the cluster. Later, empty data directories cannot replace it.
    #[arg(long, default_value = "24h", value_name = "DURATION", value_parser = times::positive)]
    create_within: Duration,

    /// Take the client CA from another cluster's secret file, so that its applications and its `root` can use this cluster
    /// too. A standby needs that.
    #[arg(long, value_name = "FILE", value_parser = tls_file())]
    client_ca_of: Option<PathBuf>,

    /// The name of the context to save and select. A number is appended if another cluster has that name.
    #[arg(long, default_value = "caucus", value_name = "NAME", value_parser = context::valid_name)]
    context: String,

    /// Save no context.
    #[arg(long, conflicts_with = "context")]
    no_context: bool,
}

/// The location of a new secret file.
#[derive(Debug, clap::Args)]
pub struct NewFile {
    /// The secret file to write. An existing file is never replaced.
    #[arg(
        long,
        alias = "secret",
        env = variable("CAUCUS_SECRET"),
        hide_env_values = true,
        default_value = "cluster.secret",
        value_name = "FILE",
        value_parser = tls_file()
    )]
    pub(crate) file: PathBuf,

    /// Succeed without any change if the secret file exists.
    #[arg(long)]
    keep_existing: bool,
}

impl NewFile {
    /// Writes the file, and returns whether it is new.
    pub(crate) fn write(&self, secret: &Secret) -> Result<bool, Fatal> {
        // An existing file may be in a read-only directory.
        let created = match self.file.symlink_metadata() {
            Ok(_) => Err(ErrorKind::AlreadyExists.into()),
            Err(_) => StagedFile::new(&self.file, &secret.to_text()).and_then(StagedFile::create),
        };
        match created {
            Ok(()) => Ok(true),
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                Err(file_error(&self.file, error))
            }
            Err(_) if self.keep_existing => self.keep(secret).map(|()| false),
            Err(_) => Err(file_error(
                &self.file,
                "the file exists, and a cluster may depend on it; choose another --file, or accept this one with --keep-existing",
            )),
        }
    }

    fn keep(&self, wanted: &Secret) -> Result<(), Fatal> {
        let file = self.file.display();
        if Secret::read(&self.file).map_err(Fatal::setup)?.nodes != wanted.nodes {
            notice!(
                "warning: {file} lists other initial nodes; `caucus join` adds a node to a cluster"
            );
        }
        print_bytes(format!("{file} exists, and is unchanged.\n").as_bytes())
    }
}

/// Runs `caucus init`.
pub fn run(args: &Args) -> Result<(), Fatal> {
    let addresses = InitialAddresses::parse(&args.nodes).map_err(Fatal::setup)?;
    let mut secret = Secret::generate().map_err(Fatal::failed)?;
    if let Some(other) = &args.client_ca_of {
        secret.share_client_ca(&Secret::read(other).map_err(Fatal::setup)?);
    }
    secret.nodes = addresses.nodes();
    secret.create_before = deadline(unix_ms(), args.create_within).map_err(Fatal::setup)?;
    if !args.destination.write(&secret)? {
        return Ok(());
    }
    let file = &args.destination.file;
    let context = (!args.no_context).then(|| save_context(&args.context, file, &secret));
    let steps = next_steps(
        file,
        &secret,
        addresses.share_a_machine(),
        context.flatten(),
    );
    print_bytes(steps.as_bytes())
}

fn deadline(now_ms: u64, within: Duration) -> Result<String, time::error::Format> {
    let since_epoch = Duration::from_millis(now_ms) + within;
    let seconds = since_epoch.as_secs() + u64::from(since_epoch.subsec_nanos() > 0);
    (OffsetDateTime::UNIX_EPOCH + Duration::from_secs(seconds)).format(&Rfc3339)
}

/// Returns the name of the saved context. A failure is only a warning, because the file exists and is sufficient.
fn save_context(name: &str, file: &Path, secret: &Secret) -> Option<String> {
    let saved = context::add_and_select(name, secret_endpoints(secret), file);
    saved
        .inspect_err(|fatal| notice!("warning: no context was saved: {}", fatal.message))
        .ok()
}

fn next_steps(
    file: &Path,
    secret: &Secret,
    share_a_machine: bool,
    context: Option<String>,
) -> String {
    let name = quoted(&file.file_name().unwrap_or_default().to_string_lossy());
    let file = quoted(&file.to_string_lossy());
    let (count, deadline) = (secret.nodes.len(), &secret.create_before);
    let start = if share_a_machine {
        format!(
            "Start each node N from 1 to {count} before {deadline}, with a copy of the file on its machine:\n  \
             caucus server --secret {name} --data-dir DIR --set node.id=N\n"
        )
    } else {
        format!(
            "Before {deadline}, copy it to /etc/caucus/cluster.secret on each node, and run there:\n  \
             systemctl enable --now --no-block caucus\n\
             or, without the package:\n  caucus server --secret {name} --data-dir DIR\n"
        )
    };
    let (intro, option) = match context {
        Some(name) => (
            format!("The context `{name}` is now the current one, and acts as root"),
            String::new(),
        ),
        None => (
            "With the file, commands act as root".to_owned(),
            format!(" --secret {file}"),
        ),
    };
    format!(
        "Wrote {file}. Keep it private, and keep a backup: its holder administers the cluster.\n\n{start}\n{intro}:\n  \
         caucus{option} cluster status\n  caucus{option} credentials app --readwrite /app/\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deadline_is_rounded_up_to_a_second() {
        let day = Duration::from_hours(24);
        assert_eq!(deadline(1_000, day).unwrap(), "1970-01-02T00:00:01Z");
        assert_eq!(deadline(1_001, day).unwrap(), "1970-01-02T00:00:02Z");
    }
}
