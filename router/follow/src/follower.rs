//! A node's handle to follower mode: the state, its changes, and the client of the source.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use caucus_accounts::{FollowCommand, FollowEnvelope, Following};
use caucus_api::backup::ClusterMetadata;
use caucus_api::forks::{SKIP_MIN, clock_revision};
use caucus_api::placement::OperationResult;
use caucus_api::placement::operate::Operation;
use caucus_node_client::{AuthCache, AuthSnapshot};
use caucus_ring::{ClusterMap, Epoch};
use caucus_router::Router;
use caucus_sync::{Backoff, Mutex};
use prost::Message;
use tokio::time::{Instant, sleep, timeout};

use crate::error::{FollowResult, refused};
use crate::lineage::OwnHistory;
use crate::{
    Connector, DataLineage, FollowError, FollowState, SignInMethods, Source, SourceHead,
    SourceOptions, Ticket,
};

/// The timeout of a request to this cluster.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The first and the longest pause between two reads of the frontier.
const FRONTIER_POLL_MIN: Duration = Duration::from_millis(1);
const FRONTIER_POLL_MAX: Duration = Duration::from_millis(20);

pub(crate) fn deadline() -> Instant {
    Instant::now() + REQUEST_TIMEOUT
}

/// The place of a node's [`Follower`] among the extensions of its accessor.
#[derive(Default)]
pub struct FollowerSlot(pub OnceLock<Follower>);

/// A node's handle to follower mode. Clones are cheap.
#[derive(Clone)]
pub struct Follower {
    pub(crate) router: Router,
    pub(crate) sign_in: SignInMethods,
    /// See [`with_required_credentials`](Self::with_required_credentials).
    pub(crate) requires_credentials: bool,
    accounts: AuthCache,
    connector: Arc<dyn Connector>,
    cached: Arc<Mutex<CachedParts>>,
}

#[derive(Default)]
struct CachedParts {
    /// The decoded state, with the serial number of its record.
    state: (u64, Arc<FollowState>),
    source: Option<(SourceOptions, Arc<dyn Source>)>,
    /// The client of an unfinished [`Follower::inspect_source`].
    candidate: Option<(SourceOptions, Arc<dyn Source>)>,
}

impl Follower {
    /// Creates the handle. The caller must also run [`drive`](Self::drive).
    pub fn new(router: Router, accounts: AuthCache, connector: Arc<dyn Connector>) -> Follower {
        Follower {
            router,
            sign_in: SignInMethods::ALL,
            requires_credentials: false,
            accounts,
            connector,
            cached: Arc::default(),
        }
    }

    /// Sets the credentials that this node can verify; all of them by default.
    #[must_use]
    pub fn with_sign_in(self, sign_in: SignInMethods) -> Follower {
        Follower { sign_in, ..self }
    }

    /// Sets whether this node requires credentials. Its cluster then keeps its own users, roles and authentication setting
    /// while the source has no authentication, because any client of such a source can create an administrator.
    #[must_use]
    pub fn with_required_credentials(self, requires_credentials: bool) -> Follower {
        Follower {
            requires_credentials,
            ..self
        }
    }

    /// Whether another store assigns the revisions, as far as this node knows.
    #[inline]
    pub fn is_active(&self) -> bool {
        let known = self.accounts.now();
        known
            .as_ref()
            .is_some_and(|it| it.accounts().following().is_active)
    }

    /// Returns the state as this node knows it.
    pub fn state(&self) -> Arc<FollowState> {
        let known = self.accounts.now();
        known
            .as_ref()
            .map_or_else(Arc::default, |it| self.decode(it.accounts().following()))
    }

    /// Returns the state as of this call.
    pub async fn current_state(&self) -> Result<Arc<FollowState>, FollowError> {
        Ok(self.decode(self.current_accounts().await?.accounts().following()))
    }

    /// Waits until this node knows of a state that meets a condition.
    pub async fn wait_for(&self, is_met: impl Fn(&FollowState) -> bool) -> Arc<FollowState> {
        let mut changes = self.accounts.subscribe();
        loop {
            let state = self.state();
            if is_met(&state) {
                return state;
            }
            // Cannot fail: `self` holds the channel's sender.
            _ = changes.changed().await;
        }
    }

    /// Like [`wait_for`](Self::wait_for), but fails with [`FollowError::Pending`] after a time.
    pub(crate) async fn wait_within(
        &self,
        limit: Duration,
        is_met: impl Fn(&FollowState) -> bool,
    ) -> FollowResult<Arc<FollowState>> {
        // The request that has changed the state may have returned before this node learned of the change.
        self.current_accounts().await?;
        timeout(limit, self.wait_for(is_met)).await.map_err(|_| {
            let state = self.state();
            let cause = Some(&state.problem).filter(|it| !it.is_empty());
            let cause = cause.map(|it| format!(" ({it})")).unwrap_or_default();
            FollowError::Pending(format!(
                "the cluster is still {}{cause}",
                state.phase().name()
            ))
        })
    }

    /// Returns the revision up to which this cluster has the source's changes, as of this call.
    pub async fn frontier(&self) -> Result<u64, FollowError> {
        Ok(self.router.granted(deadline()).await?.0)
    }

    /// Waits until the frontier has reached a revision. The caller sets the time limit.
    pub async fn reach(&self, revision: u64) -> Result<(), FollowError> {
        let mut backoff = Backoff::gradual(FRONTIER_POLL_MIN, FRONTIER_POLL_MAX);
        while self.router.highest().0 < revision && self.frontier().await? < revision {
            sleep(backoff.next_delay()).await;
        }
        Ok(())
    }

    /// Returns the client of a state's source, which all users on this node share.
    pub fn source(&self, state: &FollowState) -> Result<Arc<dyn Source>, FollowError> {
        let Some(options) = &state.source else {
            return refused("this cluster follows no store");
        };
        let mut cached = self.cached.lock().expect("the mutex is not poisoned");
        if let Some((_, source)) = cached.source.as_ref().filter(|(of, _)| of == options) {
            return Ok(source.clone());
        }
        let source = self.connect(options)?;
        cached.source = Some((options.clone(), source.clone()));
        Ok(source)
    }

    /// Returns the head and the accounts of a store. A repeated call joins the download that an unfinished call has begun.
    pub(crate) async fn inspect_source(
        &self,
        options: &SourceOptions,
    ) -> FollowResult<(SourceHead, Arc<ClusterMetadata>)> {
        let source = {
            let mut cached = self.cached.lock().expect("the mutex is not poisoned");
            let source = match cached.candidate.take() {
                Some((of, source)) if of == *options => source,
                _ => self.connect(options)?,
            };
            cached.candidate = Some((options.clone(), source.clone()));
            source
        };
        let reading = async {
            let (checked, head) = tokio::join!(source.check_endpoints(), source.head(self.id()));
            // A proxy may also be the cause of the head's error.
            let head = checked.and(head)?;
            Ok::<_, FollowError>((head, source.accounts().await?))
        };
        let result = reading.await;
        let mut cached = self.cached.lock().expect("the mutex is not poisoned");
        cached.candidate.take_if(|(of, _)| *of == *options);
        result
    }

    /// Creates a client that is not shared.
    pub(crate) fn connect(&self, options: &SourceOptions) -> FollowResult<Arc<dyn Source>> {
        Ok(self.connector.connect(options)?)
    }

    /// Closes the shared client.
    pub(crate) fn disconnect(&self) {
        self.cached
            .lock()
            .expect("the mutex is not poisoned")
            .source = None;
    }

    fn decode(&self, record: &Following) -> Arc<FollowState> {
        let mut cached = self.cached.lock().expect("the mutex is not poisoned");
        if cached.state.0 != record.serial {
            // Only this crate writes the field, and protobuf ignores the additions of later releases.
            let state = FollowState::decode(record.state.clone()).unwrap_or_default();
            cached.state = (record.serial, Arc::new(state));
        }
        cached.state.1.clone()
    }

    pub(crate) fn known_accounts(&self) -> Option<Arc<AuthSnapshot>> {
        self.accounts.now().clone()
    }

    pub(crate) async fn current_accounts(&self) -> FollowResult<Arc<AuthSnapshot>> {
        let is_current = self.accounts.refresh(deadline()).await;
        let known = self.accounts.now().clone().filter(|_| is_current);
        known.ok_or_else(|| {
            FollowError::Unavailable("the placement group does not respond".to_owned())
        })
    }

    /// Returns a cluster map at least as new as the last change of role.
    pub(crate) async fn current_map(&self) -> FollowResult<Arc<ClusterMap>> {
        let epoch = self.operate(Operation::Follow(Bytes::new())).await?.epoch;
        self.map_after(Epoch(epoch.saturating_sub(1))).await
    }

    pub(crate) async fn map_after(&self, before: Epoch) -> FollowResult<Arc<ClusterMap>> {
        let map = self.router.map_after(before, deadline()).await;
        map.ok_or_else(|| {
            FollowError::Unavailable("this node lacks the current cluster map".to_owned())
        })
    }

    /// Returns this cluster's [`Ticket::follower`].
    pub(crate) fn id(&self) -> u64 {
        self.router.map().map_or(0, |map| map.cluster_id().short())
    }

    pub(crate) fn own_history(&self) -> OwnHistory {
        let (known, lost_nodes) = (self.accounts.now().clone(), self.router.lost_node_count());
        OwnHistory {
            cluster: self.id(),
            generation: known.map_or(0, |it| it.accounts().restores().generation(lost_nodes)),
        }
    }

    /// Returns the current lineage of this cluster's data.
    pub(crate) fn lineage(&self, state: &FollowState) -> Option<DataLineage> {
        state.current_lineage(self.own_history())
    }

    pub(crate) fn now_ms(&self) -> u64 {
        (self.router.options().unix_ms)()
    }

    /// Returns the ticket of this cluster's last attempt to take over.
    pub(crate) fn ticket(&self, state: &FollowState) -> Ticket {
        let map = self.router.map();
        let nodes = map.iter().flat_map(|map| map.nodes());
        let routers = nodes.filter(|node| node.roles.router);
        Ticket {
            follower: self.id(),
            attempt: state.attempt,
            promotions: state
                .promotions
                .saturating_add(u64::from(!state.phase().accepts_writes())),
            diverged_at: state.diverged_at,
            source_id: state.known_source_id(),
            addresses: routers.map(|node| node.client_address.clone()).collect(),
            accounts: None,
            // A former primary adopts this lineage, so it must not include a later restore or recovery.
            lineage: state.recorded_lineage(self.id()),
        }
    }

    /// Changes the current state atomically, and returns the new one. `change` may run several times, and may find its own
    /// effect, because a repeated proposal is superseded by the first one.
    pub(crate) async fn update(
        &self,
        change: impl Fn(&mut FollowState) -> FollowResult,
    ) -> FollowResult<FollowState> {
        Ok(self.update_with_driver(|state, _| change(state)).await?.0)
    }

    /// Like [`update`](Self::update), for the state and the number of the driver.
    pub(crate) async fn update_with_driver(
        &self,
        change: impl Fn(&mut FollowState, &mut u64) -> FollowResult,
    ) -> FollowResult<(FollowState, u64)> {
        loop {
            let known = self.current_accounts().await?;
            let known = known.accounts().following();
            let before = self.decode(known);
            let (mut state, mut driver) = (FollowState::clone(&before), known.driver);
            change(&mut state, &mut driver)?;
            state.count_retired_secrets(&before);
            if state == *before && driver == known.driver {
                return Ok((state, driver));
            }
            let record = Following {
                driver,
                // The margin keeps the limit above a forced promotion that has just reached the clock revision.
                switched_at: clock_revision(self.now_ms()).saturating_add(SKIP_MIN),
                ..state.record(known)
            };
            match self.propose(driver, FollowCommand::Set(record)).await {
                Err(FollowError::Superseded) => {}
                proposed => return proposed.map(|()| (state, driver)),
            }
        }
    }

    /// Sends a request to the placement leader.
    pub(crate) async fn operate(&self, operation: Operation) -> FollowResult<OperationResult> {
        let result = self.router.operate(operation, deadline()).await;
        result.map_err(|error| FollowError::Unavailable(error.to_string()))
    }

    /// Sends a command to the catalog.
    pub(crate) async fn propose(&self, driver: u64, command: FollowCommand) -> FollowResult {
        let command = Some(command);
        let request = FollowEnvelope { driver, command }.encode_to_vec();
        let result = self.operate(Operation::Follow(request.into())).await?;
        match result.refusal.as_str() {
            "" => Ok(()),
            "stale_plan" => Err(FollowError::Superseded),
            _ => refused(result.detail),
        }
    }
}
