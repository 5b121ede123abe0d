//! The HTTP API of locks.
//!
//! Tokens are create revisions, so a later holder of a lock always has a higher token.

use bytes::Bytes;
use caucus_http_types::Key;
use caucus_http_types::locks::{
    self as shown, LockAcquire, LockAcquired, LockAttempt, LockChecked, LockHeld, LockHolder,
    LockMode, LockQueue, LockReleased, RequestedLockKind,
};
use caucus_http_types::names::LockNames;
use caucus_recipes::locks::{self, AcquireOptions, LockKind, PERMITS_MAX};

use crate::call::{HttpCall, TIMEOUT, check_length, wait};
use crate::lease::{id, show, ttl};
use crate::openapi::{self, Operation};
use crate::problem::{Code, Problem, invalid};
use crate::recipes::listing;
use crate::reply::{self, FullResponse, Reply};

/// The maximum length of `owner`.
const OWNER_BYTES_MAX: usize = 1024;
/// The maximum lock delay in seconds.
const DELAY_S_MAX: u64 = 3600;
/// The default TTL in seconds.
const TTL_S_DEFAULT: i64 = 30;

pub(crate) fn operations() -> Vec<Operation> {
    let (acquire, release) = ("/v1/locks/{lock}/acquire", "/v1/locks/{lock}/release");
    let (check, holder) = ("/v1/locks/{lock}/check", "/v1/locks/{lock}/holders/{lease}");
    let operations = [
        openapi::get(
            "get_lock",
            "/v1/locks/{lock}",
            "Lists the holders and waiters of a lock",
        )
        .handler(one),
        openapi::post("acquire_lock", acquire, "Acquires a lock")
            .handler(self::acquire)
            .long()
            .takes::<LockAcquire>()
            .stores_idempotency_key()
            .fails(&[Code::LeaseNotFound, Code::NotAcquired])
            .fails(&[Code::OtherKind, Code::SessionExpired]),
        openapi::post("release_lock", release, "Releases a lock")
            .preconditions(openapi::PreconditionUse::Existing)
            .handler(self::release)
            .takes::<LockHeld>()
            .stores_idempotency_key()
            .fails(&[Code::NotHeld]),
        openapi::post("check_lock", check, "Checks that a lock is still held")
            .read_only()
            .handler(self::check)
            .takes::<LockHeld>()
            .fails(&[Code::NotHeld]),
        openapi::delete(
            "break_lock",
            holder,
            "Forcibly releases another client's lock",
        )
        .handler(force)
        .done()
        .fails(&[Code::NotHeld]),
    ];
    let names = listing::operation::<LockNames>("list_locks", "/v1/locks", "lock");
    let operations = operations.into_iter().map(|it| it.query(TIMEOUT));
    operations.chain([names]).collect()
}

async fn acquire(mut call: HttpCall<'_>, lock: &str) -> Result<Reply<LockAcquired>, Problem> {
    let (requested, body) = call.json::<LockAcquire>().await?;
    let acquire_options = acquire_options(requested)?;
    let name = call.idempotency_key(&body)?;
    let held = locks::acquire(call.accessor, lock, &acquire_options, name, call.deadline).await?;
    let acquired = LockAcquired {
        holder: holder(&held.key, held.token, held.lease),
        ttl: acquire_options
            .lease
            .is_none()
            .then_some(acquire_options.ttl_s),
        mode: mode(acquire_options.kind),
    };
    Ok(Reply::at(held.revision, &acquired))
}

/// The key consists of a name and a lease ID, so it is always UTF-8.
pub(super) fn holder(key: &[u8], token: u64, lease: u64) -> LockHolder {
    LockHolder {
        key: String::from_utf8_lossy(key).into_owned(),
        token,
        lease: show(lease),
    }
}

fn acquire_options(requested: LockAcquire) -> Result<AcquireOptions, Problem> {
    let lease = requested.lease.as_deref().map(id).transpose()?;
    if lease.is_some() && (requested.ttl.is_some() || requested.delay > 0) {
        return Err(invalid(
            "`ttl` and `delay` cannot be combined with `lease`, which has its own TTL",
        ));
    }
    check_length("owner", requested.owner.len(), OWNER_BYTES_MAX)?;
    if requested.delay > DELAY_S_MAX {
        return Err(invalid(format!(
            "`delay` must be at most {DELAY_S_MAX} seconds"
        )));
    }
    Ok(AcquireOptions {
        kind: kind(requested.kind, requested.permits)?,
        ttl_s: ttl(requested.ttl.unwrap_or(TTL_S_DEFAULT))?,
        delay_s: requested.delay,
        wait: wait(requested.wait)?,
        owner: requested.owner,
        lease,
    })
}

fn kind(kind: RequestedLockKind, permits: Option<u32>) -> Result<LockKind, Problem> {
    match (kind, permits) {
        (RequestedLockKind::Mutex, None) => Ok(LockKind::Mutex),
        (RequestedLockKind::Read, None) => Ok(LockKind::Read),
        (RequestedLockKind::Write, None) => Ok(LockKind::Write),
        (RequestedLockKind::Semaphore, Some(permits)) if (1..=PERMITS_MAX).contains(&permits) => {
            Ok(LockKind::Semaphore { permits })
        }
        (_, _) => Err(invalid(format!(
            "`permits` (1 to {PERMITS_MAX}) is required for a semaphore and not allowed for other kinds"
        ))),
    }
}

async fn release(mut call: HttpCall<'_>, lock: &str) -> Result<Reply<LockReleased>, Problem> {
    let (held, body) = call.json::<LockHeld>().await?;
    let name = call.idempotency_key(&body)?;
    let key = Bytes::from(held.key);
    let revision =
        locks::release(call.accessor, lock, &key, held.token, name, call.deadline).await?;
    Ok(Reply::at(revision, &LockReleased { released: true }))
}

async fn check(mut call: HttpCall<'_>, lock: &str) -> Result<Reply<LockChecked>, Problem> {
    let (held, _) = call.json::<LockHeld>().await?;
    let key = Bytes::from(held.key);
    let revision = locks::check(call.accessor, lock, &key, held.token, call.deadline).await?;
    Ok(Reply::at(revision, &LockChecked { held: true }))
}

async fn force(call: HttpCall<'_>, lock: &str, lease: &str) -> Result<FullResponse, Problem> {
    let revision = locks::force(call.accessor, lock, id(lease)?, call.deadline).await?;
    Ok(reply::done_at(revision))
}

async fn one(call: HttpCall<'_>, lock: &str) -> Result<Reply<LockQueue>, Problem> {
    let (attempts, revision) = locks::show(call.accessor, lock, call.deadline).await?;
    let shown = |holds: bool| {
        let these = attempts.iter().filter(|attempt| attempt.holds == holds);
        let these = these.map(|attempt| LockAttempt {
            key: Key::of(&attempt.key),
            token: attempt.token,
            lease: show(attempt.lease),
            mode: attempt.kind.map(mode).unwrap_or_default(),
            owner: attempt.owner.clone(),
        });
        these.collect()
    };
    let queue = LockQueue {
        lock: lock.to_owned(),
        holders: shown(true),
        waiters: shown(false),
    };
    Ok(Reply::at(revision, &queue))
}

fn mode(kind: LockKind) -> LockMode {
    let (kind, permits) = match kind {
        LockKind::Mutex => (shown::LockKind::Mutex, None),
        LockKind::Read => (shown::LockKind::Read, None),
        LockKind::Write => (shown::LockKind::Write, None),
        LockKind::Semaphore { permits } => (shown::LockKind::Semaphore, Some(permits)),
    };
    LockMode {
        kind: Some(kind),
        permits,
    }
}
