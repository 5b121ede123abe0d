//! `caucus backup` and `caucus restore`.

mod child_counts;
mod existing;
mod keys;
mod metadata;
mod metered;
mod record;
mod remote;
mod restoration;
mod restore;
mod summary;
mod written;

use std::path::PathBuf;

use caucus_backup::listing::shown;
use caucus_backup::{BackupOptions, Destination, Error, Manifest};
use clap::Subcommand;

use self::existing::{open_existing, warn_of_unreadable};
use self::keys::KeyringArgs;
pub use self::metadata::MetadataRestore;
pub use self::record::{RecordedRestore, RestoreProgress};
pub use self::remote::Remote;
pub use self::restoration::{Restoration, begin};
pub use self::restore::RestoreArgs;
pub(crate) use self::restore::restore;
pub use self::summary::RestoreSummary;
use crate::client_args::ClientArgs;
use crate::clock::unix_ms;
use crate::fatal::Fatal;
use crate::notice;
use crate::output::{OutputFormat, print_bytes};
use crate::terminal::{self, progress, units};
pub use caucus_process::key_file::read_key;

/// `caucus backup`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create an incremental backup, or a full one if no earlier backup can serve as its base.
    #[command(
        after_help = "All groups are backed up at one revision while the cluster keeps serving. An interrupted backup is \
     resumed.\n\nExamples:\n  caucus backup create /backups/caucus\n  caucus backup create \
     s3://backups/caucus --full --key-file backup.key    with AWS_ACCESS_KEY_ID, AWS_ENDPOINT, ...\n  \
     caucus backup create - > caucus.tar                                      a full backup; unpack it \
     to restore it"
    )]
    Create(CreateArgs),
    /// List the backups in a destination, by cluster and then by revision.
    List {
        /// The folder or address that contains the backups.
        #[arg(value_name = "DESTINATION")]
        place: String,
        /// The output format.
        #[arg(short, long, value_enum, default_value = "table")]
        output: OutputFormat,
    },
    /// Verify backups by reading them in full, and report the first corrupt one.
    Verify {
        /// The folder or address that contains the backups.
        #[arg(value_name = "DESTINATION")]
        place: String,
        /// The names of the backups, as `list` shows them [default: all].
        backups: Vec<String>,
        /// The encryption keys.
        #[command(flatten)]
        keys: KeyringArgs,
    },
    /// Delete backups.
    Delete(DeleteArgs),
}

/// `caucus backup create`.
#[derive(Debug, clap::Args)]
pub struct CreateArgs {
    /// A folder, `s3://BUCKET/PREFIX`, or `-` for a `tar` archive on standard output.
    #[arg(value_name = "DESTINATION")]
    place: String,
    /// Create a full backup, so that earlier ones can be deleted.
    #[arg(long)]
    full: bool,
    /// A file with the encryption key, at least 32 characters. The backup cannot be read without it.
    #[arg(long, value_name = "FILE", env = "CAUCUS_BACKUP_KEY_FILE")]
    key_file: Option<PathBuf>,
    /// Write without a key, although the destination's backups are encrypted or it is a new S3 destination.
    #[arg(long, conflicts_with = "key_file")]
    unencrypted: bool,
    #[command(flatten)]
    target: ClientArgs,
}

/// `caucus backup delete`.
#[derive(Debug, clap::Args)]
pub struct DeleteArgs {
    /// The folder or address that contains the backups.
    #[arg(value_name = "DESTINATION")]
    place: String,
    /// The names of the backups, as `list` shows them. Incremental backups that build on them can no longer be restored.
    #[arg(required_unless_present_any = ["older_than", "all"])]
    backups: Vec<String>,
    /// Delete the backups that no restore within this duration needs; a plain number counts days. Each cluster keeps its
    /// newest full backup.
    #[arg(long, value_name = "DURATION", conflicts_with = "backups", value_parser = crate::times::age_or_days)]
    older_than: Option<u64>,
    /// Delete all backups of --cluster.
    #[arg(long, requires = "cluster", conflicts_with_all = ["backups", "older_than"])]
    all: bool,
    /// The ID, or an ID prefix, of the only cluster whose backups to delete.
    #[arg(long, value_name = "ID", conflicts_with = "backups", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    cluster: Option<String>,
}

pub(crate) async fn run(command: Command) -> Result<(), Fatal> {
    match command {
        Command::Create(args) => create(args).await,
        Command::List { place, output } => {
            let (place, backup) = open_existing(&place)?;
            let inventory = place.list().await?;
            warn_of_unreadable(&inventory);
            match backup {
                Some(name) => print(output, std::slice::from_ref(inventory.named(&name)?)),
                None => print(output, inventory.backups()),
            }
        }
        Command::Verify {
            place,
            backups,
            keys,
        } => verify(&place, backups, &keys).await,
        Command::Delete(args) => delete(args).await,
    }
}

async fn create(args: CreateArgs) -> Result<(), Fatal> {
    let key = args.key_file.as_deref().map(read_key).transpose();
    let backup_options = BackupOptions {
        full: args.full,
        key: key.map_err(Fatal::setup)?,
        unencrypted: args.unencrypted,
        release: env!("CARGO_PKG_VERSION").to_owned(),
        now_ms: unix_ms,
    };
    if args.place == "-" && terminal::is_active() {
        return Err(Fatal::setup(
            "a terminal cannot display an archive: redirect standard output to a file or a pipe",
        ));
    }
    let bar = progress::transfer("backing up", None);
    let mut source = Remote::new(args.target.cluster.connect()?);
    source.bar = bar.clone();
    if args.place == "-" {
        let out = crate::stdout::archive_writer();
        let made = caucus_backup::write_tar(out, &source, &backup_options).await?;
        bar.finish_and_clear();
        notice!(
            "saved {} entries at revision {}",
            made.entries,
            made.revision
        );
        warn_of_omissions(&made);
        return Ok(());
    }
    let made =
        caucus_backup::create(&Destination::open(&args.place)?, &source, &backup_options).await?;
    bar.finish_and_clear();
    for warning in &made.warnings {
        notice!("warning: {warning}");
    }
    match made.backups.last() {
        Some(last) => warn_of_omissions(last),
        None => notice!("nothing has changed since the last backup"),
    }
    print(args.target.output, &made.backups)
}

/// Warns if a backup lacks users and roles.
fn warn_of_omissions(backup: &Manifest) {
    if backup.metadata.is_some_and(|saved| saved.users_omitted) {
        notice!(
            "warning: the backup {} contains no users or roles: saving them requires the `admin` privilege",
            backup.id
        );
    }
}

async fn verify(place: &str, mut names: Vec<String>, keys: &KeyringArgs) -> Result<(), Fatal> {
    let (place, backup) = open_existing(place)?;
    let inventory = place.list().await?;
    names.extend(backup);
    if names.is_empty() {
        names.extend(inventory.backups().iter().map(|one| one.id.clone()));
        names.extend(inventory.unreadable().iter().map(|one| one.name.clone()));
    }
    if names.is_empty() {
        return Err(Error::NoBackup("there".to_owned()).into());
    }
    let backups = names.iter().map(|name| inventory.named(name).cloned());
    let backups: Vec<Manifest> = backups.collect::<Result<_, _>>()?;
    let keys = keys.read()?;
    progress::during("verifying", caucus_backup::verify(&place, &backups, &keys)).await?;
    for newest in inventory.clusters().filter_map(<[Manifest]>::last) {
        if names.contains(&newest.id) && inventory.chain_to(&newest.id).is_err() {
            return Err(Fatal::failed(format!(
                "the newest backup {} cannot be restored: a backup that it builds on is missing; run `caucus backup create`",
                newest.id
            )));
        }
    }
    let is_orphan = |name: &&String| inventory.chain_to(name).is_err();
    if let Some(name) = names.iter().rfind(is_orphan) {
        notice!("warning: {name} cannot be restored: a backup that it builds on is missing");
    }
    if terminal::is_active() {
        let count = units::counted(backups.len() as u64, "backup");
        return terminal::say(&format!("The check found no corruption in {count}."));
    }
    notice!("{} backups are intact", backups.len());
    Ok(())
}

async fn delete(args: DeleteArgs) -> Result<(), Fatal> {
    let (place, backup) = open_existing(&args.place)?;
    if let Some(backup) = backup {
        return Err(Fatal::setup(format!(
            "{}: this is the backup {backup}; specify the destination that contains it",
            args.place
        )));
    }
    if !args.backups.is_empty() {
        for name in &args.backups {
            place.remove(name).await?;
            report_deletion(name)?;
        }
        return Ok(());
    }
    let inventory = place.list().await?;
    warn_of_unreadable(&inventory);
    let backups = match &args.cluster {
        Some(prefix) => inventory.matching(prefix)?,
        None => inventory.backups(),
    };
    let selected = match args.older_than {
        Some(seconds) => {
            let (keep_ms, now_ms) = (seconds.saturating_mul(1000), unix_ms());
            let mut confirmed = caucus_backup::expired_by_age(backups, keep_ms, now_ms);
            let by_clock = caucus_backup::expired(backups, now_ms.saturating_sub(keep_ms));
            if confirmed.len() < by_clock.len() {
                notice!(
                    "warning: some older backups are kept because a long gap after them may be a clock jump; if the clock is correct, delete them by name or with a shorter duration"
                );
            }
            confirmed.retain(|old| !inventory.is_base_of_unreadable(old));
            confirmed
        }
        None => backups.iter().rev().collect(),
    };
    if selected.is_empty() {
        return terminal::say("No backups match, so nothing was deleted.");
    }
    for backup in selected {
        place.prune(&inventory, backup).await?;
        report_deletion(&backup.id)?;
    }
    Ok(())
}

fn report_deletion(name: &str) -> Result<(), Fatal> {
    match terminal::is_active() {
        true => terminal::say(&format!("Backup {name} was deleted."))?,
        false => notice!("deleted {name}"),
    }
    Ok(())
}

/// Prints backups. A piped table sorts its columns by name, but `cluster` comes last: scripts rely on the positions of the others.
fn print(form: OutputFormat, backups: &[Manifest]) -> Result<(), Fatal> {
    let mut rows = Vec::from_iter(backups.iter().map(shown));
    if form != OutputFormat::Table || form.is_terminal_view() {
        return form.print(&rows);
    }
    for row in &mut rows {
        (row.cluster, row.has_users) = (None, None);
    }
    let table = form.text(&serde_json::value::to_raw_value(&rows).map_err(Fatal::failed)?);
    let width = table.lines().map(str::len).max().unwrap_or(0);
    let clusters = backups.iter().map(|backup| backup.cluster.as_str());
    let lines = table.lines().zip(["cluster"].into_iter().chain(clusters));
    let lines = lines.map(|(line, cluster)| format!("{line:width$}  {}\n", cluster.escape_debug()));
    print_bytes(lines.collect::<String>().as_bytes())
}
