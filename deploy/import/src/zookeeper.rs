//! `caucus import zookeeper`: copies the znodes of a running ensemble through the client protocol.
//!
//! ```text
//!   source ── data, ACL, children of each znode ──▶ pass ── changes since the last pass ──▶ cluster
//!                                                    ▲ │ until there are none
//!                                                    ╰─┴── state file: paths and versions
//! ```
//!
//! An interrupted pass is restarted, and writes only the znodes that the state file does not list as copied.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::io::Write as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use caucus_api::backup::{Deleted, Entry, Kind};
use caucus_api::shard::{Directory, Item, Record, Znode, ZnodeAcl};
use caucus_api::znode;
use caucus_backup::RestoreTarget as _;
use caucus_cli::backup::{Remote, begin};
use caucus_cli::endpoints::Cluster;
use caucus_cli::fatal::Fatal;
use caucus_cli::output::OutputFormat;
use caucus_zookeeper::client::{Client, ZkReply};
use caucus_zookeeper::{Acl, Auth, Code, Path, Read, Request, Stat, ZkResponse};
use serde_json::json;

const SESSION_MS: i32 = 30_000;
/// The number of znodes whose reads are pipelined.
const BATCH_SIZE: usize = 64;
/// The size at which a write batch is sent.
const BODY_BYTES: usize = 1 << 20;
/// The delay between passes over a source that is still changing.
const PAUSE: Duration = Duration::from_secs(1);
/// The maximum number of passes over a source that keeps changing.
const PASSES_MAX: u32 = 20;

/// Options of `caucus import zookeeper`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Znodes keep their data, ACLs, versions and timestamps, and sequence numbers continue. Ephemeral znodes \
 are skipped.\nThe import repeats until a pass finds no changes. To migrate, stop the programs that \
 write to the source, let the import\nfinish, and restart the programs with the new \
 address.\n\nExample:\n  caucus import zookeeper --from 10.0.0.1:2181 --resume copy.state"
)]
pub struct Args {
    /// The servers of the source ensemble.
    #[arg(long, required = true, value_delimiter = ',', value_name = "HOST:PORT")]
    from: Vec<String>,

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

    /// The time for which an unresponsive source or cluster is retried, in seconds.
    #[arg(long, default_value_t = 60, value_name = "SECONDS")]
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

/// The versions of a copied znode: its `mzxid`, its ACL version, its child version and the number of copied children.
type ZnodeVersions = [i64; 4];

struct ZookeeperImport {
    args: Args,
    remote: Remote,
    root: Bytes,
    seen: BTreeMap<String, ZnodeVersions>,
    body: BytesMut,
    /// The paths whose entries are in `body`.
    pending: Vec<(String, Option<ZnodeVersions>)>,
    ephemeral: usize,
}

/// A znode of the source.
struct SourceZnode {
    data: Option<Bytes>,
    acl: Vec<Acl>,
    children: Vec<String>,
    stat: Stat,
}

/// The result of one pass.
#[derive(Default)]
struct Pass {
    nodes: usize,
    changed: usize,
}

/// Runs passes until one finds no changes.
pub(super) async fn run(args: Args) -> Result<(), Fatal> {
    let seen = known(&args)?;
    let endpoints = args.cluster.connect()?;
    let root = znode::root(&args.into);
    let mut source = open(&args).await?;
    if seen.is_empty() {
        // Clients expect the zxids of znodes to keep increasing.
        let newest = u64::try_from(newest(&mut source).await.map_err(Fatal::failed)?).unwrap_or(0);
        begin(&endpoints, Some(newest), &String::from_utf8_lossy(&root)).await?;
    }
    let mut copy = ZookeeperImport {
        remote: Remote::new(endpoints),
        root,
        seen,
        body: BytesMut::new(),
        pending: Vec::new(),
        ephemeral: 0,
        args,
    };
    let (mut passes, mut changed) = (0, 0);
    let mut last = Instant::now();
    let pass = loop {
        match copy.pass(&mut source).await {
            Ok(pass) => {
                passes += 1;
                changed += pass.changed;
                copy.report_progress(&format!(
                    "{} znodes, {} of them new or changed",
                    pass.nodes, pass.changed
                ));
                if pass.changed == 0 || passes >= PASSES_MAX {
                    break pass;
                }
                last = Instant::now();
                tokio::time::sleep(PAUSE).await;
            }
            Err(PassError::Source(error)) if last.elapsed().as_secs() < copy.args.patience => {
                copy.report_progress(&format!("{error}; trying another server"));
                source = open(&copy.args).await?;
            }
            Err(PassError::Source(error)) => return Err(Fatal::failed(error)),
            Err(PassError::Fatal(fatal)) => return Err(fatal),
        }
    };
    copy.args.output.print(&json!({
        "nodes": pass.nodes,
        "copied": changed,
        "left_out": copy.ephemeral,
        "passes": passes,
        "complete": pass.changed == 0,
    }))?;
    match pass.changed {
        0 => Ok(()),
        _ => Err(Fatal::failed(
            "the source keeps changing: stop its writers, and run the import again with --resume",
        )),
    }
}

enum PassError {
    /// A retryable error from the source.
    Source(String),
    Fatal(Fatal),
}

impl From<std::io::Error> for PassError {
    fn from(error: std::io::Error) -> PassError {
        PassError::Source(format!("the source: {error}"))
    }
}

/// Loads the znodes that an earlier run has copied.
fn known(args: &Args) -> Result<BTreeMap<String, ZnodeVersions>, Fatal> {
    let Some(file) = args.resume.as_ref().filter(|file| file.exists()) else {
        return Ok(BTreeMap::new());
    };
    let bad = |why: &str| Fatal::setup(format!("{}: {why}", file.display()));
    let text = std::fs::read_to_string(file).map_err(|error| bad(&error.to_string()))?;
    let mut seen = BTreeMap::new();
    // The last line may be truncated.
    for line in text
        .split_inclusive('\n')
        .filter(|line| line.ends_with('\n'))
    {
        let entry = serde_json::from_str::<(String, Option<ZnodeVersions>)>(line.trim_end());
        match entry.map_err(|_| bad("not an import state file"))? {
            (path, Some(known)) => _ = seen.insert(path, known),
            (path, None) => _ = seen.remove(&path),
        }
    }
    Ok(seen)
}

async fn open(args: &Args) -> Result<Client, Fatal> {
    let begun = Instant::now();
    let mut why = String::new();
    while begun.elapsed().as_secs() <= args.patience {
        for address in &args.from {
            match Client::open(address, SESSION_MS).await {
                Ok(mut client) => {
                    if let Some(auth) = &args.auth {
                        let auth = Request::Auth(Auth {
                            kind: 0,
                            scheme: "digest".to_owned(),
                            proof: Some(auth.clone().into()),
                        });
                        client.call(auth).await.map_err(Fatal::failed)?;
                    }
                    return Ok(client);
                }
                Err(error) => why = format!("{address}: {error}"),
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
    Err(Fatal::failed(why))
}

/// Returns the latest zxid of the source.
async fn newest(source: &mut Client) -> std::io::Result<i64> {
    let path = "/".to_owned();
    Ok(source.call(Request::Sync(Path { path })).await?.zxid)
}

impl ZookeeperImport {
    fn report_progress(&self, what: &str) {
        if !self.args.quiet {
            eprintln!("{what}");
        }
    }

    /// Traverses all znodes breadth-first, and copies the changes.
    async fn pass(&mut self, source: &mut Client) -> Result<Pass, PassError> {
        self.ephemeral = 0;
        let mut pass = Pass::default();
        let mut queue = VecDeque::from(["/".to_owned()]);
        let mut there = HashMap::new();
        // Child counts are written only after it is known which children are copied.
        let mut parents: Vec<(String, SourceZnode)> = Vec::new();
        while !queue.is_empty() {
            let some: Vec<String> = queue.drain(..queue.len().min(BATCH_SIZE)).collect();
            for (path, node) in read(source, some).await? {
                if node.stat.ephemeral_owner != 0 {
                    self.ephemeral += 1;
                    continue;
                }
                pass.nodes += 1;
                let slash = if path == "/" { "" } else { "/" };
                queue.extend(
                    node.children
                        .iter()
                        .map(|name| format!("{path}{slash}{name}")),
                );
                if path != "/" {
                    let above = znode::parent(path.as_bytes());
                    let above = String::from_utf8_lossy(above).into_owned();
                    *there.entry(above).or_insert(0) += 1;
                }
                parents.push((path, node));
            }
        }
        for (path, node) in &parents {
            let kept = there.get(path).copied().unwrap_or(0);
            let Stat {
                mzxid,
                aversion,
                cversion,
                ..
            } = node.stat;
            let now = [mzxid, aversion.into(), cversion.into(), kept];
            if self.seen.get(path) != Some(&now) {
                pass.changed += 1;
                self.put(path, node, now).await?;
            }
        }
        let all: HashSet<&String> = parents.iter().map(|(path, _)| path).collect();
        let gone = self.seen.keys().filter(|path| !all.contains(path));
        let gone: Vec<String> = gone.cloned().collect();
        for path in gone {
            pass.changed += 1;
            self.remove(path).await?;
        }
        self.flush().await?;
        Ok(pass)
    }

    async fn put(
        &mut self,
        path: &str,
        node: &SourceZnode,
        now: ZnodeVersions,
    ) -> Result<(), PassError> {
        let acl = acl(&node.acl).ok_or_else(|| {
            let why = format!(
                "{path}: its ACL is hidden: use --auth with a user who has admin permission on it"
            );
            PassError::Fatal(Fatal::failed(why))
        })?;
        // This znode lists the source's servers, and clients would connect to them.
        let data = node.data.clone().filter(|_| path != "/zookeeper/config");
        let stat = &node.stat;
        let ms = |time: i64| u64::try_from(time).unwrap_or(0);
        let record = Record {
            version: 1,
            value: data.clone().unwrap_or_default(),
            znode: Some(
                Znode {
                    version: stat.version,
                    created_ms: ms(stat.ctime),
                    modified_ms: ms(stat.mtime),
                    acl_version: stat.aversion,
                    acl: acl.clone(),
                    is_null: data.is_none(),
                    ..Znode::default()
                }
                .into(),
            ),
            ..Record::default()
        };
        self.add(znode::key(&self.root, path.as_bytes()), Some(record));
        // ZooKeeper stores the number of created children, but reports creations plus deletions as `cversion`.
        let created = (stat.cversion.wrapping_add(stat.children) / 2).cast_unsigned();
        let directory = (created > 0 || now[3] > 0).then(|| Record {
            version: 1,
            directory: Some(
                Directory {
                    created,
                    children: u32::try_from(now[3]).unwrap_or(0),
                    acl,
                    ..Directory::default()
                }
                .into(),
            ),
            ..Record::default()
        });
        self.add(znode::directory(&self.root, path.as_bytes()), directory);
        self.pending.push((path.to_owned(), Some(now)));
        self.flush_if_full().await
    }

    async fn remove(&mut self, path: String) -> Result<(), PassError> {
        self.add(znode::directory(&self.root, path.as_bytes()), None);
        self.add(znode::key(&self.root, path.as_bytes()), None);
        self.pending.push((path, None));
        self.flush_if_full().await
    }

    fn add(&mut self, key: Bytes, record: Option<Record>) {
        let kind = match record {
            Some(_) => Kind::Key(Item { key, record }),
            None => Kind::Deleted(Deleted { key, revision: 0 }),
        };
        Entry::from(kind).append(&mut self.body);
    }

    async fn flush_if_full(&mut self) -> Result<(), PassError> {
        match self.body.len() >= BODY_BYTES {
            true => self.flush().await,
            false => Ok(()),
        }
    }

    /// Writes the buffered entries, and then records them in the state file.
    async fn flush(&mut self) -> Result<(), PassError> {
        if self.body.is_empty() {
            return Ok(());
        }
        let failed = |why: String| PassError::Fatal(Fatal::failed(why));
        let body = self.body.split().freeze();
        self.remote.write(body).await.map_err(failed)?;
        let done = std::mem::take(&mut self.pending);
        if let Some(file) = &self.args.resume {
            let named = |error: std::io::Error| failed(format!("{}: {error}", file.display()));
            let mut lines = String::new();
            for entry in &done {
                lines += &json!(entry).to_string();
                lines.push('\n');
            }
            let opened = std::fs::File::options()
                .create(true)
                .append(true)
                .open(file);
            opened
                .and_then(|mut file| file.write_all(lines.as_bytes()))
                .map_err(named)?;
        }
        for (path, known) in done {
            match known {
                Some(known) => _ = self.seen.insert(path, known),
                None => _ = self.seen.remove(&path),
            }
        }
        Ok(())
    }
}

/// Reads znodes, and skips those that have been deleted in the meantime.
async fn read(
    source: &mut Client,
    paths: Vec<String>,
) -> Result<Vec<(String, SourceZnode)>, PassError> {
    for path in &paths {
        let read = || Read {
            path: path.clone(),
            watch: false,
        };
        source.enqueue(Request::GetAcl(Path { path: path.clone() }));
        source.enqueue(Request::GetChildren2(read()));
        source.enqueue(Request::GetData(read()));
    }
    source.flush().await?;
    let mut nodes = Vec::with_capacity(paths.len());
    for path in paths {
        let (acl, children) = (source.answer().await?, source.answer().await?);
        match (acl.answer, children.answer, source.answer().await?) {
            (
                Ok(ZkResponse::Acl(acl, _)),
                Ok(ZkResponse::Children(children, _)),
                ZkReply {
                    answer: Ok(ZkResponse::Data(data, stat)),
                    ..
                },
            ) => {
                let node = SourceZnode {
                    data,
                    acl,
                    children,
                    stat,
                };
                nodes.push((path, node));
            }
            (Err(Code::NoNode), ..) | (_, Err(Code::NoNode), _) => {}
            (_, _, reply) if reply.answer == Err(Code::NoNode) => {}
            _ => {
                let why = format!(
                    "{path} cannot be read: use --auth with a user who has read permission on it"
                );
                return Err(PassError::Fatal(Fatal::failed(why)));
            }
        }
    }
    Ok(nodes)
}

/// Converts an ACL to its stored form. Returns `None` if the source has masked its digests.
fn acl(acl: &[Acl]) -> Option<Vec<ZnodeAcl>> {
    if acl
        .iter()
        .any(|entry| entry.scheme == "digest" && entry.id.ends_with(":x"))
    {
        return None;
    }
    let is_open = |entry: &Acl| entry.permissions == 31 && entry.scheme == "world";
    if matches!(acl, [entry] if is_open(entry)) {
        return Some(Vec::new());
    }
    let entries = acl.iter().map(|entry| ZnodeAcl {
        permissions: entry.permissions.cast_unsigned(),
        scheme: entry.scheme.clone(),
        id: entry.id.clone(),
    });
    Some(entries.collect())
}
