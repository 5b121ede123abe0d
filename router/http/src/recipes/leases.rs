//! The HTTP API of leases.

use std::time::Duration;

use caucus_http_types::leases::{
    LeaseAlive, LeaseGrant, LeaseGranted, LeaseInfo, LeaseKeepalive, LeasePage, LeaseWithKeys,
    LeasesAlive,
};
use caucus_http_types::{Key, Thousandths};
use caucus_router::LeaseStatus;
use http::StatusCode;

use crate::call::{HttpCall, TIMEOUT};
use crate::lease::{id, show, ttl};
use crate::openapi::{self, Operation};
use crate::problem::{Code, Problem};
use crate::reply::{self, FullResponse, Reply};

/// The maximum number of leases per listing or keepalive request.
const LEASES_MAX: usize = 10_000;
const LEASES_DEFAULT: usize = 1_000;

pub(crate) fn operations() -> Vec<Operation> {
    const LEASES: &str = "/v1/leases";
    const LEASE: &str = "/v1/leases/{lease}";
    let (one, many) = ("/v1/leases/{lease}/keepalive", "/v1/leases/keepalive");
    vec![
        openapi::get("list_leases", LEASES, "Lists leases")
            .handler(list)
            .query(&["timeout", "limit", "after"])
            .limit(LEASES_MAX, "leases per page")
            .param(
                "after",
                crate::lease::schema(),
                "the last lease of the previous page",
            ),
        openapi::post("grant_lease", LEASES, "Grants a lease")
            .preconditions(openapi::PreconditionUse::Absent)
            .handler(grant)
            .query(TIMEOUT)
            .takes::<LeaseGrant>()
            .example(serde_json::json!({ "ttl": 60, "lease": "7" }))
            .stores_idempotency_key()
            .creates()
            .fails(&[Code::LeaseExists]),
        openapi::get("get_lease", LEASE, "Returns a lease")
            .handler(get)
            .query(&["timeout", "keys"])
            .fails(&[Code::LeaseNotFound]),
        openapi::delete(
            "revoke_lease",
            LEASE,
            "Revokes a lease and deletes its keys",
        )
        .handler(revoke)
        .query(TIMEOUT)
        .done()
        .fails(&[Code::LeaseNotFound]),
        openapi::post("keep_lease_alive", one, "Renews a lease")
            .preconditions(openapi::PreconditionUse::Existing)
            .repeated()
            .handler(keep_alive)
            .query(TIMEOUT)
            .fails(&[Code::LeaseNotFound]),
        openapi::post(
            "keep_leases_alive",
            many,
            "Renews many leases; a lease that no longer exists has `ttl` 0",
        )
        .preconditions(openapi::PreconditionUse::Existing)
        .repeated()
        .handler(keep_alive_many)
        .query(TIMEOUT)
        .takes::<LeaseKeepalive>()
        .fails(&[Code::TooManyOperations]),
    ]
}

async fn grant(mut call: HttpCall<'_>) -> Result<Reply<LeaseGranted>, Problem> {
    let (requested, body) = call.json::<LeaseGrant>().await?;
    let ttl = ttl(requested.ttl)?;
    let lease = requested.lease.as_deref().map(id).transpose()?;
    let name = call.idempotency_key(&body)?;
    let granted = call.accessor.grant(lease, ttl, name, call.deadline).await?;
    let shown = LeaseGranted {
        lease: show(granted.id),
        ttl: granted.ttl.as_secs(),
        revision: granted.revision.0,
    };
    Ok(Reply::at(granted.revision, &shown).with_status(StatusCode::CREATED))
}

async fn list(call: HttpCall<'_>) -> Result<Reply<LeasePage>, Problem> {
    let limit = call.params.number("limit", 1..=LEASES_MAX)?;
    let limit = limit.unwrap_or(LEASES_DEFAULT);
    let after = call.params.text("after")?.map(id).transpose()?.unwrap_or(0);
    let mut leases = call.accessor.leases(call.deadline).await?;
    call.accessor.check_current(call.deadline).await?;
    leases.retain(|lease| lease.id > after);
    let more = leases.len() > limit;
    leases.truncate(limit);
    let leases = leases.iter().map(shown).collect();
    Ok(Reply::ok(&LeasePage { leases, more }))
}

async fn get(call: HttpCall<'_>, lease: &str) -> Result<Reply<LeaseWithKeys>, Problem> {
    let status = call.accessor.lease(id(lease)?, call.deadline).await?;
    let keys = match call.params.flag("keys")? {
        true => Some(call.accessor.lease_keys(&status, call.deadline).await?),
        false => None,
    };
    Ok(Reply::ok(&LeaseWithKeys {
        status: shown(&status),
        keys: keys.map(|keys| keys.iter().map(|key| Key::of(key)).collect()),
    }))
}

async fn revoke(call: HttpCall<'_>, lease: &str) -> Result<FullResponse, Problem> {
    let revoked = call.accessor.revoke(id(lease)?, call.deadline).await?;
    let revision = call.accessor.deletion_revision(revoked, call.deadline);
    Ok(reply::done_at(revision.await))
}

async fn keep_alive(call: HttpCall<'_>, lease: &str) -> Result<Reply<LeaseAlive>, Problem> {
    let lease = id(lease)?;
    let ttl = call.accessor.keep_alive(lease, call.deadline).await?;
    Ok(Reply::ok(&shown_alive((lease, Some(ttl)))))
}

async fn keep_alive_many(mut call: HttpCall<'_>) -> Result<Reply<LeasesAlive>, Problem> {
    let (requested, _) = call.json::<LeaseKeepalive>().await?;
    if requested.leases.len() > LEASES_MAX {
        return Err(Problem::new(
            Code::TooManyOperations,
            format!("a request may renew at most {LEASES_MAX} leases"),
        ));
    }
    let ids: Result<Vec<u64>, Problem> = requested.leases.iter().map(|lease| id(lease)).collect();
    let alive = call.accessor.keep_all_alive(ids?, call.deadline).await?;
    let leases = alive.into_iter().map(shown_alive).collect();
    Ok(Reply::ok(&LeasesAlive { leases }))
}

fn shown_alive((lease, ttl): (u64, Option<Duration>)) -> LeaseAlive {
    LeaseAlive {
        lease: show(lease),
        ttl: ttl.map_or(0, |ttl| ttl.as_secs()),
    }
}

fn shown(lease: &LeaseStatus) -> LeaseInfo {
    LeaseInfo {
        lease: show(lease.id),
        ttl: lease.ttl.as_secs(),
        rest: Thousandths(lease.rest.as_secs_f64()),
        revision: lease.grant.0,
    }
}
