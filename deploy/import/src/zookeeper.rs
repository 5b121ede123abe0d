//! `caucus import zookeeper`: the nodes of a living ensemble, as a client reads them.
//!
//! ```text
//!   source ── data, ACL, children of each node ──▶ pass ── what has changed since the last one ──▶ cluster
//!                                                   ▲ │ until nothing has
//!                                                   ╰─┴── seen: path and versions, in its file
//! ```
//!
//! A pass that was cut off is begun again, and writes only what the file doesn't have.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::io::Write as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use caucus_api::backup::{Deleted, Entry, Kind};
use caucus_api::shard::{Directory, Item, Record, Znode, ZnodeAcl};
use caucus_api::znode;
use caucus_backup::Target as _;
use caucus_cli::backup::{Remote, begin};
use caucus_cli::endpoints::Cluster;
use caucus_cli::fatal::Fatal;
use caucus_cli::output::Form;
use caucus_zookeeper::client::{Client, Reply};
use caucus_zookeeper::{Acl, Answer, Auth, Code, Path, Read, Request, Stat};
use serde_json::json;

const SESSION_MS: i32 = 30_000;
/// Nodes that are asked for at the same time.
const TOGETHER: usize = 64;
/// Bytes that are written together.
const BODY_BYTES: usize = 1 << 20;
/// Between two passes over a source that goes on.
const PAUSE: Duration = Duration::from_secs(1);
/// A source that goes on changing is left after so many passes.
const PASSES_MAX: u32 = 20;

/// Options of `caucus import zookeeper`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Nodes keep their data, ACLs, versions and times, and sequential names go on where they were. Nodes that go with a session are
left out. It passes over the source until nothing has changed; stop the programs that write there, let it end, and start them
with the new address.

Example:
  caucus import zookeeper --from 10.0.0.1:2181 --resume copy.state")]
pub struct Args {
    /// Servers of the ensemble to copy from.
    #[arg(long, required = true, value_delimiter = ',', value_name = "HOST:PORT")]
    from: Vec<String>,

    /// Who to be there: `addauth digest` of somebody who may read all nodes and their ACLs.
    #[arg(
        long,
        value_name = "USER:PASSWORD",
        env = "CAUCUS_IMPORT_AUTH",
        hide_env_values = true
    )]
    auth: Option<String>,

    /// The tree to copy into, as `zookeeper.tree` names it.
    #[arg(long, default_value = "main", value_name = "NAME")]
    into: String,

    /// File that says what is copied; another start with it goes on there.
    #[arg(long, value_name = "FILE")]
    resume: Option<PathBuf>,

    /// Give up when the source or the cluster hasn't answered for so long, in seconds.
    #[arg(long, default_value_t = 60, value_name = "SECONDS")]
    patience: u64,

    /// No progress on standard error.
    #[arg(short, long)]
    quiet: bool,

    #[command(flatten)]
    cluster: Cluster,

    /// Form of the summary.
    #[arg(short, long, value_enum, default_value = "table")]
    output: Form,
}

/// What is known of a node that was copied: its last changes, the versions of its ACL and children, and how many children are kept.
type Seen = [i64; 4];

struct Copy {
    args: Args,
    remote: Remote,
    root: Bytes,
    seen: BTreeMap<String, Seen>,
    body: BytesMut,
    /// Paths whose entries are in the body.
    pending: Vec<(String, Option<Seen>)>,
    ephemeral: usize,
}

/// A node of the source.
struct Node {
    data: Option<Bytes>,
    acl: Vec<Acl>,
    children: Vec<String>,
    stat: Stat,
}

/// What one pass has done.
#[derive(Default)]
struct Pass {
    nodes: usize,
    changed: usize,
}

/// Copies until nothing is new.
pub(super) async fn run(args: Args) -> Result<(), Fatal> {
    let seen = known(&args)?;
    let endpoints = args.cluster.connect()?;
    let root = znode::root(&args.into);
    let mut source = open(&args).await?;
    if seen.is_empty() {
        // Programs take the revisions of nodes for numbers that rise.
        let newest = u64::try_from(newest(&mut source).await.map_err(Fatal::failed)?).unwrap_or(0);
        begin(&endpoints, Some(newest), &String::from_utf8_lossy(&root)).await?;
    }
    let mut copy = Copy {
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
                copy.say(&format!(
                    "{} nodes, {} of them new or changed",
                    pass.nodes, pass.changed
                ));
                if pass.changed == 0 || passes >= PASSES_MAX {
                    break pass;
                }
                last = Instant::now();
                tokio::time::sleep(PAUSE).await;
            }
            Err(Trouble::Source(error)) if last.elapsed().as_secs() < copy.args.patience => {
                copy.say(&format!("{error}; it goes on at another server"));
                source = open(&copy.args).await?;
            }
            Err(Trouble::Source(error)) => return Err(Fatal::failed(error)),
            Err(Trouble::Fatal(fatal)) => return Err(fatal),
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
            "the source goes on changing: stop who writes there, and start this again with --resume",
        )),
    }
}

enum Trouble {
    /// It may go on.
    Source(String),
    Fatal(Fatal),
}

impl From<std::io::Error> for Trouble {
    fn from(error: std::io::Error) -> Trouble {
        Trouble::Source(format!("the source: {error}"))
    }
}

/// What an earlier start has copied.
fn known(args: &Args) -> Result<BTreeMap<String, Seen>, Fatal> {
    let Some(file) = args.resume.as_ref().filter(|file| file.exists()) else {
        return Ok(BTreeMap::new());
    };
    let bad = |why: &str| Fatal::setup(format!("{}: {why}", file.display()));
    let text = std::fs::read_to_string(file).map_err(|error| bad(&error.to_string()))?;
    let mut seen = BTreeMap::new();
    // The last line may be cut.
    for line in text
        .split_inclusive('\n')
        .filter(|line| line.ends_with('\n'))
    {
        let entry = serde_json::from_str::<(String, Option<Seen>)>(line.trim_end());
        match entry.map_err(|_| bad("it isn't the state of a copy"))? {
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

/// The newest revision of the source.
async fn newest(source: &mut Client) -> std::io::Result<i64> {
    let path = "/".to_owned();
    Ok(source.call(Request::Sync(Path { path })).await?.zxid)
}

impl Copy {
    fn say(&self, what: &str) {
        if !self.args.quiet {
            eprintln!("{what}");
        }
    }

    /// Goes through all nodes, those above before those below.
    async fn pass(&mut self, source: &mut Client) -> Result<Pass, Trouble> {
        self.ephemeral = 0;
        let mut pass = Pass::default();
        let mut queue = VecDeque::from(["/".to_owned()]);
        let mut there = HashMap::new();
        // What is known of children is written when it is known which of them stay.
        let mut parents: Vec<(String, Node)> = Vec::new();
        while !queue.is_empty() {
            let some: Vec<String> = queue.drain(..queue.len().min(TOGETHER)).collect();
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

    async fn put(&mut self, path: &str, node: &Node, now: Seen) -> Result<(), Trouble> {
        let acl = acl(&node.acl).ok_or_else(|| {
            let why =
                format!("{path}: its ACL is hidden: give --auth of somebody who may administer it");
            Trouble::Fatal(Fatal::failed(why))
        })?;
        // Clients would go to the servers that stand there.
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
        // ZooKeeper counts who came, and tells who came and went.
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

    async fn remove(&mut self, path: String) -> Result<(), Trouble> {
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

    async fn flush_if_full(&mut self) -> Result<(), Trouble> {
        match self.body.len() >= BODY_BYTES {
            true => self.flush().await,
            false => Ok(()),
        }
    }

    /// Writes what has gathered, and then that it is written.
    async fn flush(&mut self) -> Result<(), Trouble> {
        if self.body.is_empty() {
            return Ok(());
        }
        let failed = |why: String| Trouble::Fatal(Fatal::failed(why));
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

/// Reads nodes; those that are gone meanwhile are left out.
async fn read(source: &mut Client, paths: Vec<String>) -> Result<Vec<(String, Node)>, Trouble> {
    for path in &paths {
        let read = || Read {
            path: path.clone(),
            watch: false,
        };
        source.ask(Request::GetAcl(Path { path: path.clone() }));
        source.ask(Request::GetChildren2(read()));
        source.ask(Request::GetData(read()));
    }
    source.flush().await?;
    let mut nodes = Vec::with_capacity(paths.len());
    for path in paths {
        let (acl, children) = (source.answer().await?, source.answer().await?);
        match (acl.answer, children.answer, source.answer().await?) {
            (
                Ok(Answer::Acl(acl, _)),
                Ok(Answer::Children(children, _)),
                Reply {
                    answer: Ok(Answer::Data(data, stat)),
                    ..
                },
            ) => {
                let node = Node {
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
                let why = format!("{path} can't be read: give --auth of somebody who may");
                return Err(Trouble::Fatal(Fatal::failed(why)));
            }
        }
    }
    Ok(nodes)
}

/// An ACL as it is kept; `None`: somebody else's digests are hidden in it.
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
