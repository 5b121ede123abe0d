//! The HTTP API of leases.
//!
//! IDs are strings of 16 hexadecimal digits, because many JSON parsers do not support 64-bit integers.

use std::time::Duration;

use caucus_router::LeaseStatus;
use http::StatusCode;

use crate::call::{HttpCall, TIMEOUT};
use crate::json::ObjectWriter;
use crate::lease::{id, show, ttl};
use crate::openapi::{self, Operation, decimal, fields};
use crate::problem::{Code, Problem};
use crate::reply::{self, Answer};

/// The maximum number of leases per listing or keepalive request.
const LEASES_MAX: usize = 10_000;
const LEASES_DEFAULT: usize = 1_000;

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "LeaseGrant")]
struct GrantBody {
    /// The TTL in seconds.
    #[schemars(range(min = 1))]
    ttl: i64,
    /// An optional client-chosen ID of 1 to 16 hexadecimal digits.
    #[serde(default)]
    lease: Option<String>,
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "LeaseKeepalive")]
struct KeepAliveBody {
    leases: Vec<String>,
}

pub(crate) fn operations() -> Vec<Operation> {
    const LEASES: &str = "/v1/leases";
    const LEASE: &str = "/v1/leases/{lease}";
    let (one, many) = ("/v1/leases/{lease}/keepalive", "/v1/leases/keepalive");
    let alive = || fields().texts("lease").numbers("ttl").named("LeaseAlive");
    let status = || {
        fields()
            .texts("lease")
            .numbers("ttl revision")
            .has("rest", decimal())
    };
    let all = fields()
        .list("leases", status().named("Lease"))
        .booleans("more");
    let with_keys = status().list("keys?", fields().key());
    vec![
        openapi::get("list_leases", LEASES, "Lists leases")
            .handler(list)
            .query(&["timeout", "limit", "after"])
            .limit(LEASES_MAX, "leases per page")
            .param(
                "after",
                crate::lease::schema(),
                "the last lease of the previous page",
            )
            .gives(200, all),
        openapi::post("grant_lease", LEASES, "Grants a lease")
            .preconditions(openapi::PreconditionUse::Absent)
            .handler(grant)
            .query(TIMEOUT)
            .takes::<GrantBody>()
            .example(serde_json::json!({ "ttl": 60, "lease": "7" }))
            .named()
            .gives(201, fields().texts("lease").numbers("ttl revision"))
            .fails(&[Code::LeaseExists]),
        openapi::get("get_lease", LEASE, "Returns a lease")
            .handler(get)
            .query(&["timeout", "keys"])
            .gives(200, with_keys.named("LeaseWithKeys"))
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
            .gives(200, alive())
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
        .takes::<KeepAliveBody>()
        .gives(200, fields().list("leases", alive()))
        .fails(&[Code::TooManyOperations]),
    ]
}

async fn grant(mut call: HttpCall<'_>) -> Result<Answer, Problem> {
    let (requested, body) = call.json::<GrantBody>().await?;
    let ttl = ttl(requested.ttl)?;
    let lease = requested.lease.as_deref().map(id).transpose()?;
    let name = call.idempotency_key(&body)?;
    let granted = call.frontend.grant(lease, ttl, name, call.deadline).await?;
    let mut answer = reply::object(StatusCode::CREATED, |object| {
        object.text("lease", &show(granted.id));
        object.number("ttl", granted.ttl.as_secs());
        object.number("revision", granted.revision.0);
    });
    reply::set_revision(answer.headers_mut(), granted.revision);
    Ok(answer)
}

async fn list(call: HttpCall<'_>) -> Result<Answer, Problem> {
    let limit = call.params.number("limit", 1..=LEASES_MAX)?;
    let limit = limit.unwrap_or(LEASES_DEFAULT);
    let after = call.params.text("after")?.map(id).transpose()?.unwrap_or(0);
    let mut leases = call.frontend.leases(call.deadline).await?;
    call.frontend.check_current(call.deadline).await?;
    leases.retain(|lease| lease.id > after);
    let more = leases.len() > limit;
    leases.truncate(limit);
    Ok(reply::object(StatusCode::OK, |object| {
        object.objects("leases", &leases, write_status);
        object.boolean("more", more);
    }))
}

async fn get(call: HttpCall<'_>, lease: &str) -> Result<Answer, Problem> {
    let status = call.frontend.lease(id(lease)?, call.deadline).await?;
    let keys = match call.params.flag("keys")? {
        true => Some(call.frontend.lease_keys(&status, call.deadline).await?),
        false => None,
    };
    Ok(reply::object(StatusCode::OK, |object| {
        write_status(object, &status);
        if let Some(keys) = keys {
            object.objects("keys", keys, |object, key| object.key(&key));
        }
    }))
}

async fn revoke(call: HttpCall<'_>, lease: &str) -> Result<Answer, Problem> {
    let revision = call.frontend.revoke(id(lease)?, call.deadline).await?;
    Ok(reply::done_at(revision))
}

async fn keep_alive(call: HttpCall<'_>, lease: &str) -> Result<Answer, Problem> {
    let lease = id(lease)?;
    let ttl = call.frontend.keep_alive(lease, call.deadline).await?;
    Ok(reply::object(StatusCode::OK, |object| {
        write_alive(object, lease, Some(ttl))
    }))
}

async fn keep_alive_many(mut call: HttpCall<'_>) -> Result<Answer, Problem> {
    let (requested, _) = call.json::<KeepAliveBody>().await?;
    if requested.leases.len() > LEASES_MAX {
        return Err(Problem::new(
            Code::TooManyOperations,
            format!("a request may renew at most {LEASES_MAX} leases"),
        ));
    }
    let ids: Result<Vec<u64>, Problem> = requested.leases.iter().map(|lease| id(lease)).collect();
    let alive = call.frontend.keep_all_alive(ids?, call.deadline).await?;
    Ok(reply::object(StatusCode::OK, |object| {
        object.objects("leases", alive, |object, (lease, ttl)| {
            write_alive(object, lease, ttl);
        });
    }))
}

/// Writes a keepalive result. A lease that no longer exists has TTL 0.
fn write_alive(object: &mut ObjectWriter<'_>, lease: u64, ttl: Option<Duration>) {
    object.text("lease", &show(lease));
    object.number("ttl", ttl.map_or(0, |ttl| ttl.as_secs()));
}

fn write_status(object: &mut ObjectWriter<'_>, lease: &LeaseStatus) {
    object.text("lease", &show(lease.id));
    object.number("ttl", lease.ttl.as_secs());
    object.decimal("rest", lease.rest.as_secs_f64());
    object.number("revision", lease.grant.0);
}
