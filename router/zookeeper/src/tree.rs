//! The state that all connections of a node share.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_access::{Accessor, AdmissionGate};
use caucus_api::shard::{ZnodeStep, Znodes, ZnodesDone};
use caucus_api::txn::TxnBuilder;
use caucus_api::{ProblemKind, TxnOp, TxnOpResponse, ZnodeRefusal, ZnodeStepKind, znode};
use caucus_ring::Revision;
use caucus_sync::atomic::{AtomicU64, Ordering};
use caucus_zookeeper_wire::Code;
use tokio::time::Instant;

use super::failure::{ZkFailure, refused};
use super::keepalive::Sessions;
use super::metrics::Meters;
use super::serve::Options;
use super::statistics::Statistics;
use super::usage::SizeCache;
use super::watches::TreeWatch;

/// The error of a write whose znode a routing rule assigns to another group than its tree.
const DIVIDED: Code = Code::Unimplemented;

/// A znode tree, as served by this node.
pub(super) struct ZnodeTree {
    /// The node's own frontend, which is not bound to a client.
    pub(super) accessor: Accessor,
    pub(super) gate: AdmissionGate,
    pub(super) options: Options,
    /// The prefix of all keys of the tree.
    pub(super) root: Bytes,
    pub(super) sessions: Sessions,
    pub(super) lane: Arc<TreeWatch>,
    pub(super) meters: Meters,
    pub(super) statistics: Statistics,
    pub(super) size: SizeCache,
    pub(super) started: Instant,
    connections: AtomicU64,
}

impl ZnodeTree {
    pub(super) fn new(accessor: Accessor, options: Options) -> ZnodeTree {
        let root = znode::root(&options.tree);
        ZnodeTree {
            lane: Arc::new(TreeWatch::new(&accessor, root.clone())),
            root,
            gate: accessor.extension::<AdmissionGate>().clone(),
            accessor,
            options,
            sessions: Sessions::default(),
            meters: Meters::default(),
            statistics: Statistics::default(),
            size: SizeCache::default(),
            started: Instant::now(),
            connections: AtomicU64::new(0),
        }
    }

    /// Allocates the number of a new connection.
    pub(super) fn count(&self) -> u64 {
        self.connections.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn now_ms(&self) -> u64 {
        (self.accessor.options().unix_ms)()
    }

    /// Returns the deadline for an operation of a session with the timeout `session_timeout`.
    pub(super) fn deadline(&self, session_timeout: Duration) -> Instant {
        Instant::now() + session_timeout.min(self.accessor.options().timeout_max)
    }

    /// Limits a client's zxid to the granted revisions. A read trusts its minimum revision, which then becomes the
    /// highest revision of the whole node.
    pub(super) async fn clamp_zxid(
        &self,
        zxid: u64,
        deadline: Instant,
    ) -> Result<u64, caucus_router::Error> {
        if zxid <= self.accessor.highest().0 {
            return Ok(zxid);
        }
        Ok(zxid.min(self.accessor.granted(deadline).await?.0))
    }

    /// Fails at once on a node without a cluster map, so that a client tries another node.
    pub(super) fn check_map(&self) -> Result<(), ZkFailure> {
        let no_map = || ZkFailure::Disconnect("the node has no cluster map yet".to_owned());
        self.accessor.map().map(drop).ok_or_else(no_map)
    }

    /// Creates the built-in znodes if they are missing, and returns a revision at which they exist.
    pub(super) async fn found(&self, deadline: Instant) -> Result<u64, ZkFailure> {
        self.check_map()?;
        let top = znode::key(&self.root, b"/");
        let accessor = self.accessor.as_system();
        let there = accessor.get(top, true, Revision(0), deadline).await?;
        if there.record.is_some() {
            return Ok(there.revision.0);
        }
        let step = ZnodeStep {
            kind: ZnodeStepKind::Found as i32,
            ..ZnodeStep::default()
        };
        let operation = self.as_superuser(vec![step]);
        let done = write(&self.accessor.as_system(), vec![operation], deadline).await;
        let done = done.map_err(|failure| match failure == ZkFailure::Code(DIVIDED) {
            true => ZkFailure::Disconnect("a routing rule divides the tree".to_owned()),
            false => failure,
        })?;
        match done.first().map(|(_, done)| done.refusal()) {
            Some(ZnodeRefusal::None) => Ok(done[0].0),
            Some(ZnodeRefusal::Occupied) => {
                let root = String::from_utf8_lossy(&self.root);
                Err(ZkFailure::Disconnect(format!(
                    "the prefix {root} contains keys that are not znodes"
                )))
            }
            refusal => Err(refused(refusal.unwrap_or(ZnodeRefusal::Invalid))),
        }
    }

    /// Wraps steps in a superuser operation without a session.
    pub(super) fn as_superuser(&self, steps: Vec<ZnodeStep>) -> Znodes {
        Znodes {
            root: self.root.clone(),
            now_ms: self.now_ms(),
            is_super: true,
            steps,
            ..Znodes::default()
        }
    }
}

/// Executes the units in order, in one log entry, and returns the revision and the result of each.
pub(super) async fn write(
    accessor: &Accessor,
    units: Vec<Znodes>,
    deadline: Instant,
) -> Result<Vec<(u64, ZnodesDone)>, ZkFailure> {
    let count = units.len();
    if count == 0 {
        return Ok(Vec::new());
    }
    let mut txn = TxnBuilder::new();
    for unit in units {
        txn = txn.operation(TxnOp::Znodes(Znodes {
            in_series: true,
            ..unit
        }));
    }
    let done = accessor.txn(txn.build(), None, deadline).await?.done;
    if let Some(problem) = &done.problem {
        let why = format!("the transaction failed: {:?}", problem.kind());
        return Err(match problem.kind() {
            // A reconnect does not help a request that exceeds a limit.
            ProblemKind::TooManyBytes | ProblemKind::TooManyKeys | ProblemKind::TooLarge => {
                ZkFailure::Code(Code::SystemError)
            }
            ProblemKind::KeyNotFound => ZkFailure::Code(DIVIDED),
            _ => ZkFailure::Disconnect(why),
        });
    }
    let responses = (done.revision..).zip(done.responses);
    let responses = responses.map(|(revision, response)| match response.response {
        // A refusal of a later release would otherwise read as `None`, which is a success.
        Some(TxnOpResponse::Znodes(done)) if ZnodeRefusal::try_from(done.refusal).is_ok() => {
            Some((revision, done))
        }
        _ => None,
    });
    match responses.collect::<Option<Vec<_>>>() {
        Some(responses) if responses.len() == count => Ok(responses),
        _ => Err(ZkFailure::Disconnect(
            "unexpected response to a write".to_owned(),
        )),
    }
}
