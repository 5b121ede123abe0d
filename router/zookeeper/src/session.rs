//! Sessions: leases that are attached to a connection.

use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use caucus_api::shard::LeaseStep;
use caucus_api::txn::{TxnBuilder, lease_step};
use caucus_api::{LeaseStepKind, ProblemKind};
use caucus_router::{LeaseError, Transacted};
use tokio::time::Instant;

use super::failure::ZkFailure;
use super::tree::ZnodeTree;

const SECRET_BYTES: usize = 16;

/// A session's lease outlasts the session timeout by this much, so one renewal covers all messages within the margin.
pub(super) const MARGIN: Duration = Duration::from_secs(2);

/// A session, as attached to one connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ZkSession {
    /// The session id, which is the lease id.
    pub(super) id: u64,
    /// The revision at which this connection attached to the session.
    pub(super) attach: u64,
    /// The negotiated session timeout.
    pub(super) session_timeout: Duration,
    /// The TTL of the lease: the timeout plus [`MARGIN`], or only the timeout if an earlier release created the session.
    pub(super) ttl: Duration,
    /// A time from which the lease lasts for at least its TTL, as of the handshake.
    pub(super) renewed: Instant,
    /// The password that the client holds.
    pub(super) secret: Bytes,
}

impl ZnodeTree {
    /// Negotiates the session timeout: clamps it to the configured bounds and rounds it up to whole seconds.
    pub(super) fn session_timeout(&self, requested_ms: i32) -> Duration {
        let requested = Duration::from_millis(u64::try_from(requested_ms).unwrap_or(0));
        let (least, most) = (
            self.options.session_timeout_min,
            self.options.session_timeout_max,
        );
        let session_timeout = requested.clamp(least, most.max(least));
        Duration::from_secs(session_timeout.as_millis().div_ceil(1000).max(1) as u64)
    }

    /// Opens a new session. A session grants no permissions, and a client authenticates only after it has one.
    pub(super) async fn open(
        &self,
        session_timeout: Duration,
        deadline: Instant,
    ) -> Result<ZkSession, ZkFailure> {
        let accessor = self.accessor.as_system();
        let mut secret = [0; SECRET_BYTES];
        aws_lc_rs::rand::fill(&mut secret).map_err(|_| {
            ZkFailure::Disconnect("failed to generate a session password".to_owned())
        })?;
        let secret = Bytes::copy_from_slice(&secret);
        loop {
            let id = accessor.draw_for_key(&self.root, None, deadline).await?;
            let (ttl, renewed) = (session_timeout + MARGIN, Instant::now());
            let grant = LeaseStep {
                ttl_s: ttl.as_secs(),
                secret: self.bound_secret(&secret),
                ..lease_step(LeaseStepKind::Grant, id)
            };
            let txn = TxnBuilder::new().lease(grant).build();
            let transacted = accessor.txn(txn, None, deadline).await;
            let done = transacted.or_else(Transacted::revision_only)?.done;
            match done.problem.map(|problem| problem.kind()) {
                None => {
                    return Ok(ZkSession {
                        id,
                        attach: done.revision,
                        session_timeout,
                        ttl,
                        renewed,
                        secret,
                    });
                }
                // The random id collided, so retry.
                Some(ProblemKind::LeaseExists) => {}
                Some(problem) => {
                    return Err(ZkFailure::Disconnect(format!(
                        "failed to open a session: {problem:?}"
                    )));
                }
            }
        }
    }

    /// Returns the secret of a lease whose password is valid only in this tree. The derivation is a stored format.
    fn bound_secret(&self, password: &[u8]) -> Bytes {
        let hash = digest(&SHA256, &[&self.root[..], password].concat());
        Bytes::copy_from_slice(&hash.as_ref()[..SECRET_BYTES])
    }

    /// Attaches a session to a new connection. Returns `None` if the session has expired or belongs to another tree, or if
    /// the password is wrong. `is_signed_in` describes the new connection.
    pub(super) async fn attach(
        &self,
        id: u64,
        secret: Bytes,
        requested: Duration,
        is_signed_in: bool,
        deadline: Instant,
    ) -> Result<Option<ZkSession>, ZkFailure> {
        if secret.len() != SECRET_BYTES {
            return Ok(None);
        }
        let mut attached = self
            .attach_lease(id, self.bound_secret(&secret), deadline)
            .await?;
        // A lease of an earlier release may hold the password itself, and only its vnode identifies its tree.
        let map = self.accessor.map();
        let is_here = map.is_none_or(|map| map.ring().lease_vnode(id) == map.vnode(&self.root));
        if attached.is_none() && is_here {
            attached = self.attach_lease(id, secret.clone(), deadline).await?;
        }
        let Some(attach) = attached else {
            return Ok(None);
        };
        // The lease is renewed only after the password was verified.
        let (accessor, now) = (self.accessor.as_system(), Instant::now());
        let early = &self.sessions.early_renewals;
        if is_signed_in {
            early.reset(id);
        }
        let found = if is_signed_in || early.admit(id, now) {
            let renewed = accessor.keep_alive(id, deadline).await;
            renewed.map(|ttl| (ttl, now))
        } else {
            let lease = accessor.lease(id, deadline).await;
            lease.map(|lease| (lease.ttl, now - lease.ttl.saturating_sub(lease.rest)))
        };
        match found {
            Ok((ttl, renewed)) => Ok(Some(ZkSession {
                id,
                attach,
                session_timeout: resumed_timeout(requested, ttl),
                ttl,
                renewed,
                secret,
            })),
            Err(LeaseError::NotFound) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the revision of the attachment, or `None` unless the lease exists and has this secret.
    async fn attach_lease(
        &self,
        id: u64,
        secret: Bytes,
        deadline: Instant,
    ) -> Result<Option<u64>, ZkFailure> {
        let accessor = self.accessor.as_system();
        let attach = LeaseStep {
            secret,
            ..lease_step(LeaseStepKind::Attach, id)
        };
        let txn = TxnBuilder::new().lease(attach).build();
        let transacted = accessor.txn(txn, None, deadline).await;
        let done = transacted.or_else(Transacted::revision_only)?.done;
        match done.problem.map(|problem| problem.kind()) {
            None => Ok(Some(done.revision)),
            Some(ProblemKind::LeaseNotFound) => Ok(None),
            Some(problem) => Err(ZkFailure::Disconnect(format!(
                "failed to resume the session: {problem:?}"
            ))),
        }
    }
}

/// Returns the timeout of a resumed session. A lease keeps its TTL, so a client cannot negotiate another timeout.
fn resumed_timeout(requested: Duration, ttl: Duration) -> Duration {
    // Earlier releases granted the lease without a margin.
    if requested == ttl || ttl <= MARGIN {
        ttl
    } else {
        ttl - MARGIN
    }
}
