//! `/v1/locks/{name}`: `GET` shows who holds it and who waits. `POST …/acquire {"ttl", "wait", "kind",
//! "permits", "owner", "delay", "lease"}` answers `{"key", "token", "lease", …}`, which `POST …/release` takes
//! back and `POST …/check` looks at. `DELETE …/holders/{lease}` takes it from somebody. `GET /v1/locks` lists
//! the locks that somebody uses.
//!
//! Tokens are create revisions: whoever gets a lock of a name later has a higher one, for ever.

use bytes::Bytes;
use caucus_recipes::locks::{self, Ask, Error, Kind, PERMITS_MAX};
use http::{Method, Response};

use crate::body::or_default;
use crate::call::{self, Call, TIMEOUT, wait};
use crate::json::Object;
use crate::lease::{id, show, ttl};
use crate::openapi::{self, Operation, fields, word};
use crate::problem::{Code, Problem, invalid};
use crate::recipes::listing;
use crate::reply::{self, Answer};

/// Bytes of a note about who holds.
const OWNER_BYTES_MAX: usize = 1024;
/// The longest time that a lock stays taken after its holder was lost, in seconds.
const DELAY_S_MAX: u64 = 3600;
/// Without a word about it.
const TTL_S_DEFAULT: i64 = 30;

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "LockAcquire")]
struct AcquireBody {
    /// Seconds that it is held without a keepalive of its lease, 30 if it is missing.
    #[serde(default)]
    ttl: Option<i64>,
    /// Seconds to wait for it, at most an hour.
    #[serde(default, deserialize_with = "or_default")]
    wait: f64,
    #[serde(default, deserialize_with = "or_default")]
    kind: KindBody,
    /// How many may hold a semaphore.
    #[serde(default)]
    permits: Option<u32>,
    /// A note that others see.
    #[serde(default, deserialize_with = "or_default")]
    owner: String,
    /// Seconds that it stays taken after its holder was lost.
    #[serde(default, deserialize_with = "or_default")]
    delay: u64,
    /// A lease of your own, instead of `ttl`.
    #[serde(default)]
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

/// The answer to an acquire, or the part of it that says which attempt is meant.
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
            "Who holds a lock and who waits",
        )
        .gives(200, shown),
        openapi::post("acquire_lock", acquire, "Takes a lock")
            .takes::<AcquireBody>()
            .named()
            .gives(200, attempt().numbers("ttl?").named("LockAcquired"))
            .fails(&[Code::LeaseNotFound, Code::NotAcquired])
            .fails(&[Code::OtherKind, Code::SessionExpired]),
        openapi::post("release_lock", release, "Gives a lock back")
            .takes::<HeldBody>()
            .named()
            .gives(200, fields().booleans("released"))
            .fails(&[Code::NotHeld]),
        openapi::post("check_lock", check, "Whether a lock is still held")
            .takes::<HeldBody>()
            .gives(200, fields().booleans("held"))
            .fails(&[Code::NotHeld]),
        openapi::delete("break_lock", holder, "Takes a lock from somebody")
            .done()
            .fails(&[Code::NotHeld]),
    ];
    let names = listing::operation("list_locks", "/v1/locks", "locks");
    let operations = operations.into_iter().map(|it| it.query(TIMEOUT));
    operations.chain([names]).collect()
}

pub(crate) async fn handle(call: Call<'_>) -> Result<Response<reply::Body>, Problem> {
    let answer = match call.segments()[..] {
        [] => {
            call.only(&Method::GET, "GET")?;
            listing::names(call, "lock", "locks").await
        }
        [lock] => {
            call.only(&Method::GET, "GET")?;
            one(call, &call::name(lock)?).await
        }
        [lock, "acquire"] => acquire(call, &call::name(lock)?).await,
        [lock, "release"] => release(call, &call::name(lock)?).await,
        [lock, "check"] => check(call, &call::name(lock)?).await,
        [lock, "holders", lease] => force(call, &call::name(lock)?, id(lease)?).await,
        _ => Err(call.no_route()),
    };
    answer.map(reply::whole)
}

async fn acquire(mut call: Call<'_>, lock: &str) -> Result<Answer, Problem> {
    let (asked, body, deadline) = call.post::<AcquireBody>().await?;
    let ask = ask(asked)?;
    let name = call.idempotency_key(&body)?;
    let held = locks::acquire(call.router, lock, &ask, name, deadline).await?;
    Ok(reply::object_at(held.revision, |object| {
        object.bytes("key", "key64", &held.key);
        object.number("token", held.token);
        object.text("lease", &show(held.lease));
        if ask.lease.is_none() {
            object.number("ttl", ask.ttl_s);
        }
        write_kind(object, ask.kind);
    }))
}

fn ask(asked: AcquireBody) -> Result<Ask, Problem> {
    let lease = asked.lease.as_deref().map(id).transpose()?;
    if lease.is_some() && (asked.ttl.is_some() || asked.delay > 0) {
        return Err(invalid(
            "with a `lease` its own time counts: no `ttl`, no `delay`",
        ));
    }
    if asked.owner.len() > OWNER_BYTES_MAX {
        return Err(invalid(format!(
            "`owner` has at most {OWNER_BYTES_MAX} bytes"
        )));
    }
    if asked.delay > DELAY_S_MAX {
        return Err(invalid(format!("`delay` is at most {DELAY_S_MAX} seconds")));
    }
    Ok(Ask {
        kind: kind(&asked.kind, asked.permits)?,
        ttl_s: ttl(asked.ttl.unwrap_or(TTL_S_DEFAULT))?,
        delay_s: asked.delay,
        wait: wait(asked.wait)?,
        owner: asked.owner,
        lease,
    })
}

fn kind(kind: &KindBody, permits: Option<u32>) -> Result<Kind, Problem> {
    match (kind, permits) {
        (KindBody::Mutex, None) => Ok(Kind::Mutex),
        (KindBody::Read, None) => Ok(Kind::Read),
        (KindBody::Write, None) => Ok(Kind::Write),
        (KindBody::Semaphore, Some(permits)) if (1..=PERMITS_MAX).contains(&permits) => {
            Ok(Kind::Semaphore { permits })
        }
        (_, _) => Err(invalid(format!(
            "a semaphore, and nothing else, has `permits`, from 1 to {PERMITS_MAX}"
        ))),
    }
}

async fn release(mut call: Call<'_>, lock: &str) -> Result<Answer, Problem> {
    let (held, body, deadline) = call.post::<HeldBody>().await?;
    let name = call.idempotency_key(&body)?;
    let key = Bytes::from(held.key);
    let revision = locks::release(call.router, lock, &key, held.token, name, deadline).await?;
    Ok(reply::true_at("released", revision))
}

async fn check(mut call: Call<'_>, lock: &str) -> Result<Answer, Problem> {
    let (held, _, deadline) = call.post::<HeldBody>().await?;
    let key = Bytes::from(held.key);
    let revision = locks::check(call.router, lock, &key, held.token, deadline).await?;
    Ok(reply::true_at("held", revision))
}

async fn force(call: Call<'_>, lock: &str, lease: u64) -> Result<Answer, Problem> {
    call.only(&Method::DELETE, "DELETE")?;
    let deadline = call.deadline(&call.params(TIMEOUT)?)?;
    let revision = locks::force(call.router, lock, lease, deadline).await?;
    Ok(reply::done_at(revision))
}

async fn one(call: Call<'_>, lock: &str) -> Result<Answer, Problem> {
    let deadline = call.deadline(&call.params(TIMEOUT)?)?;
    let (attempts, revision) = locks::show(call.router, lock, deadline).await?;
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

fn write_kind(object: &mut Object<'_>, kind: Kind) {
    match kind {
        Kind::Mutex => object.text("kind", "mutex"),
        Kind::Read => object.text("kind", "read"),
        Kind::Write => object.text("kind", "write"),
        Kind::Semaphore { permits } => {
            object.text("kind", "semaphore");
            object.number("permits", u64::from(permits));
        }
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Problem {
        let code = match &error {
            Error::Store(_) => None,
            Error::NotAcquired { .. } => Some(Code::NotAcquired),
            Error::Lost => Some(Code::SessionExpired),
            Error::LeaseNotFound => Some(Code::LeaseNotFound),
            Error::OtherKind { .. } => Some(Code::OtherKind),
            Error::NotHeld => Some(Code::NotHeld),
        };
        match (code, error) {
            (_, Error::Store(error)) => error.into(),
            (code, error) => {
                let code = code.unwrap_or(Code::NotHeld);
                Problem::new(code, error.to_string()).of_write()
            }
        }
    }
}
