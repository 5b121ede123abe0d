//! The HTTP API of locks.
//!
//! Tokens are create revisions, so a later holder of a lock always has a higher token.

use bytes::Bytes;
use caucus_recipes::locks::{self, AcquireOptions, LockKind, PERMITS_MAX};

use crate::body::or_default;
use crate::call::{HttpCall, TIMEOUT, check_length, wait};
use crate::json::ObjectWriter;
use crate::lease::{id, show, ttl};
use crate::openapi::{self, Operation, fields, word};
use crate::problem::{Code, Problem, invalid};
use crate::recipes::listing;
use crate::reply::{self, Answer};

/// The maximum length of `owner`.
const OWNER_BYTES_MAX: usize = 1024;
/// The maximum lock delay in seconds.
const DELAY_S_MAX: u64 = 3600;
/// The default TTL in seconds.
const TTL_S_DEFAULT: i64 = 30;

#[derive(Default, serde::Deserialize, schemars::JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "LockAcquire")]
struct AcquireBody {
    /// The TTL of the lock's lease in seconds. Defaults to 30.
    ttl: Option<i64>,
    /// The maximum wait in seconds, up to one hour.
    #[serde(deserialize_with = "or_default")]
    wait: f64,
    #[serde(deserialize_with = "or_default")]
    kind: KindBody,
    /// The maximum number of concurrent holders of a semaphore.
    permits: Option<u32>,
    /// A description of the holder, visible to other clients.
    #[serde(deserialize_with = "or_default")]
    owner: String,
    /// The number of seconds that the lock stays taken after its holder's TTL expires.
    #[serde(deserialize_with = "or_default")]
    delay: u64,
    /// An existing lease to use instead of `ttl`.
    lease: Option<String>,
}

#[derive(serde::Deserialize, schemars::JsonSchema, Default)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
enum KindBody {
    #[default]
    Mutex,
    Read,
    Write,
    Semaphore,
}

/// Identifies a lock holder. The response of an acquire can be passed as is.
#[derive(serde::Deserialize, schemars::JsonSchema)]
#[schemars(rename = "LockHeld")]
struct HeldBody {
    key: String,
    token: u64,
}

pub(crate) fn operations() -> Vec<Operation> {
    let (acquire, release) = ("/v1/locks/{lock}/acquire", "/v1/locks/{lock}/release");
    let (check, holder) = ("/v1/locks/{lock}/check", "/v1/locks/{lock}/holders/{lease}");
    let attempt = || {
        let attempt = fields().key().numbers("token permits?").texts("lease");
        attempt.has("kind?", word("mutex read write semaphore"))
    };
    let shown = attempt().texts("owner").named("LockAttempt");
    let shown = fields()
        .texts("lock")
        .list("holders", shown.clone())
        .list("waiters", shown);
    let operations = [
        openapi::get(
            "get_lock",
            "/v1/locks/{lock}",
            "Lists the holders and waiters of a lock",
        )
        .handler(one)
        .gives(200, shown),
        openapi::post("acquire_lock", acquire, "Acquires a lock")
            .handler(self::acquire)
            .long()
            .takes::<AcquireBody>()
            .named()
            .gives(200, attempt().numbers("ttl?").named("LockAcquired"))
            .fails(&[Code::LeaseNotFound, Code::NotAcquired])
            .fails(&[Code::OtherKind, Code::SessionExpired]),
        openapi::post("release_lock", release, "Releases a lock")
            .preconditions(openapi::PreconditionUse::Existing)
            .handler(self::release)
            .takes::<HeldBody>()
            .named()
            .gives(200, fields().booleans("released"))
            .fails(&[Code::NotHeld]),
        openapi::post("check_lock", check, "Checks that a lock is still held")
            .read_only()
            .handler(self::check)
            .takes::<HeldBody>()
            .gives(200, fields().booleans("held"))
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
    let names = listing::operation("list_locks", "/v1/locks", "lock", "locks");
    let operations = operations.into_iter().map(|it| it.query(TIMEOUT));
    operations.chain([names]).collect()
}

async fn acquire(mut call: HttpCall<'_>, lock: &str) -> Result<Answer, Problem> {
    let (requested, body) = call.json::<AcquireBody>().await?;
    let acquire_options = acquire_options(requested)?;
    let name = call.idempotency_key(&body)?;
    let held = locks::acquire(call.frontend, lock, &acquire_options, name, call.deadline).await?;
    Ok(reply::object_at(held.revision, |object| {
        object.bytes("key", "key64", &held.key);
        object.number("token", held.token);
        object.text("lease", &show(held.lease));
        if acquire_options.lease.is_none() {
            object.number("ttl", acquire_options.ttl_s);
        }
        write_kind(object, acquire_options.kind);
    }))
}

fn acquire_options(requested: AcquireBody) -> Result<AcquireOptions, Problem> {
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
        kind: kind(&requested.kind, requested.permits)?,
        ttl_s: ttl(requested.ttl.unwrap_or(TTL_S_DEFAULT))?,
        delay_s: requested.delay,
        wait: wait(requested.wait)?,
        owner: requested.owner,
        lease,
    })
}

fn kind(kind: &KindBody, permits: Option<u32>) -> Result<LockKind, Problem> {
    match (kind, permits) {
        (KindBody::Mutex, None) => Ok(LockKind::Mutex),
        (KindBody::Read, None) => Ok(LockKind::Read),
        (KindBody::Write, None) => Ok(LockKind::Write),
        (KindBody::Semaphore, Some(permits)) if (1..=PERMITS_MAX).contains(&permits) => {
            Ok(LockKind::Semaphore { permits })
        }
        (_, _) => Err(invalid(format!(
            "`permits` (1 to {PERMITS_MAX}) is required for a semaphore and not allowed for other kinds"
        ))),
    }
}

async fn release(mut call: HttpCall<'_>, lock: &str) -> Result<Answer, Problem> {
    let (held, body) = call.json::<HeldBody>().await?;
    let name = call.idempotency_key(&body)?;
    let key = Bytes::from(held.key);
    let revision =
        locks::release(call.frontend, lock, &key, held.token, name, call.deadline).await?;
    Ok(reply::true_at("released", revision))
}

async fn check(mut call: HttpCall<'_>, lock: &str) -> Result<Answer, Problem> {
    let (held, _) = call.json::<HeldBody>().await?;
    let key = Bytes::from(held.key);
    let revision = locks::check(call.frontend, lock, &key, held.token, call.deadline).await?;
    Ok(reply::true_at("held", revision))
}

async fn force(call: HttpCall<'_>, lock: &str, lease: &str) -> Result<Answer, Problem> {
    let revision = locks::force(call.frontend, lock, id(lease)?, call.deadline).await?;
    Ok(reply::done_at(revision))
}

async fn one(call: HttpCall<'_>, lock: &str) -> Result<Answer, Problem> {
    let (attempts, revision) = locks::show(call.frontend, lock, call.deadline).await?;
    Ok(reply::object_at(revision, |object| {
        object.text("lock", lock);
        for (field, holds) in [("holders", true), ("waiters", false)] {
            let these = attempts.iter().filter(|attempt| attempt.holds == holds);
            object.objects(field, these, |object, attempt| {
                object.bytes("key", "key64", &attempt.key);
                object.number("token", attempt.token);
                object.text("lease", &show(attempt.lease));
                if let Some(kind) = attempt.kind {
                    write_kind(object, kind);
                }
                object.text("owner", &attempt.owner);
            });
        }
    }))
}

fn write_kind(object: &mut ObjectWriter<'_>, kind: LockKind) {
    match kind {
        LockKind::Mutex => object.text("kind", "mutex"),
        LockKind::Read => object.text("kind", "read"),
        LockKind::Write => object.text("kind", "write"),
        LockKind::Semaphore { permits } => {
            object.text("kind", "semaphore");
            object.number("permits", u64::from(permits));
        }
    }
}
