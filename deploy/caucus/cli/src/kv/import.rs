//! `caucus kv import`: writes lines in batches.
//!
//! ```text
//!   lines ── parse ──▶ chunk ── full, or key repeated ──▶ at most N chunks in flight ──▶ tally
//!                                                          each: one batch, with retries
//! ```
//!
//! Invariant: of two lines with the same key, the later one wins. No chunk therefore contains a key twice, and a line
//! waits while its key is in flight.
//!
//! A put with an unknown outcome is retried only if its key has not been written since the chunk was first sent.

mod conditional;
mod sender;

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use serde::{Deserialize, Serialize};
use tokio::fs::File;
use tokio::io::{AsyncRead, BufReader};
use tokio::task::JoinSet;

use super::lines::{self, ImportLine, KeyRules};
use crate::endpoints::Cluster;
use crate::fatal::Fatal;
use crate::notice;
use crate::output::OutputFormat;
use crate::text;
use sender::{ChunkOutcome, Sender};

/// The maximum size of a chunk's operations, far below the request size limit.
const CHUNK_BYTES: usize = 512 << 10;
/// The directories in which the recipes keep their state.
const RECIPE_PREFIXES: [&str; 8] = [
    "/@barrier/",
    "/@config/",
    "/@counter/",
    "/@election/",
    "/@lock/",
    "/@member/",
    caucus_api::registry::PREFIX,
    "/@topic/",
];

/// Options of `caucus kv import`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Each line is a JSON object, {\"key\": \"...\", \"value\": ...}. A string is stored as text/plain and \
 any other value as\napplication/json, unless the line has a \"content_type\"; \"key64\" and \"value64\" \
 hold bytes in base64. `caucus kv export`\nwrites such lines. The file may be UTF-8, or UTF-16 with a BOM; empty \
 lines are skipped.\nThe exit code is 1 if a line failed. Each failed line is reported, and the other \
 lines are written.\n\nExamples:\n  caucus kv export --prefix /config/ > config.ndjson\n  caucus kv \
 import config.ndjson --prefix /copy\n  jq -c '.[]' people.json | caucus kv import - --key-field id \
 --prefix /people/"
)]
pub struct Args {
    /// The NDJSON file to import; `-` for standard input.
    file: PathBuf,

    /// The field to use as the key. Each whole line is then stored as the value.
    #[arg(long, value_name = "FIELD")]
    key_field: Option<String>,

    /// A prefix to prepend to every key.
    #[arg(long, default_value = "")]
    prefix: String,

    /// The number of keys per request.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1024))]
    batch: u16,

    /// The maximum number of concurrent requests.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=256))]
    parallel: u16,

    /// The time without a successful write after which the import gives up.
    #[arg(long, default_value = "1m", value_name = "DURATION", value_parser = crate::times::seconds)]
    patience: u64,

    #[command(flatten)]
    cluster: Cluster,

    /// The format in which to also print the counts of written keys and failed lines.
    #[arg(short, long, value_enum)]
    output: Option<OutputFormat>,
}

/// The output of an import.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ImportCounts {
    pub(crate) failed: u64,
    pub(crate) imported: u64,
}

/// Imports all lines. Fails if any line failed.
pub(super) async fn run(args: Args) -> Result<(), Fatal> {
    let stall_timeout = Duration::from_secs(args.patience);
    let sender = Arc::new(Sender::new(args.cluster.connect()?, stall_timeout));
    let shape = KeyRules {
        key_field: args.key_field.clone(),
        prefix: args.prefix.clone(),
    };
    let limits = ImportLimits {
        keys: args.batch.into(),
        parallel: args.parallel.into(),
    };
    let begun = Instant::now();
    let import = if args.file.as_os_str() == "-" {
        let import = Import::new(sender, shape, limits, bar(None));
        import.read(tokio::io::stdin()).await?
    } else {
        let cannot = |error| Fatal::setup(format!("{}: {error}", args.file.display()));
        let file = File::open(&args.file).await.map_err(cannot)?;
        let length = file.metadata().await.map_err(cannot)?.len();
        let import = Import::new(sender, shape, limits, bar(Some(length)));
        import.read(file).await?
    };
    if let Some(form) = args.output {
        let (failed, imported) = (import.failed, import.written);
        form.print(&ImportCounts { failed, imported })?;
    }
    import.report(begun.elapsed())
}

/// Creates the progress bar, which is shown only if standard error is a terminal.
fn bar(bytes: Option<u64>) -> ProgressBar {
    let (bar, template) = match bytes {
        Some(bytes) => (
            ProgressBar::new(bytes),
            "{bar:40} {bytes}/{total_bytes} {msg} {eta}",
        ),
        None => (ProgressBar::new_spinner(), "{spinner} {bytes} {msg}"),
    };
    let style = ProgressStyle::with_template(template).expect("the template is valid");
    bar.with_style(style)
}

#[derive(Debug, Clone, Copy)]
struct ImportLimits {
    keys: usize,
    parallel: usize,
}

/// A running import.
struct Import {
    sender: Arc<Sender>,
    shape: KeyRules,
    limits: ImportLimits,
    bar: ProgressBar,
    chunk: Vec<ImportLine>,
    chunk_keys: HashSet<String>,
    chunk_bytes: usize,
    in_flight: HashSet<String>,
    tasks: JoinSet<ChunkOutcome>,
    /// Whether a line that is not empty has been read.
    has_begun: bool,
    /// The prefixes of recipes about which no warning has been printed.
    unwarned: Vec<&'static str>,
    written: u64,
    failed: u64,
    retries: u64,
    fatal_error: Option<String>,
}

impl Import {
    fn new(sender: Arc<Sender>, shape: KeyRules, limits: ImportLimits, bar: ProgressBar) -> Import {
        Import {
            sender,
            shape,
            limits,
            bar,
            chunk: Vec::new(),
            chunk_keys: HashSet::new(),
            chunk_bytes: 0,
            in_flight: HashSet::new(),
            tasks: JoinSet::new(),
            has_begun: false,
            unwarned: RECIPE_PREFIXES.to_vec(),
            written: 0,
            failed: 0,
            retries: 0,
            fatal_error: None,
        }
    }

    async fn read(mut self, source: impl AsyncRead + Unpin) -> Result<Import, Fatal> {
        let mut lines = text::LineReader::new(BufReader::new(source));
        for number in 1.. {
            let line = lines.next().await;
            let line = line.map_err(|error| Fatal::failed(format!("line {number}: {error}")))?;
            let Some(line) = line.filter(|_| self.fatal_error.is_none()) else {
                break;
            };
            self.bar.inc(line.length as u64);
            match line.text {
                Ok(text) => self.take(number, &text).await,
                Err(wrong) => self.fail(number, &wrong.to_string()),
            }
        }
        self.dispatch().await;
        while self.absorb().await {}
        self.bar.finish_and_clear();
        Ok(self)
    }

    async fn take(&mut self, number: u64, text: &str) {
        // Concatenated files can contain several byte-order marks.
        let text = text.trim_start_matches('\u{feff}').trim();
        if text.is_empty() {
            return;
        }
        if !std::mem::replace(&mut self.has_begun, true) && lines::opens_document(text) {
            self.fatal_error =
                Some("the input is multi-line JSON, not one object per line".to_owned());
        }
        let line = match lines::parse(number, text, &self.shape) {
            Ok(line) => line,
            Err(reason) => return self.fail(number, &reason),
        };
        if let Err(error) = crate::request::check_size("the write", line.operation.len()) {
            return self.fail(number, &error.message);
        }
        self.warn_of_recipe(&line);
        let full = self.chunk.len() >= self.limits.keys
            || self.chunk_bytes + line.operation.len() > CHUNK_BYTES
            || self.chunk_keys.contains(&line.key);
        if full {
            self.dispatch().await;
        }
        while self.in_flight.contains(&line.key) && self.absorb().await {}
        self.chunk_bytes += line.operation.len();
        self.chunk_keys.insert(line.key.clone());
        self.chunk.push(line);
    }

    /// Warns before the first line is sent that writes the keys of a recipe.
    fn warn_of_recipe(&mut self, line: &ImportLine) {
        let mut prefixes = self.unwarned.iter();
        let Some(index) = prefixes.position(|it| line.key.starts_with(it)) else {
            return;
        };
        let (prefix, number) = (self.unwarned.swap_remove(index), line.number);
        self.bar.suspend(|| {
            notice!(
                "warning: from line {number}, the import overwrites a recipe's own keys under {prefix}; \
                 objects that already exist can return to an earlier state"
            );
        });
    }

    /// Sends the current chunk as soon as the concurrency limit allows.
    async fn dispatch(&mut self) {
        while self.tasks.len() >= self.limits.parallel && self.absorb().await {}
        let chunk = std::mem::take(&mut self.chunk);
        self.in_flight.extend(self.chunk_keys.drain());
        self.chunk_bytes = 0;
        if !chunk.is_empty() && self.fatal_error.is_none() {
            let sender = Arc::clone(&self.sender);
            self.tasks.spawn(async move { sender.send(chunk).await });
        }
    }

    /// Waits for one chunk to complete. Returns `false` if none is in flight.
    async fn absorb(&mut self) -> bool {
        let Some(outcome) = self.tasks.join_next().await else {
            return false;
        };
        let outcome = outcome.expect("a chunk's task does not panic");
        for key in &outcome.keys {
            self.in_flight.remove(key);
        }
        self.written += outcome.written;
        self.retries += outcome.retries;
        for (number, reason) in &outcome.failed {
            self.fail(*number, reason);
        }
        if self.fatal_error.is_none() {
            self.fatal_error = outcome.fatal_error;
        }
        self.bar.set_message(format!("{} keys", self.written));
        true
    }

    fn fail(&mut self, number: u64, reason: &str) {
        self.failed += 1;
        self.bar.suspend(|| notice!("line {number}: {reason}"));
    }

    fn report(self, elapsed: Duration) -> Result<(), Fatal> {
        let Import {
            written,
            failed,
            retries,
            fatal_error,
            ..
        } = self;
        let seconds = elapsed.as_secs_f64();
        notice!("imported {written} keys in {seconds:.1} s, {retries} requests retried");
        match fatal_error {
            Some(reason) => Err(Fatal::failed(format!(
                "gave up; the lines after the last reported one were not attempted: {reason}"
            ))),
            None if failed > 0 => Err(Fatal::failed(format!("{failed} lines failed"))),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
#[path = "import/tests.rs"]
mod tests;
