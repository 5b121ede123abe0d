//! The components that exist from the start of a node, before it has registered.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::placement::DiskReport;
use caucus_engine::{Engine, Stats};
use caucus_node_client::PlacementClient;
use caucus_peer::{Hello, Listener, Peers, PeersOptions};
use caucus_planted::Mark;
use caucus_raft::{Host, HostError, HostParts};
use caucus_sync::watch;
use futures::future::BoxFuture;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::activity::ActivityInbox;
use crate::directory::AddressBook;
use crate::disk::DiskUsage;
use crate::fencing::StoredFence;
use crate::last_known::LastKnown;
use crate::placement::{OwnPlacement, PlacementProxy};
use crate::registration::Registration;
use crate::service_probes::ProbeInbox;
use crate::serving::ServingRoles;
use crate::{Error, NodeHooks, NodeParts, NodeSettings, ReportedState, floor, topology};

/// The components that the services of a node share. None of them refers back to the context.
pub(crate) struct NodeContext {
    pub(crate) settings: NodeSettings,
    pub(crate) hooks: NodeHooks,
    pub(crate) storage_id: Bytes,
    /// A random number that distinguishes this process from one on a copy of the data directory.
    pub(crate) process: u64,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) fence: Arc<StoredFence>,
    pub(crate) book: Arc<AddressBook>,
    pub(crate) host: Arc<Host>,
    pub(crate) client: PlacementClient,
    pub(crate) own: Arc<OwnPlacement>,
    pub(crate) proxy: Arc<PlacementProxy>,
    pub(crate) last_known: Arc<LastKnown>,
    pub(crate) registration: Registration,
    pub(crate) roles: Arc<ServingRoles>,
    pub(crate) activity: Arc<ActivityInbox>,
    pub(crate) service_probes: Arc<ProbeInbox>,
    pub(crate) reported: watch::Sender<ReportedState>,
    pub(crate) disk_usage: watch::Sender<DiskUsage>,
    /// Cancelled when the node begins to transfer its leaderships before a stop.
    pub(crate) leaving: CancellationToken,
    /// Cancelled when the node learns that it was removed from the cluster.
    pub(crate) removed: CancellationToken,
    pub(crate) shutdown: CancellationToken,
    pub(crate) tasks: TaskTracker,
}

impl NodeContext {
    pub(crate) fn disk_report(&self, stats: &Stats) -> DiskReport {
        let room_bytes = stats.bulk_room_bytes.unwrap_or(u64::MAX);
        let snapshot_bytes = self.host.refused_snapshot_bytes(room_bytes);
        self.disk_usage.borrow().report(stats, snapshot_bytes)
    }

    /// Opens the stored state. Also returns the listener of the peer port, which is not served yet.
    pub(crate) fn open(parts: NodeParts) -> Result<(Arc<NodeContext>, Box<dyn Listener>), Error> {
        let (settings, engine) = (parts.settings, parts.engine);
        let node = settings.node.map(NonZeroU32::get);
        let hello = Hello::new(&settings.cluster_name, node.unwrap_or(0));
        let options = PeersOptions {
            on_wrong_recipient: || Mark::WrongRecipient.reach(),
            ..PeersOptions::default()
        };
        let peers = Peers::new(parts.net, hello, options);
        peers.set_own_addr(&settings.peer_addr);
        let member = node.filter(|_| parts.cluster_id.is_some());
        let stored_level = parts.cluster_id.as_ref().map(|_| parts.format_level);
        peers.accept_previous_release(stored_level.is_none_or(floor::admits_previous_release));
        if let Some(id) = parts.cluster_id {
            peers.set_cluster_id(id);
        }
        let fence = StoredFence::open(engine.clone(), peers.clone(), member)?;
        let book = AddressBook::open(&settings, engine.clone(), peers.fence().subscribe());
        let book = Arc::new(book.map_err(HostError::from)?);
        let host = Host::open(HostParts {
            engine: engine.clone(),
            peers: peers.clone(),
            directory: book.clone(),
            options: settings.raft.clone(),
            marks: parts.marks,
        })?;
        let client = PlacementClient::new(peers.clone(), settings.seeds.clone());
        client.set_own_addr(&settings.peer_addr);
        book.teach(&client);
        let last_known = LastKnown::open(engine.clone());
        // A link to the wrong node could keep this node from receiving a map.
        if let Some(map) = last_known.map() {
            peers.set_recipients(topology::recipients(&map));
        }
        let own = Arc::<OwnPlacement>::default();
        let id = parts.storage_id.clone();
        let context = NodeContext {
            proxy: PlacementProxy::new(own.clone(), client.clone()),
            last_known,
            registration: Registration::new(
                &settings,
                id,
                stored_level,
                client.clone(),
                peers.clone(),
            ),
            settings,
            process: random_number(&parts.hooks).map_err(Error::System)?,
            hooks: parts.hooks,
            storage_id: parts.storage_id,
            engine,
            peers,
            fence,
            book,
            host,
            client,
            own,
            roles: Arc::default(),
            activity: ActivityInbox::new(),
            service_probes: Arc::default(),
            reported: watch::Sender::default(),
            disk_usage: watch::Sender::default(),
            leaving: CancellationToken::new(),
            removed: CancellationToken::new(),
            shutdown: parts.shutdown,
            tasks: TaskTracker::new(),
        };
        Ok((Arc::new(context), parts.listener))
    }

    /// Runs a task until shutdown.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_until(&self.shutdown, Box::pin(task));
    }

    /// Runs a task until `end` is cancelled. With one type for all tasks, the runtime's code is instantiated once.
    pub(crate) fn spawn_until(&self, end: &CancellationToken, task: BoxFuture<'static, ()>) {
        self.tasks
            .spawn(end.clone().run_until_cancelled_owned(task));
    }
}

pub(crate) fn random_number(hooks: &NodeHooks) -> Result<u64, String> {
    let mut bytes = [0; 8];
    (hooks.random)(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}

/// Returns a monotonic clock that starts at zero.
pub(crate) fn monotonic() -> Arc<dyn Fn() -> Duration + Send + Sync> {
    let origin = Instant::now();
    Arc::new(move || origin.elapsed())
}
