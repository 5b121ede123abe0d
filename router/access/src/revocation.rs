//! Repeats the permission check of a request during which the accounts change (router/protocols/revocation.md).

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::time::Duration;

use caucus_accounts::{Access, ClusterPrivilege};
use caucus_api::Failure;
use caucus_api::shard::Txn;
use caucus_api::txn::has_changed;
use caucus_router::{
    Authorization, BatchOpResponse, Denial, Error, Op, Outcome, Reason, Transacted,
};
use caucus_sync::Backoff;
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep, timeout_at};

use crate::auth_action::of_write;
use crate::{Accessor, AuthAction, Principal, unavailable};

/// The time for which a cluster privilege waits for newer accounts. A group recovery must work even if they are lost.
const PRIVILEGE_WAIT: Duration = Duration::from_secs(1);
/// The time for which a request that works without the placement group waits for its response.
const OPTIONAL_REFRESH_WAIT: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The action that covers every operation on keys.
pub(crate) const ALL_KEYS: AuthAction<'static> = AuthAction::Range(Access::ReadWrite, &[], &[]);

/// What a later permission check of a transaction needs.
pub(crate) struct CheckedTxn {
    /// The operations that required permission, or `None` if the principal could access all keys.
    txn: Option<Box<Txn>>,
    /// The version that the cache enforced before the first check.
    version: u64,
}

impl Accessor {
    /// Whether the node has heard of newer accounts than those that would authorize this principal.
    #[inline]
    pub(crate) fn is_behind(&self) -> bool {
        self.shared.auth_cache.is_behind() && !self.is_system()
    }

    /// Waits until the node has the accounts that it has heard of.
    #[cold]
    pub(crate) fn catch_up(
        &self,
        action: AuthAction<'_>,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), Error>> {
        let is_privilege = matches!(action, AuthAction::ClusterPrivilege(_));
        let outcome = if action.is_write() {
            Outcome::NotApplied
        } else {
            Outcome::Read
        };
        Box::pin(async move {
            let caught_up = self.shared.auth_cache.caught_up();
            if is_privilege {
                _ = timeout_at(deadline.min(Instant::now() + PRIVILEGE_WAIT), caught_up).await;
                return Ok(());
            }
            let why = "cannot load permissions: no reachable node has the latest users and roles";
            let waited = timeout_at(deadline, caught_up).await;
            waited.map_err(|_| unavailable(why, outcome))
        })
    }

    /// Checks an admitted action again. The loss of [`ALL_KEYS`] alone is a retryable error.
    #[inline]
    pub(crate) fn denial_of(&self, action: &AuthAction<'_>) -> Option<Reason> {
        Some(match (self.judge(action)?.err()?, action) {
            // The request's own keys are unknown here, and may still be permitted. A retry checks them.
            (Denial::NoRight(_), AuthAction::Range(Access::ReadWrite, [], [])) => {
                Reason::Busy(Failure::OUTDATED_ACCOUNTS.to_owned())
            }
            (denial, _) => Reason::Denied(denial),
        })
    }

    /// Fails if the principal has lost the permission for a read whose result is about to be returned. The result's frames have
    /// announced every change of the accounts that precedes its values.
    pub async fn check_result(
        &self,
        action: AuthAction<'_>,
        deadline: Instant,
    ) -> Result<(), Error> {
        if self.is_behind() {
            self.catch_up(action, deadline).await?;
        }
        let denial = self.denial_of(&action);
        denial.map_or(Ok(()), |reason| Err(Error::new(reason, Outcome::Read)))
    }

    /// Like [`check_result`](Self::check_result), for the read of one key.
    pub(crate) fn check_key_result<'a>(
        &'a self,
        key: &'a [u8],
        deadline: Instant,
    ) -> impl Future<Output = Result<(), Error>> {
        self.check_result(AuthAction::Key(Access::Read, key), deadline)
    }

    /// Runs an admitted change, which the groups reject once the principal has lost the permission for `action`.
    pub(crate) fn authorized<F: Future>(
        &self,
        action: AuthAction<'_>,
        work: Pin<&mut F>,
    ) -> impl Future<Output = F::Output> {
        self.authorized_while(None, move || self.denial_of(&action), work)
    }

    /// Like [`authorized`](Self::authorized), for any check. It runs whenever the accounts differ from the version `checked`.
    pub(crate) fn authorized_while<F: Future>(
        &self,
        mut checked: Option<u64>,
        denial: impl Fn() -> Option<Reason>,
        mut work: Pin<&mut F>,
    ) -> impl Future<Output = F::Output> {
        let mut authorization = Authorization {
            version: checked.unwrap_or(0),
            denial: None,
        };
        poll_fn(move |context| {
            if self.is_system() {
                return work.as_mut().poll(context);
            }
            let version = self.shared.auth_cache.enforced();
            if checked.replace(version) != Some(version) {
                authorization.denial = denial();
                if authorization.denial.is_none() {
                    authorization.version = version;
                }
            }
            authorization.scope(|| work.as_mut().poll(context))
        })
    }

    /// Copies a request for later checks, unless [`ALL_KEYS`] can take its place.
    #[inline]
    pub(crate) fn copy_for_checks<T: Clone>(&self, request: &T) -> Option<Box<T>> {
        // These principals keep the permissions of their roles when authentication is enabled during the request.
        let keeps_roles = matches!(
            self.principal(),
            Principal::Provisional { .. } | Principal::AnonymousUser
        );
        (keeps_roles || !self.may(ALL_KEYS)).then(|| Box::new(request.clone()))
    }

    /// Call this before the transaction's first check.
    pub(crate) fn checked_txn(&self, txn: &Txn) -> CheckedTxn {
        CheckedTxn {
            version: self.shared.auth_cache.enforced(),
            txn: self.copy_for_checks(txn),
        }
    }

    /// Runs a transaction as both a change and a read, because a group can evaluate it without a revision.
    pub(crate) async fn authorized_txn_work(
        &self,
        checked: CheckedTxn,
        work: Pin<&mut impl Future<Output = Result<Transacted, Error>>>,
    ) -> Result<Transacted, Error> {
        let action = checked.txn.as_deref().map_or(ALL_KEYS, AuthAction::Txn);
        let version = checked.version;
        let denial = || self.denial_of(&action);
        let done = self.authorized_while(Some(version), denial, work).await?;
        let is_outdated = version != self.shared.auth_cache.enforced() || self.is_behind();
        // A transaction with an effect has passed the check after its grant, so it precedes the revocation. That also holds
        // for a replayed result, which is the one of the first execution.
        let has_effect = || done.done.problem.is_none() && has_changed(&done.done.responses);
        if is_outdated && !has_effect() {
            let deadline = Instant::now() + self.options().timeout;
            let allowed = self.check_result(action, deadline).await;
            let outcome = Outcome::NotApplied;
            allowed.map_err(|error| Error { outcome, ..error })?;
        }
        Ok(done)
    }

    /// Runs the admitted operations of a batch.
    pub(crate) async fn authorized_batch(
        &self,
        ops: Vec<Op>,
        deadline: Instant,
    ) -> Vec<Result<BatchOpResponse, Error>> {
        let copy = self.copy_for_checks(&ops);
        let copied = copy.as_deref().map(Vec::as_slice);
        let denial = || match copied {
            Some(ops) => ops.iter().find_map(|op| match op {
                Op::Write(write) => self.denial_of(&of_write(write)),
                Op::Get { .. } | Op::GetUpTo { .. } => None,
            }),
            None => self.denial_of(&ALL_KEYS),
        };
        let work = pin!(self.shared.router.batch(ops, deadline));
        let mut results = self.authorized_while(None, denial, work).await;
        if copied.is_none() && !self.is_behind() && self.may(ALL_KEYS) {
            return results;
        }
        for (index, result) in results.iter_mut().enumerate() {
            let action = match copied.map(|ops| &ops[index]) {
                Some(Op::Get { key } | Op::GetUpTo { key, .. }) => {
                    AuthAction::Key(Access::Read, key)
                }
                Some(Op::Write(_)) | None => ALL_KEYS,
            };
            if matches!(
                result,
                Ok(BatchOpResponse::Read(_) | BatchOpResponse::Partial(_))
            ) && let Err(error) = self.check_result(action, deadline).await
            {
                *result = Err(error);
            }
        }
        results
    }

    /// Requires a privilege under the placement leader's current accounts, for a change that needs that leader anyway.
    pub(crate) async fn confirm(
        &self,
        privilege: ClusterPrivilege,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.require(privilege, deadline).await?;
        if self.is_system() {
            return Ok(());
        }
        while !self.shared.auth_cache.refresh(deadline).await {
            if Instant::now() >= deadline {
                let why = "cannot confirm permissions: placement group unavailable";
                return Err(unavailable(why, Outcome::NotApplied));
            }
            sleep(Backoff::jitter(RETRY_DELAY)).await;
        }
        self.require(privilege, deadline).await
    }

    /// Like [`confirm`](Self::confirm), for a change that must work without a placement quorum. Every placement replica that
    /// responds announces its accounts.
    pub(crate) async fn confirm_if_possible(
        &self,
        privilege: ClusterPrivilege,
        deadline: Instant,
    ) -> Result<(), Error> {
        let soon = deadline.min(Instant::now() + OPTIONAL_REFRESH_WAIT);
        self.shared.auth_cache.refresh(soon).await;
        self.require(privilege, deadline).await
    }
}
