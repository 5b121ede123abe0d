//! Authentication and authorization.
//!
//! ```text
//!  request ─▶ entry: token, password, certificate ─▶ Frontend of a principal
//!                                                       │ get, write, txn, watches, … (guard, leases)
//!                                                       ▼
//!                                      action ─▶ permissions from the auth_cache ─▶ Router
//! ```
//!
//! Protocols and recipes reach the router only through the methods of this crate, so a new route cannot skip the permission
//! check. Every [`Accessor`] has a principal, which is anonymous until `admit` authenticates a client. Only
//! [`Accessor::as_system`] bypasses the checks.
//!
//! A denied request is checked again with the newest users and roles, so a granted permission applies on all nodes at once.
//! A revoked permission is gone on every node, even on one that has missed the change (`revocation.rs`).

mod accessor;
mod accounts;
mod activity;
mod admission;
mod alarms;
mod audit;
mod auth_action;
mod budget;
pub mod changes;
mod combined;
mod connections;
mod contents;
mod disconnects;
mod entry;
mod event_gaps;
mod execute;
mod extensions;
mod following;
mod forwarding;
mod guard;
mod holds;
mod incarnation;
mod json;
mod latched;
mod leases;
mod limits;
mod metrics;
mod network;
mod observation;
mod paging;
mod passwords;
mod policy;
mod principal;
mod progress;
mod quotas;
mod recovery;
mod restore;
mod revocation;
mod role_filter;
mod routes;
mod sasl;
mod seal;
mod sessions;
mod split_points;
mod standby;
mod stops;
mod tokens;
mod users;
mod watches;
mod znode_acls;

use std::net::SocketAddr;
use std::sync::Arc;

use caucus_accounts::{Access, ClusterPrivilege};
use caucus_api::shard::Txn;
pub use caucus_node_client::AuthCache;
use caucus_router::{Denial, Error, Outcome, Reason};
use caucus_tls::LogBudget;
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};

pub use self::accessor::Accessor;
pub use self::accounts::{AccountChangeError, AccountSelector};
pub use self::activity::{RequestTiming, attempt_threshold};
pub use self::admission::{AdmissionClass, AdmissionGate, AdmissionPermit, AdmissionTimeout};
pub use self::audit::Audit;
pub use self::auth_action::AuthAction;
pub use self::budget::{BudgetReservation, ConnectionBudget, RequestCharge};
pub use self::combined::CombinedTxn;
pub use self::connections::{
    ClientConnections, ClientPort, ConnectionPermit, ConnectionSlot, PortLimiter,
};
pub use self::contents::{BackupSelection, ContentsError};
pub use self::disconnects::{is_closed_by_client, log_disconnect, log_routine_disconnect};
pub use self::entry::{CachedAuth, Encrypted, Peer, cookie};
pub use self::execute::ExecutedTxn;
pub use self::forwarding::{ForwardPermit, ForwardedAction};
pub use self::latched::LatchedUpdate;
pub use self::limits::{LeaseSlot, StepCharge, Upkeep, UserCounters, WatchPermit};
pub(crate) use self::limits::{StepDemand, UsageTracker};
pub use self::metrics::describe as describe_metrics;
pub use self::network::Network;
pub use self::observation::{ObservedCluster, REPORT_TIMEOUT};
pub(crate) use self::passwords::Passwords;
pub use self::passwords::is_verifiable;
pub use self::policy::AccessPolicy;
pub(crate) use self::principal::{CallerIdentity, Principal};
pub use self::progress::{PendingProgress, ProgressTimer};
pub use self::quotas::{ObservedQuota, QuotaObserver};
pub use self::restore::{
    EntryGuard, EntryWriter, RESTORED_REVISION_MAX, RestoreError, RestoredMetadata,
};
pub use self::role_filter::{ReadScope, RoleFilter};
pub use self::sasl::{SASL_REALM, SaslSignIn, sasl_digest};
pub use self::seal::RequestSeal;
pub(crate) use self::sessions::Credential;
pub use self::sessions::SESSION_S;
pub use self::split_points::SplitPointsError;
pub use self::stops::StopError;
pub use self::users::PasswordUpdate;
pub use self::watches::Watches;

impl Accessor {
    #[inline]
    fn for_caller(&self, caller: Arc<CallerIdentity>) -> Accessor {
        Accessor {
            shared: self.shared.clone(),
            caller,
            request: None,
        }
    }

    fn acting_as(&self, principal: Principal, from: Option<SocketAddr>) -> Accessor {
        let (users, cache) = (&self.shared.account, &self.shared.auth_cache);
        let usage = match principal {
            Principal::AnonymousUser => Some(users.anonymous()),
            _ => principal.name().map(|name| users.of(name, cache)),
        };
        self.for_caller(Arc::new(CallerIdentity {
            principal,
            from,
            usage,
            is_quota_exempt: false,
            acl_options: Default::default(),
        }))
    }

    /// Returns a handle with every permission, for the node's background work and for work shared by clients that are
    /// already authorized.
    #[must_use]
    pub fn as_system(&self) -> Accessor {
        self.acting_as(Principal::System, None)
    }

    /// The identity on whose behalf this handle acts.
    #[inline]
    pub(crate) fn principal(&self) -> &Principal {
        &self.caller.principal
    }

    /// The user name, if the principal is a user. A client of an anonymous network is the user `anonymous`.
    pub fn user_name(&self) -> Option<&str> {
        self.principal().name()
    }

    /// The name under which the accounts store the principal. A client of an anonymous network has none, even if a user
    /// is called `anonymous`.
    pub fn account_name(&self) -> Option<&str> {
        self.user_name().filter(|_| !self.is_anonymous())
    }

    /// Whether the principal is a client without verified credentials: the user `anonymous`, or any such client while
    /// authentication is disabled. Passwords and tokens are not verified then, but client certificates are.
    #[inline]
    pub fn is_anonymous(&self) -> bool {
        matches!(
            self.principal(),
            Principal::Anonymous(_) | Principal::AnonymousUser
        )
    }

    #[inline]
    fn is_system(&self) -> bool {
        matches!(self.principal(), Principal::System | Principal::Restore(_))
    }

    /// Logs why a client was rejected, at a limited rate. Failed authentication and missing permissions have separate
    /// budgets.
    fn log_denial(&self, user: Option<&str>, denial: &Denial) {
        let (budget, what) = match denial {
            Denial::NoRight(_) => (&self.shared.denial_log, "permission denied"),
            Denial::NotSignedIn
            | Denial::UnknownCommonName(_)
            | Denial::BadToken
            | Denial::BadPassword
            | Denial::Crowded => (&self.shared.authentication_log, "authentication failed"),
        };
        self.log_refusal(budget, what, user, &denial.to_string());
    }

    fn log_refusal(&self, budget: &LogBudget, what: &str, user: Option<&str>, reason: &str) {
        const TEXT_BYTES_MAX: usize = 1024;
        let user = user.map(|user| audit::text_prefix(user, TEXT_BYTES_MAX));
        let reason = audit::text_prefix(reason, TEXT_BYTES_MAX);
        if let Some(suppressed) = budget.admit(self.caller.from, reason) {
            let from = self.caller.from.map(tracing::field::display);
            tracing::warn!(from, user, reason, suppressed, "client refused: {what}");
        }
    }

    /// Whether authentication is enabled. Returns `true` until the accounts are loaded.
    #[inline]
    pub fn is_auth_enabled(&self) -> bool {
        let known = self.shared.auth_cache.now();
        known
            .as_ref()
            .is_none_or(|known| self.policy().is_auth_enabled(known.accounts()))
    }

    /// Whether clients must be identified, for authorization or for the audit log.
    #[inline]
    pub fn identifies_clients(&self) -> bool {
        self.is_audited() || self.is_auth_enabled()
    }

    /// Rejects an action that the principal may not perform.
    ///
    /// # Errors
    ///
    /// [`Reason::Denied`], [`Reason::Limited`] for a denial beyond the rate limit, or the permissions cannot be loaded.
    pub async fn allow(&self, auth_action: AuthAction<'_>, deadline: Instant) -> Result<(), Error> {
        if self.is_behind() {
            self.catch_up(auth_action, deadline).await?;
        }
        match self.judge(&auth_action) {
            Some(Ok(())) => Ok(()),
            _ => self.allow_after_refresh(auth_action, deadline).await,
        }
    }

    /// Like `allow`, for a cluster privilege.
    async fn require(&self, privilege: ClusterPrivilege, deadline: Instant) -> Result<(), Error> {
        let auth_action = AuthAction::ClusterPrivilege(privilege);
        self.allow(auth_action, deadline).await
    }

    /// Like `enter_step`, for a step that transfers no keys or values.
    async fn enter(&self, auth_action: AuthAction<'_>, deadline: Instant) -> Result<(), Error> {
        self.enter_step(auth_action, StepDemand::Control(None), deadline)
            .await
            .map(drop)
    }

    /// Like `enter`, for any user's step that maintains a lease.
    async fn enter_upkeep(&self, upkeep: Upkeep, deadline: Instant) -> Result<(), Error> {
        let demand = StepDemand::Control(Some(upkeep));
        self.enter_step(AuthAction::SignedIn, demand, deadline)
            .await
            .map(drop)
    }

    /// Like `enter_step`, for the read of one key.
    fn enter_get<'a>(
        &'a self,
        key: &'a [u8],
        deadline: Instant,
    ) -> impl Future<Output = Result<StepCharge, Error>> {
        self.enter_step(
            AuthAction::Key(Access::Read, key),
            StepDemand::Get(key),
            deadline,
        )
    }

    /// Like `enter_step`, for a transaction.
    async fn enter_txn(&self, txn: &Txn, deadline: Instant) -> Result<StepCharge, Error> {
        let checked = self.checked_txn(txn);
        let entered = self.enter_step(AuthAction::Txn(txn), StepDemand::Txn(txn), deadline);
        let mut charge = entered.await?;
        charge.txn = Some(checked);
        Ok(charge)
    }

    /// Like `allow`, and admits the step under the user's limits. Also rejects a read of keys that a follower hides.
    async fn enter_step(
        &self,
        auth_action: AuthAction<'_>,
        demand: StepDemand<'_>,
        deadline: Instant,
    ) -> Result<StepCharge, Error> {
        if self.is_behind() || !self.is_plainly_allowed(&auth_action) {
            self.allow_step(auth_action, deadline).await?;
        }
        let charge = self
            .admit_step(demand, auth_action.is_write(), deadline)
            .await?;
        // A revocation does not wait for the steps in the cost queues.
        if charge.has_waited {
            self.allow_step(auth_action, deadline).await?;
        }
        Ok(charge)
    }

    fn allow_step<'a>(
        &'a self,
        auth_action: AuthAction<'a>,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.allow(auth_action, deadline).await?;
            if let AuthAction::Key(Access::Read, _) | AuthAction::Range(Access::Read, ..) =
                auth_action
            {
                self.check_readable()?;
            }
            Ok(())
        })
    }

    /// Whether the cached accounts allow an action, and hide no keys.
    #[inline]
    fn is_plainly_allowed(&self, auth_action: &AuthAction<'_>) -> bool {
        let known = self.shared.auth_cache.now();
        let known = known.as_deref();
        matches!(self.judge_with(known, auth_action), Some(Ok(())))
            && !known.is_some_and(|known| known.accounts().following().hides_data)
    }

    /// Checks an action against the cached accounts. Returns `None` if they are not loaded yet.
    #[inline]
    pub fn judge(&self, auth_action: &AuthAction<'_>) -> Option<Result<(), Denial>> {
        let known = self.shared.auth_cache.now();
        self.judge_with(known.as_deref(), auth_action)
    }

    #[inline]
    fn judge_with(
        &self,
        known: Option<&caucus_node_client::AuthSnapshot>,
        auth_action: &AuthAction<'_>,
    ) -> Option<Result<(), Denial>> {
        let is_valid =
            |accounts: &_, name: &_, credential| self.is_valid(accounts, name, credential);
        self.principal()
            .judge(self.policy(), known, auth_action, is_valid)
    }

    #[cold]
    fn allow_after_refresh<'a>(
        &'a self,
        auth_action: AuthAction<'a>,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let outcome = match auth_action.is_write() {
                true => Outcome::NotApplied,
                false => Outcome::Read,
            };
            // A denial costs a request to the placement group, so the rate limit applies first.
            if let Some(Err(Denial::NoRight(_))) = self.judge(&auth_action)
                && let Err(error) = self.charge_denial(auth_action.is_write())
            {
                self.audit_denial(&auth_action).await;
                return Err(error);
            }
            loop {
                let is_new = self.shared.auth_cache.refresh(deadline).await;
                let reason = match self.judge(&auth_action) {
                    Some(Ok(())) => return Ok(()),
                    // Authentication requires this user, so only a cluster that is being created lacks it.
                    Some(Err(Denial::UnknownCommonName(name))) if name == caucus_accounts::ROOT => {
                        Reason::Unavailable("the cluster is still being created".to_owned())
                    }
                    Some(Err(denial)) => {
                        self.log_denial(self.principal().name(), &denial);
                        Reason::Denied(denial)
                    }
                    None if is_new || Instant::now() >= deadline => {
                        let why = "cannot load permissions: placement group unavailable".to_owned();
                        Reason::Unavailable(why)
                    }
                    None => {
                        sleep(std::time::Duration::from_millis(50)).await;
                        continue;
                    }
                };
                self.audit_denial(&auth_action).await;
                return Err(Error { reason, outcome });
            }
        })
    }
}

fn not_applied(reason: Reason) -> Error {
    let outcome = Outcome::NotApplied;
    Error { reason, outcome }
}

fn unavailable(why: impl ToString, outcome: Outcome) -> Error {
    let reason = Reason::Unavailable(why.to_string());
    Error { reason, outcome }
}
