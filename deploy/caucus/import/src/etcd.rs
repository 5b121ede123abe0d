//! `caucus import etcd`: reads the source page by page at one revision, and writes through the cluster's etcd API, so
//! that keys and values are preserved byte for byte.
//!
//! ```text
//!   source ── Range at R, from the saved position ──▶ page ── Puts, N at a time ──▶ cluster
//!                              ▲                                  │ page complete
//!                              └───────── state file ◀────────────┘
//! ```
//!
//! A repeated put sets the same value, so an interrupted import resumes at the unfinished page.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use caucus_api::range::successor;
use caucus_backup::{Error, exceeded_limit};
use caucus_cli::backup::{MetadataRestore, RecordedRestore, RestoreSummary};
use caucus_cli::endpoints::{Cluster, SourceTlsArgs};
use caucus_cli::fatal::Fatal;
use caucus_cli::notice;
use caucus_cli::output::OutputFormat;
use caucus_etcd_wire::check::MAX_REQUEST_BYTES;
use caucus_etcd_wire::etcdserverpb::{RangeRequest, RangeResponse};
use caucus_etcd_wire::mvccpb::KeyValue;
use futures::StreamExt as _;
use indicatif::{ProgressBar, ProgressStyle};
use prost::Message as _;
use tonic::{Code, Status};

use super::state::State;
use super::store::{EtcdStore, is_retryable, put_request};
use super::{accounts, snapshot};

/// The number of keys per page. Larger pages are not faster to read, and increase the work that is repeated after an
/// interruption.
const PAGE_KEYS: i64 = 500;
/// The interval between progress lines when standard error is not a terminal.
const LINE_EVERY: Duration = Duration::from_secs(5);
/// An import deletes nothing, so a second copy would keep the keys that the source has deleted since the first.
const START_AGAIN: &str = "delete the copied keys and any --resume file, and restart the import";

/// Options of `caucus import etcd`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "With --from, leased keys are copied without their lease and counted, or skipped with \
 --skip-leased.\n\nExample:\n  caucus import etcd --from http://10.0.0.1:2379 --prefix /registry/ \
 --resume copy.state\n  caucus import etcd --snapshot backup.db"
)]
pub struct Args {
    /// The URLs of the source's etcd members.
    #[arg(
        long,
        required_unless_present = "snapshot",
        value_delimiter = ',',
        value_name = "URL"
    )]
    from: Vec<String>,

    /// A file to import instead of a running etcd: the output of `etcdctl snapshot save`, or the `db` of a stopped
    /// member. Leases are included. Revisions continue above those of the file, so the cluster must be empty, or have
    /// no keys with --prefix.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["from", "resume", "skip_leased", "follow_compaction"])]
    snapshot: Option<PathBuf>,

    #[command(flatten)]
    from_tls: SourceTlsArgs,

    /// The credentials for --from. Importing users and roles requires etcd's root role.
    #[arg(
        long,
        value_name = "USER:PASSWORD",
        env = "CAUCUS_FROM_USER",
        hide_env_values = true
    )]
    from_user: Option<String>,

    /// Do not import users, roles and the authentication setting. An import with --prefix never imports them.
    #[arg(long)]
    pub(super) skip_users: bool,

    /// The prefix of the keys to copy.
    #[arg(long, default_value = "")]
    pub(super) prefix: String,

    /// A file that records the progress. Another run with the same file resumes the import.
    #[arg(long, value_name = "FILE")]
    resume: Option<PathBuf>,

    /// With --from: the maximum number of concurrent puts.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=1024))]
    parallel: u16,

    /// With --from: the time for which the write of a key is retried.
    #[arg(long, default_value = "1m", value_name = "DURATION", value_parser = caucus_cli::times::seconds)]
    patience: u64,

    /// Skip keys that have a lease.
    #[arg(long)]
    skip_leased: bool,

    /// Continue at a newer revision if the source compacts the revision being copied. The copy is then not a consistent
    /// snapshot.
    #[arg(long)]
    follow_compaction: bool,

    /// Check the keys and the target, and count the keys, without writing.
    #[arg(long)]
    pub(super) dry_run: bool,

    /// Do not print progress to standard error.
    #[arg(short, long)]
    quiet: bool,

    #[command(flatten)]
    pub(super) cluster: Cluster,

    /// The output format of the summary.
    #[arg(short, long, value_enum, default_value = "table")]
    pub(super) output: OutputFormat,
}

/// Runs the import. Fails if any key could not be copied.
pub(super) async fn run(args: Args) -> Result<(), Fatal> {
    if let Some(file) = &args.snapshot {
        return snapshot::run(file, &args).await;
    }
    let mut source = EtcdStore::new(&args.from, args.from_tls.files())?;
    sign_in(&args, &mut source).await?;
    let first = count(&source, &args.prefix, 0).await?;
    let header = first.header.ok_or_else(no_header)?;
    let new = State::new(header.cluster_id, args.prefix.as_bytes(), header.revision);
    let target = EtcdStore::target(&args.cluster)?;
    let state = match &args.resume {
        Some(path) => resume(&args, path, new, (&source, &target)).await?,
        None => new,
    };
    if first.count == 0 && !args.prefix.is_empty() {
        let prefix = &args.prefix;
        notice!("warning: the source has no keys with the prefix `{prefix}`");
    }
    warn_if_outdated(&state, header.revision);
    if args.dry_run {
        import_accounts(&args, &source, &target).await?;
        count(&target, &args.prefix, 0).await?;
        let keys = rehearse(&args, &source, state.clone()).await?;
        let summary = RestoreSummary {
            keys: Some(keys),
            revision: state.revision.try_into().ok(),
            ..RestoreSummary::default()
        };
        return summary.print(args.output);
    }
    let total = match state.after {
        None => first.count,
        // Use the count at the import's original revision, if that revision is still readable.
        Some(_) => {
            let counted = count(&source, &args.prefix, state.revision).await;
            counted.map_or(first.count, |counted| counted.count)
        }
    };
    let recorded = RecordedRestore {
        cluster: &args.cluster,
        prefix: &args.prefix,
        replaces_history: args.prefix.is_empty(),
        next_step: "run the command again; with the same --resume file, it continues the copy",
    };
    let copied = recorded.run(async |restore| {
        restore.token = import_accounts(&args, &source, &target).await?;
        if let Some(token) = &restore.token {
            target.set_token(token)?;
        }
        let mut copy = EtcdImport {
            progress: ImportProgress::new(u64::try_from(total).unwrap_or(0), args.quiet),
            args: &args,
            source,
            target,
            state,
            failed: 0,
        };
        copy.progress.set(copy.state.copied);
        copy.all().await?;
        copy.end().await
    });
    copied.await
}

/// A state file fixes the revision of the copy, even after its import has finished.
fn warn_if_outdated(state: &State, current: i64) {
    let saved = state.revision;
    if saved < current {
        notice!(
            "warning: --resume continues the copy of revision {saved}, but the source is at revision {current}; to include the later changes, {START_AGAIN}"
        );
    }
}

/// Loads the state file. Unless it describes exactly this import, its keys are compared with the target.
async fn resume(
    args: &Args,
    path: &Path,
    mut new: State,
    (source, target): (&EtcdStore, &EtcdStore),
) -> Result<State, Fatal> {
    let there = count(target, &args.prefix, 0).await?;
    new.target = Some(there.header.ok_or_else(no_header)?.cluster_id);
    (new.from, new.skips_leased) = (args.from.clone(), args.skip_leased);
    let saved = State::resume(path, new.clone())?;
    let state = State {
        target: new.target,
        from: new.from.clone(),
        skips_leased: new.skips_leased,
        ..saved.clone()
    };
    if state == saved && u64::try_from(there.count).unwrap_or(0) >= state.copied {
        return Ok(state);
    }
    match first_difference(args, &state, (source, target)).await? {
        None => Ok(state),
        // Such a copy mixes revisions, so a difference proves nothing, and the copy starts again.
        Some(_) if args.follow_compaction => Ok(new),
        Some(pair) => Err(Fatal::setup(format!(
            "{} lists `{}` as copied, but the target lacks that value; use a different file to start a new import",
            path.display(),
            pair.key.escape_ascii()
        ))),
    }
}

/// Returns the first key that counts as copied, but is missing or different in the target.
async fn first_difference(
    args: &Args,
    state: &State,
    (source, target): (&EtcdStore, &EtcdStore),
) -> Result<Option<KeyValue>, Fatal> {
    let mut request = RangeRequest {
        limit: PAGE_KEYS,
        revision: state.revision,
        range_end: state.next_key(args.prefix.as_bytes()).into(),
        ..range(&args.prefix, args.prefix.as_bytes().to_vec())
    };
    while request.key < request.range_end {
        let page = match source.range(&request).await {
            Err(status) if status.code() == Code::OutOfRange && request.revision > 0 => {
                request.revision = 0;
                continue;
            }
            page => page.map_err(|status| source.failure(&status))?,
        };
        let Some(last) = page.kvs.last() else { break };
        request.key = successor(&last.key);
        let copied = page.kvs.into_iter().filter(|pair| {
            pair.mod_revision <= state.revision && (!args.skip_leased || pair.lease == 0)
        });
        let reads = futures::stream::iter(copied).map(|pair| async move {
            let get = RangeRequest {
                key: pair.key.clone(),
                ..RangeRequest::default()
            };
            let found = target.range(&get).await;
            (pair, found)
        });
        let reads: Vec<_> = reads.buffered(usize::from(args.parallel)).collect().await;
        for (pair, found) in reads {
            let found = found.map_err(|status| target.failure(&status))?;
            if found.kvs.first().is_none_or(|it| it.value != pair.value) {
                return Ok(Some(pair));
            }
        }
    }
    Ok(None)
}

async fn sign_in(args: &Args, source: &mut EtcdStore) -> Result<(), Fatal> {
    let Some(credentials) = args.from_user.as_deref().filter(|text| !text.is_empty()) else {
        return Ok(());
    };
    let (name, password) = split_credentials(credentials)?;
    source.sign_in(name, password).await
}

/// Splits `USER:PASSWORD`. A secret that comes from a file usually ends with a newline.
fn split_credentials(given: &str) -> Result<(&str, &str), Fatal> {
    let parts = given.trim_end_matches(['\r', '\n']).split_once(':');
    parts.ok_or_else(|| Fatal::setup("--from-user: expected USER:PASSWORD"))
}

/// Imports users, roles and the authentication setting before any key. A dry run only checks them. Returns the token
/// for further requests, if the import has enabled authentication.
async fn import_accounts(
    args: &Args,
    source: &EtcdStore,
    target: &EtcdStore,
) -> Result<Option<String>, Fatal> {
    if args.skip_users {
        return Ok(None);
    }
    let is_denied = |status: Status| status.code() == Code::PermissionDenied;
    if !args.prefix.is_empty() {
        if source
            .count_accounts()
            .await
            .map_or_else(is_denied, |count| count > 0)
        {
            accounts::warn_of_omission("--prefix imports only keys");
        }
        return Ok(None);
    }
    let Some(metadata) = accounts::of_server(source).await? else {
        return Ok(None);
    };
    // Copying keys requires only write permission. Listing users, like writing them, requires the `admin` privilege.
    if target.count_accounts().await.is_err_and(is_denied) {
        notice!(
            "warning: the source's users and roles are not imported: writing them requires the `admin` privilege"
        );
        return Ok(None);
    }
    let (users, roles) = (metadata.users.len(), metadata.roles.len());
    let endpoints = args.cluster.connect()?;
    let checked = MetadataRestore::check(&endpoints, ("the source", Some(metadata)), false).await?;
    if !args.quiet {
        notice!("the source has {users} users and {roles} roles");
    }
    match args.dry_run {
        true => Ok(None),
        false => checked.apply(&endpoints, 0).await,
    }
}

/// Reads the keys that remain to be copied, and fails on the first one that the cluster would reject for its size.
/// Returns the number of keys in the finished copy.
async fn rehearse(args: &Args, source: &EtcdStore, mut state: State) -> Result<u64, Fatal> {
    if args.follow_compaction {
        state.revision = 0;
    }
    loop {
        let page = source.range(&next_page(&args.prefix, &state)).await;
        let page = page.map_err(|status| source.failure(&status))?;
        let is_copied = |pair: &&KeyValue| !args.skip_leased || pair.lease == 0;
        for pair in page.kvs.iter().filter(is_copied) {
            state.copied += 1;
            let bytes = put_request(pair).encoded_len();
            let too_long = (bytes > MAX_REQUEST_BYTES).then(|| {
                format!("the request has {bytes} bytes, and the limit is {MAX_REQUEST_BYTES}")
            });
            if let Some(why) = exceeded_limit(&pair.key, pair.value.len()).or(too_long) {
                return Err(Error::too_large(&pair.key, why).into());
            }
        }
        match page.kvs.last() {
            Some(last) if page.more => state.advance(&last.key, 0, 0),
            _ => return Ok(state.copied),
        }
    }
}

async fn count(store: &EtcdStore, prefix: &str, revision: i64) -> Result<RangeResponse, Fatal> {
    let request = RangeRequest {
        count_only: true,
        revision,
        ..range(prefix, prefix.as_bytes().to_vec())
    };
    let response = store.range(&request).await;
    response.map_err(|status| store.failure(&status))
}

fn next_page(prefix: &str, state: &State) -> RangeRequest {
    RangeRequest {
        limit: PAGE_KEYS,
        revision: state.revision,
        ..range(prefix, state.next_key(prefix.as_bytes()))
    }
}

fn range(prefix: &str, from: Vec<u8>) -> RangeRequest {
    let end = match caucus_engine::keys::prefix_end(prefix.as_bytes()) {
        end if end.is_empty() => vec![0],
        end => end.to_vec(),
    };
    let from = match from.is_empty() {
        true => vec![0],
        false => from,
    };
    RangeRequest {
        key: from.into(),
        range_end: end.into(),
        ..RangeRequest::default()
    }
}

struct EtcdImport<'a> {
    args: &'a Args,
    source: EtcdStore,
    target: EtcdStore,
    state: State,
    failed: u64,
    progress: ImportProgress,
}

impl EtcdImport<'_> {
    async fn all(&mut self) -> Result<(), Fatal> {
        loop {
            let page = next_page(&self.args.prefix, &self.state);
            let page = match self.source.range(&page).await {
                Ok(page) => page,
                Err(status) if status.code() == Code::OutOfRange => {
                    self.follow().await?;
                    continue;
                }
                Err(status) => return Err(self.source.failure(&status)),
            };
            let more = page.more;
            self.page(page.kvs).await?;
            if !more {
                return Ok(());
            }
        }
    }

    /// Handles a compaction of the import's revision at the source.
    async fn follow(&mut self) -> Result<(), Fatal> {
        let gone = self.state.revision;
        if !self.args.follow_compaction {
            return Err(Fatal::failed(format!(
                "the source has compacted revision {gone} after {} keys were copied: {START_AGAIN}; \
                 or continue at a newer revision with --follow-compaction",
                self.state.copied
            )));
        }
        let now = count(&self.source, &self.args.prefix, 0).await?;
        self.state.revision = now.header.ok_or_else(no_header)?.revision;
        let newer = self.state.revision;
        self.progress.report_progress(&format!(
            "revision {gone} is compacted; continuing at {newer}"
        ));
        Ok(())
    }

    async fn page(&mut self, keys: Vec<KeyValue>) -> Result<(), Fatal> {
        let Some(last) = keys.last().map(|pair| pair.key.clone()) else {
            return Ok(());
        };
        let leased = keys.iter().filter(|pair| pair.lease != 0).count() as u64;
        let skips = self.args.skip_leased;
        let wanted = keys.into_iter().filter(|pair| !skips || pair.lease == 0);
        let stall_timeout = Duration::from_secs(self.args.patience);
        let (target, parallel) = (&self.target, usize::from(self.args.parallel));
        let puts = futures::stream::iter(wanted).map(|pair| target.put(pair, stall_timeout));
        let done: Vec<_> = puts.buffer_unordered(parallel).collect().await;
        let mut copied = 0;
        for put in done {
            match put {
                Ok(()) => copied += 1,
                Err((_, status)) if is_retryable(&status) => {
                    return Err(self.target.failure(&status));
                }
                Err((key, status)) => {
                    self.failed += 1;
                    let message = status.message();
                    self.progress
                        .report_progress(&format!("{}: {message}", key.escape_ascii()));
                }
            }
        }
        self.state.advance(&last, copied, leased);
        // The file stays before the first failed key, so a resumed run retries that key.
        if let Some(path) = self.args.resume.as_ref().filter(|_| self.failed == 0) {
            self.state.save(path)?;
        }
        self.progress.set(self.state.copied);
        Ok(())
    }

    async fn end(self) -> Result<(), Fatal> {
        self.progress.bar.finish_and_clear();
        let there = count(&self.target, &self.args.prefix, 0).await?.count;
        let summary = RestoreSummary {
            copied: Some(self.state.copied),
            failed: Some(self.failed),
            with_lease: Some(self.state.leased),
            revision: self.state.revision.try_into().ok(),
            keys_in_cluster: there.try_into().ok(),
            ..RestoreSummary::default()
        };
        summary.print(self.args.output)?;
        if self.state.leased > 0 && !self.args.quiet {
            let done = match self.args.skip_leased {
                true => "were skipped",
                false => "were copied without it",
            };
            notice!("{} keys with a lease {done}", self.state.leased);
        }
        if self.failed > 0 {
            return Err(Fatal::failed(format!(
                "{} keys could not be copied",
                self.failed
            )));
        }
        if u64::try_from(there).unwrap_or(0) < self.state.copied {
            return Err(Fatal::failed(format!(
                "{} keys were copied, but only {there} exist: another client is deleting them",
                self.state.copied
            )));
        }
        Ok(())
    }
}

/// The progress display: a bar on a terminal, and periodic lines otherwise.
struct ImportProgress {
    bar: ProgressBar,
    total: u64,
    quiet: bool,
    lines: bool,
    last_reported: std::cell::Cell<Instant>,
}

impl ImportProgress {
    fn new(total: u64, quiet: bool) -> ImportProgress {
        let is_seen = std::io::stderr().is_terminal();
        let bar = match quiet || !is_seen {
            true => ProgressBar::hidden(),
            false => ProgressBar::new(total),
        };
        let template = "{bar:40} {pos}/{len} keys {per_sec} {eta}";
        let style = ProgressStyle::with_template(template).expect("the template is valid");
        ImportProgress {
            bar: bar.with_style(style),
            total,
            quiet,
            lines: !quiet && !is_seen,
            last_reported: std::cell::Cell::new(Instant::now()),
        }
    }

    fn set(&self, copied: u64) {
        self.bar.set_position(copied);
        if self.lines && self.last_reported.get().elapsed() >= LINE_EVERY {
            self.last_reported.set(Instant::now());
            notice!("{copied} of {} keys", self.total);
        }
    }

    fn report_progress(&self, what: &str) {
        if !self.quiet {
            self.bar.suspend(|| notice!("{what}"));
        }
    }
}

/// Without the header's revision, each page would be read at a different one.
fn no_header() -> Fatal {
    Fatal::failed("the source has sent a response without a header")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_final_newline_is_not_part_of_the_password() {
        assert_eq!(split_credentials("ann:a:b \r\n").unwrap(), ("ann", "a:b "));
    }
}
