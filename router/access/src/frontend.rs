//! The authorizing handle that all protocol servers use.

use std::fmt;
use std::sync::Arc;

use caucus_client::Roster;
use caucus_router::Router;
use caucus_tls::LogBudget;

use crate::extensions::Extensions;
use crate::quiet::Quiet;
use crate::{Account, Audit, Caller, Passwords};

/// A router that acts for one principal and enforces its permissions (`access`). Clones are cheap.
#[derive(Clone)]
pub struct Frontend {
    pub(crate) shared: Arc<Shared>,
    pub(crate) caller: Arc<Caller>,
}

pub(crate) struct Shared {
    pub(crate) router: Router,
    pub(crate) roster: Roster,
    pub(crate) audit: Option<Audit>,
    pub(crate) passwords: Passwords,
    pub(crate) authentication_log: LogBudget,
    pub(crate) denial_log: LogBudget,
    pub(crate) account: Account,
    pub(crate) quiet: Quiet,
    extensions: Extensions,
}

impl Frontend {
    /// Creates an anonymous handle. A node shares one between all protocols; its own work uses
    /// [`as_system`](Self::as_system).
    pub fn new(router: Router, roster: Roster, audit: Option<Audit>) -> Frontend {
        Frontend {
            shared: Arc::new(Shared {
                router,
                roster,
                audit,
                passwords: Passwords::default(),
                authentication_log: LogBudget::default(),
                denial_log: LogBudget::default(),
                account: Account::default(),
                quiet: Quiet::default(),
                extensions: Extensions::default(),
            }),
            caller: Arc::default(),
        }
    }

    /// The node's only value of type `T`, which is created on first use. Dependent crates keep their per-node state here.
    pub fn extension<T: Default + Send + Sync + 'static>(&self) -> &T {
        self.shared.extensions.get()
    }
}

impl fmt::Debug for Frontend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Frontend").finish_non_exhaustive()
    }
}
