//! Registrations that maintain themselves.

use std::sync::Arc;
use std::time::Duration;

use caucus_http_types::services::{ServiceRegister, ServiceStatus};
use caucus_sync::Backoff;
use tokio::sync::{Mutex, watch};
use tokio::task::AbortHandle;
use tokio::time::timeout;

use super::instance::{InstanceClient, taken};
use super::owner::InstanceOwner;
use super::refusal;
use crate::{Error, clock};

/// The first pause after a transient failure.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The longest such pause of an instance that sends heartbeats.
const HEARTBEAT_RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);
/// The longest time for which a deregistration waits for a running renewal.
const RENEWAL_WAIT_MAX: Duration = Duration::from_secs(2);
/// The server's limit for a note or a reason. A longer one would fail every later renewal, so the client rejects it.
const TEXT_BYTES_MAX: usize = 1024;

/// The outcome of the latest renewal of a registration.
#[derive(Debug, Clone)]
pub enum RegistrationState {
    /// The first attempt to register has not ended.
    Pending,
    /// The registration with this revision holds the ID.
    Registered(u64),
    /// A successor holds the ID. The instance registers again if the ID becomes absent.
    Superseded,
    /// The renewal failed, and will be repeated.
    Failed(Arc<Error>),
}

impl RegistrationState {
    fn of(revision: Option<u64>) -> RegistrationState {
        revision.map_or(Self::Superseded, Self::Registered)
    }

    /// Whether the states are equal, apart from the details of an error.
    fn is_like(&self, other: &RegistrationState) -> bool {
        match (self, other) {
            (Self::Registered(own), Self::Registered(other)) => own == other,
            (Self::Failed(own), Self::Failed(other)) => own.code() == other.code(),
            _ => std::mem::discriminant(self) == std::mem::discriminant(other),
        }
    }
}

/// An open registration. It sends three heartbeats per TTL, or reads its instance regularly if that has a health
/// check. It outlasts any outage, and registers again with its status and maintenance if its ID is absent.
///
/// A drop ends the renewals, but only [`deregister`](Self::deregister) removes the instance at once.
#[derive(Debug)]
pub struct ServiceRegistration {
    shared: Arc<SharedRegistration>,
    state: watch::Receiver<RegistrationState>,
    keeper: AbortHandle,
}

#[derive(Debug)]
struct SharedRegistration {
    /// Each renewal holds the lock, so that an earlier status cannot overtake a later one.
    owner: Mutex<InstanceOwner>,
    state: watch::Sender<RegistrationState>,
}

impl ServiceRegistration {
    pub(super) async fn open(
        instance: InstanceClient,
        body: ServiceRegister,
    ) -> Result<ServiceRegistration, Error> {
        let mut owner = InstanceOwner::new(instance, body);
        let due = clock::now() + owner.interval();
        let state = RegistrationState::of(owner.renew(None).await?);
        Ok(ServiceRegistration::start(owner, state, due))
    }

    pub(super) fn open_in_background(
        instance: InstanceClient,
        body: ServiceRegister,
    ) -> ServiceRegistration {
        let owner = InstanceOwner::new(instance, body);
        ServiceRegistration::start(owner, RegistrationState::Pending, Duration::ZERO)
    }

    fn start(owner: InstanceOwner, state: RegistrationState, due: Duration) -> ServiceRegistration {
        let (ttl, interval) = (owner.ttl(), owner.interval());
        let (sender, state) = watch::channel(state);
        let shared = Arc::new(SharedRegistration {
            owner: Mutex::new(owner),
            state: sender,
        });
        let keeper = tokio::spawn(shared.clone().keep_registered(ttl, interval, due));
        ServiceRegistration {
            shared,
            state,
            keeper: keeper.abort_handle(),
        }
    }

    /// Returns the current state.
    pub fn state(&self) -> RegistrationState {
        self.state.borrow().clone()
    }

    /// Waits until the state differs from the one that this method returned last, and returns it. Cancel safe.
    pub async fn changed(&mut self) -> RegistrationState {
        let changed = self.state.changed().await;
        changed.expect("the registration holds the sender");
        self.state.borrow_and_update().clone()
    }

    /// Completes when a renewal has found a successor. Cancel safe.
    pub async fn superseded(&self) {
        let mut state = self.state.clone();
        let found = state.wait_for(|state| matches!(state, RegistrationState::Superseded));
        found.await.expect("the registration holds the sender");
    }

    /// Reports a status now, and in all later heartbeats. The next probe replaces the status of a checked instance.
    ///
    /// After a transient error, a later renewal reports the status. A successor causes `condition_failed`.
    pub async fn set_status(&self, status: ServiceStatus, note: &str) -> Result<(), Error> {
        check_length("note", note)?;
        self.update(|owner| owner.set_status(status, note)).await
    }

    /// Starts maintenance with a reason, or ends it with `None`. The errors are those of [`set_status`](Self::set_status).
    /// A change that the cluster refuses is not repeated.
    ///
    /// A reason does not replace an operator's maintenance, but `None` ends that too.
    pub async fn set_maintenance(&self, reason: Option<&str>) -> Result<(), Error> {
        check_length("reason", reason.unwrap_or_default())?;
        self.update(|owner| owner.set_maintenance(reason)).await
    }

    async fn update(&self, change: impl FnOnce(&mut InstanceOwner)) -> Result<(), Error> {
        let mut owner = self.shared.owner.lock().await;
        change(&mut owner);
        let revision = owner.renew(None).await?;
        self.shared.publish(RegistrationState::of(revision));
        revision.map(drop).ok_or_else(taken)
    }

    /// Removes the instance unless a successor holds its ID, and returns whether this registration still held it.
    pub async fn deregister(self) -> Result<bool, Error> {
        // A cancelled registration request could take effect after the deregistration.
        let idle = timeout(RENEWAL_WAIT_MAX, self.shared.owner.lock()).await;
        self.keeper.abort();
        let mut owner = match idle {
            Ok(owner) => owner,
            Err(_) => self.shared.owner.lock().await,
        };
        owner.deregister().await
    }
}

impl Drop for ServiceRegistration {
    fn drop(&mut self) {
        self.keeper.abort();
    }
}

impl SharedRegistration {
    fn publish(&self, state: RegistrationState) {
        self.state.send_if_modified(|current| {
            let is_new = !current.is_like(&state);
            *current = state;
            is_new
        });
    }

    /// The interval counts from the start of a renewal, so a slow one does not delay the next.
    async fn keep_registered(
        self: Arc<Self>,
        ttl: Option<Duration>,
        interval: Duration,
        mut due: Duration,
    ) {
        let pause_max = ttl.map_or(interval, |_| interval.min(HEARTBEAT_RETRY_PAUSE_MAX));
        let mut backoff = Backoff::new(RETRY_PAUSE, pause_max);
        loop {
            clock::sleep_until(due).await;
            let mut owner = self.owner.lock().await;
            due = clock::now() + interval;
            match owner.renew(ttl).await {
                Ok(revision) => {
                    backoff.reset();
                    self.publish(RegistrationState::of(revision));
                }
                Err(error) => {
                    tracing::warn!(%error, "the renewal of a service registration failed");
                    if error.is_retryable() {
                        due = clock::now() + backoff.next_delay();
                    }
                    self.publish(RegistrationState::Failed(Arc::new(error)));
                }
            }
        }
    }
}

fn check_length(name: &str, text: &str) -> Result<(), Error> {
    if text.len() <= TEXT_BYTES_MAX {
        return Ok(());
    }
    let detail = format!("`{name}` may have at most {TEXT_BYTES_MAX} bytes");
    Err(refusal("invalid_request", detail))
}
