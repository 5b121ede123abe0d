//! `caucus import zookeeper`: copies the znodes of a running ensemble or of a data directory.
//!
//! ```text
//!   ensemble ── client protocol ────┐
//!                                   ├─▶ all znodes ── changes since the last pass ──▶ cluster
//!   data directory ── snapshot, logs┘                  ▲ │
//!                                                      ╰─┴── state file: paths and versions
//! ```
//!
//! Passes over an ensemble repeat until one finds no changes. An interrupted pass is restarted, and writes only the
//! znodes that the state file does not list as copied.

mod acl_warnings;
mod data_dir;
mod ensemble;
mod resume;
mod source;
mod target;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use caucus_api::znode;
use caucus_cli::backup::{RecordedRestore, RestoreProgress, RestoreSummary};
use caucus_cli::endpoints::Cluster;
use caucus_cli::fatal::Fatal;
use caucus_cli::notice;
use caucus_cli::output::OutputFormat;
use caucus_zookeeper_wire::client::Client;

use self::ensemble::EnsembleError;
use self::source::SourceTree;
use self::target::TargetTree;

/// The delay between passes over a source that is still changing, and between attempts to connect.
const PAUSE: Duration = Duration::from_secs(1);
/// The maximum number of passes over a source that keeps changing.
const PASSES_MAX: u32 = 20;

/// Options of `caucus import zookeeper`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Znodes keep their data, ACLs, versions, timestamps and zxids, and sequence numbers continue. \
 Ephemeral znodes are skipped.\nWith --from, the import repeats until a pass finds no changes. To migrate, stop the \
 programs that write to the source, let the\nimport finish, and restart the programs with the new \
 address.\n\nExamples:\n  caucus import zookeeper --from 10.0.0.1:2181 --resume copy.state\n  \
 caucus import zookeeper --data-dir /var/lib/zookeeper"
)]
pub struct Args {
    /// The servers of the source ensemble.
    #[arg(
        long,
        required_unless_present_any = ["data_dir", "data_log_dir"],
        value_delimiter = ',',
        value_name = "HOST:PORT"
    )]
    from: Vec<String>,

    /// Read the snapshot and the transaction logs in the `dataDir` of a stopped server instead.
    #[arg(long, conflicts_with = "from", value_name = "DIR")]
    data_dir: Option<PathBuf>,

    /// The server's `dataLogDir`, if the transaction logs have their own directory.
    #[arg(
        long,
        conflicts_with = "from",
        requires = "data_dir",
        value_name = "DIR"
    )]
    data_log_dir: Option<PathBuf>,

    /// The `addauth digest` credentials of a source user with permission to read all znodes and their ACLs.
    #[arg(
        long,
        value_name = "USER:PASSWORD",
        env = "CAUCUS_IMPORT_AUTH",
        hide_env_values = true
    )]
    auth: Option<String>,

    /// The target tree, as named by `zookeeper.tree`.
    #[arg(long, default_value = "main", value_name = "NAME")]
    into: String,

    /// A file that records the progress. Another run with the same file resumes the import.
    #[arg(long, value_name = "FILE")]
    resume: Option<PathBuf>,

    /// The time for which an unresponsive source is retried.
    #[arg(long, default_value = "1m", value_name = "DURATION", value_parser = caucus_cli::times::seconds)]
    patience: u64,

    /// Do not print progress to standard error.
    #[arg(short, long)]
    quiet: bool,

    #[command(flatten)]
    cluster: Cluster,

    /// The output format of the summary.
    #[arg(short, long, value_enum, default_value = "table")]
    output: OutputFormat,
}

impl Args {
    fn report_progress(&self, what: &str) {
        if !self.quiet {
            notice!("{what}");
        }
    }
}

/// The totals of a run.
#[derive(Default)]
struct PassTotals {
    passes: u32,
    copied: usize,
    /// Whether the cluster has all changes of the source.
    is_complete: bool,
}

/// Runs the import and prints its summary.
pub(super) async fn run(args: Args) -> Result<(), Fatal> {
    match &args.data_dir {
        Some(dir) => copy_data_dir(&args, dir).await,
        None => copy_ensemble(&args).await,
    }
}

/// Runs the part of the import that writes, while the cluster records the import as unfinished.
async fn recorded(
    args: &Args,
    write: impl AsyncFnOnce(&mut RestoreProgress) -> Result<(), Fatal>,
) -> Result<(), Fatal> {
    let root = znode::root(&args.into);
    let prefix = String::from_utf8_lossy(&root);
    let next_step = match args.resume {
        Some(_) => "run the command again with the same --resume file".to_owned(),
        None => format!(
            "unless other clients have written to the tree, delete the partial copy with `caucus kv del --prefix '{prefix}'`, and run the command again"
        ),
    };
    let recorded = RecordedRestore {
        cluster: &args.cluster,
        prefix: &prefix,
        replaces_history: true,
        next_step: &next_step,
    };
    recorded.run(write).await
}

/// Prints the summary, and fails if the import is incomplete.
fn report(args: &Args, tree: &SourceTree, totals: &PassTotals) -> Result<(), Fatal> {
    for warning in acl_warnings::summarize(&tree.znodes) {
        notice!("warning: {warning}");
    }
    let summary = RestoreSummary {
        nodes: Some(tree.znodes.len() as u64),
        copied: Some(totals.copied as u64),
        left_out: Some(tree.ephemeral as u64),
        passes: Some(totals.passes),
        complete: Some(totals.is_complete),
        ..RestoreSummary::default()
    };
    summary.print(args.output)?;
    match totals.is_complete {
        true => Ok(()),
        false => Err(Fatal::failed(
            "the source keeps changing: stop its writers, and run the import again with --resume",
        )),
    }
}

async fn copy_data_dir(args: &Args, dir: &Path) -> Result<(), Fatal> {
    let mut warn = |warning: String| notice!("warning: {warning}");
    let loaded = data_dir::load(dir, args.data_log_dir.as_deref(), &mut warn);
    let loaded = loaded.map_err(Fatal::setup)?;
    let tree = loaded.tree;
    args.report_progress(&format!(
        "{} and {} transactions: {} znodes at zxid {:#x}",
        loaded.snapshot.display(),
        loaded.transactions,
        tree.znodes.len(),
        tree.zxid
    ));
    let mut target = TargetTree::open(args).await?;
    // `begin` advances the cluster's revision, so a tree that cannot be imported must fail first.
    target.check_resumed(&tree)?;
    target.check_limits(&tree)?;
    target.begin(tree.zxid).await?;
    let copied = recorded(args, async |_| {
        let totals = PassTotals {
            passes: 1,
            copied: target.write(&tree).await?,
            is_complete: true,
        };
        target.check_child_counts().await?;
        report(args, &tree, &totals)
    });
    copied.await
}

async fn copy_ensemble(args: &Args) -> Result<(), Fatal> {
    let target = TargetTree::open(args).await?;
    let mut source = ensemble::connect(args).await?;
    // A refused state file must leave no record of an unfinished import.
    let mut first = None;
    if !target.is_new() {
        let tree = read_source(args, &mut source).await?;
        target.check_resumed(&tree)?;
        first = Some(tree);
    }
    let zxid = ensemble::latest_zxid(&mut source).await;
    target.begin(zxid.map_err(Fatal::failed)?).await?;
    recorded(args, async |progress| {
        run_passes(args, source, first, target, progress).await
    })
    .await
}

async fn read_source(args: &Args, source: &mut Client) -> Result<SourceTree, Fatal> {
    // A pass over a large tree can take longer than the retry period.
    let mut first_failure = None::<Instant>;
    loop {
        match ensemble::read_tree(source).await {
            Ok(tree) => return Ok(tree),
            Err(EnsembleError::Retryable(error)) => {
                let since = first_failure.get_or_insert_with(Instant::now);
                if since.elapsed().as_secs() >= args.patience {
                    return Err(Fatal::failed(error));
                }
                args.report_progress(&format!("{error}; trying another server"));
                *source = ensemble::connect(args).await?;
            }
            Err(EnsembleError::Permanent(error)) => return Err(Fatal::failed(error)),
        }
    }
}

/// Runs passes until one finds no changes. `first` is a tree that has already been read.
async fn run_passes(
    args: &Args,
    mut source: Client,
    mut first: Option<SourceTree>,
    mut target: TargetTree,
    progress: &mut RestoreProgress,
) -> Result<(), Fatal> {
    progress.is_clean = target.is_new();
    let mut totals = PassTotals::default();
    loop {
        let tree = match first.take() {
            Some(tree) => tree,
            None => read_source(args, &mut source).await?,
        };
        target.check_limits(&tree)?;
        progress.is_clean = false;
        let changed = target.write(&tree).await?;
        totals.passes += 1;
        totals.copied += changed;
        totals.is_complete = changed == 0;
        let znodes = tree.znodes.len();
        args.report_progress(&format!(
            "{znodes} znodes, {changed} of them new or changed"
        ));
        if totals.is_complete || totals.passes >= PASSES_MAX {
            target.check_child_counts().await?;
            return report(args, &tree, &totals);
        }
        tokio::time::sleep(PAUSE).await;
    }
}
