//! The `caucus recover` command.

mod text;

use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use caucus_backup::{BackupOptions, Destination, Manifest};
use caucus_cli::backup::read_key;
use caucus_cli::clock::unix_ms;
use caucus_cli::fatal::Fatal;
use caucus_cli::notice;
use caucus_cli::output::{OutputFormat, print_bytes};
use caucus_cli::run::block_on_main_thread;
use caucus_cli::stderr;
use caucus_engine::Engine;
use caucus_engine::rocks::{Options, RocksEngine};
use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use serde::Serialize;

use crate::directory::StoppedNode;
use crate::plan::{OfflineRecovery, RecoveryOptions};
use crate::report::RecoveryReport;
use crate::scratch::ScratchDir;
use crate::source::RecoveredSource;

/// The number of seconds for which the claim of a crashed run on the destination is awaited. It expires after 60.
const CLAIM_WAIT_S: u32 = 70;

/// `caucus recover`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "The data directories are only read, and may be on a read-only mount. The command takes the most advanced \
 replica of each group,\nreports which writes may be missing, and asks for confirmation. `caucus restore` loads the \
 backup into a new cluster of any size.\n\nExamples:\n  caucus recover --data-dir /var/lib/caucus --to \
 /backups/recovered\n  caucus recover --data-dir /mnt/node1 --data-dir /mnt/node4 --to s3://backups/recovered \
 --key-file backup.key --yes"
)]
pub struct RecoverArgs {
    /// The data directory of a stopped node. Repeat the option for every surviving node.
    #[arg(long = "data-dir", value_name = "DIR", required = true)]
    data_dirs: Vec<PathBuf>,
    /// A folder or `s3://BUCKET/PREFIX` that has no backup of this cluster.
    #[arg(long, value_name = "DESTINATION", required_unless_present = "dry_run")]
    to: Option<String>,
    /// Write the backup without asking for confirmation.
    #[arg(short, long)]
    yes: bool,
    /// Print the report, and write no backup.
    #[arg(long)]
    dry_run: bool,
    /// A file with the encryption key, at least 32 characters. The backup cannot be read without it.
    #[arg(long, value_name = "FILE", env = "CAUCUS_BACKUP_KEY_FILE")]
    key_file: Option<PathBuf>,
    /// Write without a key, although the destination's backups are encrypted or it is a new S3 destination.
    #[arg(long, conflicts_with = "key_file")]
    unencrypted: bool,
    #[command(flatten)]
    options: RecoveryOptions,
    /// The directory for temporary files [default: $TMPDIR or /tmp].
    #[arg(long, value_name = "DIR")]
    scratch_dir: Option<PathBuf>,
    /// The output format.
    #[arg(short, long, value_enum, default_value = "table")]
    output: OutputFormat,
}

/// The machine-readable output.
#[derive(Serialize)]
struct RecoverOutput<'a> {
    /// The name of the backup; `None` in a dry run.
    backup: Option<&'a str>,
    cluster: &'a str,
    #[serde(flatten)]
    report: &'a RecoveryReport,
}

/// Runs `caucus recover`.
///
/// # Errors
///
/// Fails with exit code 2 if the recovery is refused, and with 1 if it is declined or a read or write fails.
pub fn run(args: RecoverArgs) -> Result<(), Fatal> {
    let nodes = StoppedNode::open_all(&args.data_dirs).map_err(Fatal::setup)?;
    let cluster = nodes[0].cluster.clone();
    let key = args.key_file.as_deref().map(read_key).transpose();
    let key = key.map_err(Fatal::setup)?;
    let temporary = args.scratch_dir.clone().unwrap_or_else(std::env::temp_dir);
    let to = args.to.as_deref().filter(|_| !args.dry_run);
    for node in &nodes {
        node.check_outside("--scratch-dir", &temporary)
            .map_err(Fatal::setup)?;
        if let Some(folder) = to.filter(|to| !to.starts_with("s3://")) {
            let folder = Path::new(folder.strip_prefix("file://").unwrap_or(folder));
            node.check_outside("--to", folder).map_err(Fatal::setup)?;
        }
    }
    if let Some(to) = to {
        let lacks_consent = key.is_none() && !args.unencrypted;
        block_on_main_thread(check_destination(to, &cluster, lacks_consent))?;
    }
    let scratch = ScratchDir::create(&temporary, unix_ms());
    let scratch = scratch.map_err(|error| {
        Fatal::setup(format!("--scratch-dir: {}: {error}", temporary.display()))
    })?;
    let recovery = Arc::new(plan(&args, &nodes, &scratch.path)?);
    let report = &recovery.report;
    let is_table = args.output == OutputFormat::Table;
    if is_table {
        print_bytes(text::describe(report, &cluster).as_bytes())?;
    }
    let mut backup = None;
    if let Some(to) = to {
        if !args.yes {
            if !is_table {
                stderr::write(&text::describe(report, &cluster));
            }
            confirm(to)?;
        }
        let source = RecoveredSource {
            recovery: recovery.clone(),
            cluster: cluster.clone(),
            bar: bar(
                report.keys,
                "writing {bar:30} {human_pos}/{human_len} keys, {eta} left",
            ),
        };
        let options = BackupOptions {
            full: true,
            key,
            unencrypted: args.unencrypted,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            now_ms: unix_ms,
        };
        let written = block_on_main_thread(write(to, &source, &options));
        source.bar.finish_and_clear();
        let name = written?.id;
        notice!("wrote the backup {name}; load it into a new cluster with `caucus restore {to}`");
        backup = Some(name);
    }
    match is_table {
        true => Ok(()),
        false => args.output.print(&RecoverOutput {
            backup: backup.as_deref(),
            cluster: &cluster,
            report,
        }),
    }
}

/// The backups of one cluster form chains by revision. A recovered backup lacks writes below its revision, so it must
/// not join such a chain. `lacks_consent` means that neither a key nor `--unencrypted` is given.
async fn check_destination(to: &str, cluster: &str, lacks_consent: bool) -> Result<(), Fatal> {
    if to == "-" {
        return Err(Fatal::setup("--to: give a folder or s3://BUCKET/PREFIX"));
    }
    let place = Destination::open(to)?;
    let inventory = place.list().await?;
    match inventory.of(cluster).last() {
        Some(existing) => Err(Fatal::setup(format!(
            "--to: the destination already contains the backup {} of this cluster; choose a new destination",
            existing.id
        ))),
        None if lacks_consent => Ok(caucus_backup::check_plaintext(&place, cluster).await?),
        None => Ok(()),
    }
}

fn plan(
    args: &RecoverArgs,
    nodes: &[StoppedNode],
    scratch: &Path,
) -> Result<OfflineRecovery, Fatal> {
    let engine_options = Options {
        block_cache_bytes: 16 << 20,
        write_buffer_bytes: 8 << 20,
        write_buffers_bytes: 24 << 20,
        open_files_max: (512 / (nodes.len() as i32 + 1)).max(32),
        reserve_bytes: 0,
        ..Options::default()
    };
    let (mut survivors, mut unusable) = (Vec::new(), Vec::new());
    for (number, node) in nodes.iter().enumerate() {
        match node.survivor(&scratch.join(format!("node-{number}")), &engine_options) {
            Ok(survivor) => survivors.push(survivor),
            Err(why) => unusable.push(why),
        }
    }
    let engine = RocksEngine::open(scratch.join("replay"), engine_options);
    let engine: Arc<dyn Engine> = Arc::new(engine.map_err(Fatal::failed)?);
    let bar = bar(1, "checking {bar:30} {pos}/{len} groups, {msg}");
    let planned = OfflineRecovery::plan(&survivors, &engine, args.options, &|progress| {
        if !bar.is_hidden() {
            bar.update(|state| {
                state.set_len(progress.groups as u64);
                state.set_pos(progress.done as u64);
            });
            bar.set_message(HumanBytes(progress.bytes).to_string());
        }
    });
    bar.finish_and_clear();
    let warn = |_: &_| unusable.iter().for_each(|why| notice!("warning: {why}"));
    let mut recovery = planned.inspect_err(warn)?;
    recovery.report.warnings.splice(..0, unusable);
    Ok(recovery)
}

/// Creates a progress bar, which is hidden unless standard error is a terminal.
fn bar(length: u64, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the template is valid");
    ProgressBar::new(length).with_style(style)
}

fn confirm(to: &str) -> Result<(), Fatal> {
    stderr::write_prompt(&format!("Write this state as a backup to {to}? [y/N] "))?;
    let mut response = String::new();
    let length = io::stdin()
        .read_line(&mut response)
        .map_err(Fatal::failed)?;
    if length == 0 || !io::stdin().is_terminal() {
        stderr::write("\n");
    }
    match response.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ if length == 0 => Err(Fatal::setup(
            "no backup was written, because standard input has no confirmation: add --yes",
        )),
        _ => Err(Fatal::failed("cancelled; no backup was written")),
    }
}

async fn write(
    to: &str,
    source: &RecoveredSource,
    options: &BackupOptions,
) -> Result<Manifest, Fatal> {
    let place = Destination::open(to)?;
    let mut waited_s = 0;
    let mut created = loop {
        match caucus_backup::create(&place, source, options).await {
            Err(caucus_backup::Error::InProgress { .. }) if waited_s < CLAIM_WAIT_S => {}
            created => break created?,
        }
        if waited_s == 0 {
            notice!(
                "waiting up to a minute for the claim of another or an interrupted run to expire"
            );
        }
        waited_s += 1;
        tokio::time::sleep(Duration::from_secs(1)).await;
    };
    for warning in &created.warnings {
        notice!("warning: {warning}");
    }
    let missing = || Fatal::failed("another process has written a backup to this destination");
    created.backups.pop().ok_or_else(missing)
}
