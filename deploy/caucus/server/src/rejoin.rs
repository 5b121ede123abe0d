//! `caucus rejoin`, and its automatic form for a corrupt store: the node sets its data aside and starts under a new ID.
//! The placement leader then replaces the old node at the same address.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, MutexGuard, OnceLock};

use caucus_engine::{Direction, Engine, Space, Stats, keys};
use caucus_node::{AutoRejoin, Error as RunError};
use caucus_process::fatal::Fatal;
use caucus_process::listed;
use caucus_process::log_queue::STDERR;
use caucus_process::secrets::redact;
use caucus_process::stdout::print_bytes;
use caucus_raft::HostError;
use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicBool, Ordering};

use crate::config::host_port;
use crate::identity::{self, set_aside};
use crate::node::{NodeError, Stop};
use crate::server::ConfigArgs;

/// Parts of the cluster's refusals of a node ID. Refusals are plain text.
pub(crate) const ID_REFUSALS: [&str; 2] = ["is registered with storage", REMOVED];
/// A part of the error of a node that an operator has removed.
pub(crate) const REMOVED: &str = "was removed from the cluster";
/// A part of the error of a node that a group recovery has fenced.
const FENCED: &str = "was declared lost";
/// A part of the error of a node whose `cluster.name` differs from that of its seed.
const OTHER_NAME: &str = "the peer belongs to cluster";

/// Options of `caucus rejoin`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Run this command on the machine of a stopped node, and then start the node as usual. The node moves any remaining data to a
subdirectory, joins under a new ID and replaces the old node at its address. The other nodes must be healthy.

Example:
  caucus rejoin --data-dir /var/lib/caucus")]
pub struct RejoinArgs {
    /// The peer address of another node, if the configuration names none that is running; can be repeated.
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT")]
    seed: Vec<String>,

    /// The configuration sources.
    #[command(flatten)]
    config: ConfigArgs,
}

/// Runs `caucus rejoin`.
pub fn run(args: RejoinArgs) -> Result<(), Fatal> {
    if !args.config.names_a_node() {
        return Err(Fatal::setup("name the node with --data-dir or --config"));
    }
    let dir = args.config.read()?.node.data_dir;
    let shown = dir.display();
    if !dir.is_dir() {
        return Err(Fatal::setup(format!(
            "data directory {shown} does not exist: check the path, mount the disk, or create the directory"
        )));
    }
    let seeds = listed(&args.seed);
    for warning in check_seeds(&seeds)? {
        caucus_process::stderr::write_line(&format!("warning: {warning}"));
    }
    set_aside::check_unused(&dir)?;
    set_aside::request_rejoin(&dir, &seeds)?;
    let moves = match set_aside::has_data(&dir) {
        true => format!("moves its data to a subdirectory of {shown} and "),
        false => String::new(),
    };
    let done = format!(
        "At its next start, the node {moves}joins the cluster under a new ID.\nTo cancel, delete {shown}/REJOIN.\n"
    );
    print_bytes(done.as_bytes())
}

/// Fails if a seed has no port. Any other invalid seed yields only a warning, because the configured addresses may suffice.
fn check_seeds(seeds: &[String]) -> Result<Vec<String>, Fatal> {
    let port = |seed: &str| seed.rsplit_once(':')?.1.parse::<u16>().ok();
    if let Some(seed) = seeds.iter().find(|seed| port(seed).is_none()) {
        return Err(Fatal::setup(format!("--seed: `{seed}` is not HOST:PORT")));
    }
    let faults = seeds.iter().filter_map(|it| host_port("--seed", it).err());
    Ok(faults.map(|fault| redact(&fault)).collect())
}

/// The state of one run of a node that determines how its process ends.
pub(crate) struct Rejoiner {
    dir: PathBuf,
    stop: Stop,
    /// Whether the configuration or a TLS file came from a pipe, which a restarted process would find empty.
    has_piped_input: bool,
    /// The engine, while the node runs.
    engine: Mutex<Option<Arc<dyn Engine>>>,
    /// The seeds of an automatic rejoin that has begun. The request is stored only just before the restart, because after
    /// an interruption the other nodes may no longer be healthy.
    seeds: OnceLock<Vec<String>>,
    is_signalled: AtomicBool,
    /// Whether the cluster has refused a node whose store holds no replica.
    is_unused: AtomicBool,
}

impl Rejoiner {
    pub(crate) fn new(dir: PathBuf, stop: Stop, has_piped_input: bool) -> Arc<Rejoiner> {
        Arc::new(Rejoiner {
            dir,
            stop,
            has_piped_input,
            engine: Mutex::default(),
            seeds: OnceLock::new(),
            is_signalled: AtomicBool::new(false),
            is_unused: AtomicBool::new(false),
        })
    }

    fn engine(&self) -> MutexGuard<'_, Option<Arc<dyn Engine>>> {
        self.engine.lock().expect("the mutex is not poisoned")
    }

    /// Returns the hook for the node that runs on this engine.
    pub(crate) fn hook(self: Arc<Self>, engine: &Arc<dyn Engine>) -> Arc<dyn AutoRejoin> {
        *self.engine() = Some(engine.clone());
        self
    }

    /// Records a stop signal, after which the process must not restart itself.
    pub(crate) fn observe_signal(&self) {
        self.is_signalled.store(true, Ordering::Relaxed);
    }

    /// Releases the engine, and adds the remedy to an error that a rejoin resolves.
    pub(crate) fn observe_end(&self, ended: Result<(), NodeError>) -> Result<(), Fatal> {
        let engine = self.engine().take();
        let Err(error) = ended else { return Ok(()) };
        if matches!(error, NodeError::RunningNode(RunError::Refused(_))) {
            let is_unused = engine.is_some_and(|engine| holds_no_replica(&*engine));
            self.is_unused.store(is_unused, Ordering::Relaxed);
        }
        let remedy = remedy(&error, &self.dir);
        let mut fatal = Fatal::from(error);
        fatal.message.extend(remedy);
        Err(fatal)
    }

    /// Cleans up after a refused start, or restarts the process for a rejoin. The runtime must have stopped.
    pub(crate) fn finish(&self, ended: Result<(), Fatal>) -> Result<(), Fatal> {
        if self.is_unused.load(Ordering::Relaxed)
            && let Err(error) = set_aside::discard_unregistered(&self.dir)
        {
            tracing::warn!(%error, "failed to delete the files of the refused start");
        }
        let is_signalled = self.is_signalled.load(Ordering::Relaxed);
        let Some(seeds) = self.seeds.get().filter(|_| !is_signalled) else {
            return ended;
        };
        set_aside::request_rejoin(&self.dir, seeds)?;
        STDERR.settle();
        // The process keeps its ID, so a supervisor is neither needed nor disturbed.
        let error = std::env::current_exe().map(|program| {
            let mut command = std::process::Command::new(program);
            command.args(std::env::args_os().skip(1)).exec()
        });
        let (Ok(error) | Err(error)) = error;
        Err(Fatal::failed(format!(
            "the node has stopped to replace its corrupt store, and must be started again: {error}"
        )))
    }
}

impl AutoRejoin for Rejoiner {
    fn obstacle(&self, stats: &Stats) -> Option<String> {
        if self.has_piped_input {
            return Some("the configuration or a TLS file is a pipe".to_owned());
        }
        // This bounds the rejoins of a node with a bad disk: each needs an operator to delete the previous store.
        if let Some(earlier) = set_aside::find(&self.dir) {
            return Some(format!(
                "an earlier store is still in {}",
                earlier.display()
            ));
        }
        let needed = stats.disk_bytes + stats.wal_bytes + stats.reserve_bytes;
        (stats.free_bytes < needed).then(|| "the disk has no room for a second store".to_owned())
    }

    fn begin(&self, seeds: &[String]) {
        if self.stop.is_requested() {
            return;
        }
        tracing::warn!("restarting to set the corrupt store aside and rejoin under a new ID");
        self.seeds.get_or_init(|| seeds.to_vec());
        self.stop.leave.cancel();
    }
}

fn holds_no_replica(engine: &dyn Engine) -> bool {
    let pointers = keys::kind_range(keys::NODE_STORAGE, keys::node_kind::POINTER);
    let scan = engine.scan(
        Space::State,
        &pointers.start,
        &pointers.end,
        Direction::Forward,
    );
    matches!(scan.and_then(|mut scan| scan.next()), Ok(None))
}

/// Returns the end of the message for an error that a rejoin or another cluster name resolves.
fn remedy(error: &NodeError, dir: &Path) -> Option<String> {
    let is_resolved = match error {
        NodeError::RunningNode(RunError::Refused(reason)) if reason.contains(FENCED) => {
            return Some(format!(
                "; to set that data aside and join under a new ID, run `caucus rejoin --data-dir {}` and start the \
                 node again",
                dir.display()
            ));
        }
        NodeError::RunningNode(RunError::Refused(reason)) if reason.contains(OTHER_NAME) => {
            return Some("; check the seed, or pass `--set cluster.name=NAME`".to_owned());
        }
        NodeError::RunningNode(RunError::Refused(reason)) => {
            ID_REFUSALS.iter().any(|part| reason.contains(part))
        }
        NodeError::Storage(error)
        | NodeError::RunningNode(RunError::Host(HostError::Engine(error))) => error.is_corruption(),
        error => matches!(
            error,
            NodeError::RunningNode(RunError::Host(HostError::Quarantined { .. }))
                | NodeError::DataDir(identity::Error::Missing(_) | identity::Error::Corrupt { .. })
        ),
    };
    is_resolved.then(|| {
        format!(
            "; check the path and the mount; to rebuild this node from healthy nodes, run \
             `caucus rejoin --data-dir {}` and start it again",
            dir.display()
        )
    })
}

#[cfg(test)]
mod tests {
    use caucus_placement::catalog::{Refusal, StorageUuid};
    use caucus_ring::NodeId;

    use super::*;

    #[test]
    fn a_url_as_a_seed_causes_a_warning() {
        let warnings = |seed: &str| check_seeds(&[seed.to_owned()]).ok().map(|it| it.len());
        assert_eq!(
            ["h:1", "http://h:1", "h"].map(warnings),
            [Some(0), Some(1), None]
        );
    }

    #[test]
    fn only_refusals_of_the_node_id_name_the_command() {
        let remedy = |refusal: Refusal| {
            let error = NodeError::RunningNode(RunError::Refused(refusal.to_string()));
            remedy(&error, Path::new("/data"))
        };
        let other_storage = Refusal::OtherStorage {
            node: NodeId(2),
            registered: StorageUuid([1; 16]),
            offered: StorageUuid([2; 16]),
        };
        for refusal in [other_storage, Refusal::Removed(NodeId(2))] {
            assert!(
                remedy(refusal)
                    .unwrap()
                    .contains("`caucus rejoin --data-dir /data`")
            );
        }
        assert_eq!(remedy(Refusal::OlderRelease { level: 9, can: 8 }), None);
    }

    #[test]
    fn the_remedy_for_a_fenced_node_does_not_mention_the_mount() {
        let error = NodeError::RunningNode(RunError::Refused(format!("node 2 {FENCED}")));
        let remedy = remedy(&error, Path::new("/data")).unwrap();
        assert!(remedy.contains("`caucus rejoin --data-dir /data`") && !remedy.contains("mount"));
    }

    #[test]
    fn an_automatic_rejoin_needs_room_regular_files_and_no_earlier_store() {
        let dir = tempfile::tempdir().unwrap();
        let rejoiner = Rejoiner::new(dir.path().to_owned(), Stop::default(), false);
        let stats = |free_bytes| Stats {
            disk_bytes: 100,
            free_bytes,
            ..Stats::default()
        };
        assert_eq!(rejoiner.obstacle(&stats(100)), None);
        assert!(rejoiner.obstacle(&stats(99)).unwrap().contains("no room"));
        let piped = Rejoiner::new(dir.path().to_owned(), Stop::default(), true);
        assert!(piped.obstacle(&stats(100)).unwrap().contains("pipe"));
        std::fs::create_dir(dir.path().join("set-aside-1")).unwrap();
        assert!(
            rejoiner
                .obstacle(&stats(100))
                .unwrap()
                .contains("set-aside-1")
        );
    }
}
