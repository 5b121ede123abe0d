//! The authorizing handle that all protocol servers use.

use std::fmt;
use std::sync::{Arc, OnceLock};

use caucus_activity::Activity;
use caucus_node_client::AuthCache;
use caucus_router::Router;
use caucus_tls::LogBudget;

use crate::extensions::Extensions;
use crate::limits::RequestScope;
use crate::progress::ProgressCache;
use crate::quotas::QuotaMeters;
use crate::{AccessPolicy, Audit, CallerIdentity, Passwords, UsageTracker};

/// A router that acts for one principal and enforces its permissions (`access`). Clones are cheap.
#[derive(Clone)]
pub struct Accessor {
    pub(crate) shared: Arc<AccessorShared>,
    pub(crate) caller: Arc<CallerIdentity>,
    /// The user's request that the operations of this handle belong to.
    pub(crate) request: Option<Arc<RequestScope>>,
}

pub(crate) struct AccessorShared {
    pub(crate) router: Router,
    pub(crate) auth_cache: AuthCache,
    pub(crate) audit: Option<Audit>,
    pub(crate) policy: AccessPolicy,
    pub(crate) passwords: Passwords,
    pub(crate) authentication_log: LogBudget,
    pub(crate) denial_log: LogBudget,
    pub(crate) account: UsageTracker,
    pub(crate) progress: ProgressCache,
    pub(crate) quotas: QuotaMeters,
    pub(crate) activity: OnceLock<Arc<Activity>>,
    extensions: Extensions,
}

impl Accessor {
    /// Like [`with_policy`](Self::with_policy), with the default policy.
    pub fn new(router: Router, auth_cache: AuthCache, audit: Option<Audit>) -> Accessor {
        Accessor::with_policy(router, auth_cache, audit, AccessPolicy::default())
    }

    /// Creates an anonymous handle. A node shares one between all protocols; its own work uses
    /// [`as_system`](Self::as_system).
    pub fn with_policy(
        router: Router,
        auth_cache: AuthCache,
        audit: Option<Audit>,
        policy: AccessPolicy,
    ) -> Accessor {
        Accessor {
            shared: Arc::new(AccessorShared {
                router,
                auth_cache,
                audit,
                policy,
                passwords: Passwords::default(),
                authentication_log: LogBudget::default(),
                denial_log: LogBudget::default(),
                account: UsageTracker::default(),
                progress: ProgressCache::default(),
                quotas: QuotaMeters::default(),
                activity: OnceLock::new(),
                extensions: Extensions::default(),
            }),
            caller: Arc::default(),
            request: None,
        }
    }

    /// The node's access policy.
    #[inline]
    pub fn policy(&self) -> &AccessPolicy {
        &self.shared.policy
    }

    /// The node's only value of type `T`, which is created on first use. Dependent crates keep their per-node state here.
    pub fn extension<T: Default + Send + Sync + 'static>(&self) -> &T {
        self.shared.extensions.get()
    }
}

impl fmt::Debug for Accessor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Frontend").finish_non_exhaustive()
    }
}
