//! The HTTP API of leases.
//!
//! On `/v1/leases`, `POST {"ttl", "lease"}` grants a lease, `GET` lists leases (`limit`, `after`), and
//! `POST …/keepalive {"leases"}` renews many. On `/v1/leases/{lease}`, `GET` (`keys`) reads the lease, `DELETE` revokes
//! it and deletes its keys, and `POST …/keepalive` renews it.
//!
//! IDs are strings of 16 hexadecimal digits, because many JSON parsers do not support 64-bit integers.

use std::time::Duration;

use caucus_router::{LeaseError, LeaseStatus};
use http::{Method, StatusCode};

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

const LIST_PARAMS: &[&str] = &["timeout", "limit", "after"];
const GET_PARAMS: &[&str] = &["timeout", "keys"];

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
            .query(LIST_PARAMS)
            .limit(LEASES_MAX, "leases per page")
            .param(
                "after",
                crate::lease::schema(),
                "the last lease of the previous page",
            )
            .gives(200, all),
        openapi::post("grant_lease", LEASES, "Grants a lease")
            .query(TIMEOUT)
            .takes::<GrantBody>()
            .example(serde_json::json!({ "ttl": 60, "lease": "7" }))
            .named()
            .gives(201, fields().texts("lease").numbers("ttl revision"))
            .fails(&[Code::LeaseExists]),
        openapi::get("get_lease", LEASE, "Returns a lease")
            .query(GET_PARAMS)
            .gives(200, with_keys.named("LeaseWithKeys"))
            .fails(&[Code::LeaseNotFound]),
        openapi::delete(
            "revoke_lease",
            LEASE,
            "Revokes a lease and deletes its keys",
        )
        .query(TIMEOUT)
        .done()
        .fails(&[Code::LeaseNotFound]),
        openapi::post("keep_lease_alive", one, "Renews a lease")
            .query(TIMEOUT)
            .gives(200, alive())
            .fails(&[Code::LeaseNotFound]),
        openapi::post(
            "keep_leases_alive",
            many,
            "Renews many leases; a lease that no longer exists has `ttl` 0",
        )
        .query(TIMEOUT)
        .takes::<KeepAliveBody>()
        .gives(200, fields().list("leases", alive()))
        .fails(&[Code::TooManyOperations]),
    ]
}

pub(crate) async fn handle(call: HttpCall<'_>) -> Result<Answer, Problem> {
    match call.segments()[..] {
        [] if call.method() == Method::GET => list(call).await,
        [] => grant(call).await,
        ["keepalive"] => keep_alive_many(call).await,
        [lease] => one(call, id(lease)?).await,
        [lease, "keepalive"] => {
            call.only("POST")?;
            keep_alive(call, id(lease)?).await
        }
        _ => Err(call.no_route()),
    }
}

async fn grant(mut call: HttpCall<'_>) -> Result<Answer, Problem> {
    let deadline = call.accept("GET, POST")?;
    let (requested, body) = call.json::<GrantBody>().await?;
    let ttl = ttl(requested.ttl)?;
    let lease = requested.lease.as_deref().map(id).transpose()?;
    let name = call.idempotency_key(&body)?;
    let granted = call.frontend.grant(lease, ttl, name, deadline).await?;
    let mut answer = reply::object(StatusCode::CREATED, |object| {
        object.text("lease", &show(granted.id));
        object.number("ttl", granted.ttl.as_secs());
        object.number("revision", granted.revision.0);
    });
    reply::set_revision(answer.headers_mut(), granted.revision);
    Ok(answer)
}

async fn list(call: HttpCall<'_>) -> Result<Answer, Problem> {
    let (params, deadline) = call.query(LIST_PARAMS)?;
    let limit = params.number("limit", 1..=LEASES_MAX)?;
    let limit = limit.unwrap_or(LEASES_DEFAULT);
    let after = params.text("after")?.map(id).transpose()?.unwrap_or(0);
    let mut leases = call.frontend.leases(deadline).await?;
    leases.retain(|lease| lease.id > after);
    let more = leases.len() > limit;
    leases.truncate(limit);
    Ok(reply::object(StatusCode::OK, |object| {
        object.objects("leases", &leases, write_status);
        object.boolean("more", more);
    }))
}

async fn one(call: HttpCall<'_>, lease: u64) -> Result<Answer, Problem> {
    let frontend = call.frontend;
    match *call.method() {
        Method::GET => {
            let (params, deadline) = call.query(GET_PARAMS)?;
            let status = frontend.lease(lease, deadline).await?;
            let keys = match params.flag("keys")? {
                true => Some(frontend.lease_keys(&status, deadline).await?),
                false => None,
            };
            Ok(reply::object(StatusCode::OK, |object| {
                write_status(object, &status);
                if let Some(keys) = keys {
                    object.objects("keys", keys, |object, key| object.key(&key));
                }
            }))
        }
        Method::DELETE => {
            let deadline = call.deadline(&call.params(TIMEOUT)?)?;
            Ok(reply::done_at(frontend.revoke(lease, deadline).await?))
        }
        _ => Err(Problem::method_not_allowed("GET, DELETE")),
    }
}

async fn keep_alive(call: HttpCall<'_>, lease: u64) -> Result<Answer, Problem> {
    let deadline = call.deadline(&call.params(TIMEOUT)?)?;
    let ttl = call.frontend.keep_alive(lease, deadline).await?;
    Ok(reply::object(StatusCode::OK, |object| {
        write_alive(object, lease, Some(ttl))
    }))
}

async fn keep_alive_many(mut call: HttpCall<'_>) -> Result<Answer, Problem> {
    let (requested, _, deadline) = call.post::<KeepAliveBody>().await?;
    if requested.leases.len() > LEASES_MAX {
        return Err(Problem::new(
            Code::TooManyOperations,
            format!("a request may renew at most {LEASES_MAX} leases"),
        ));
    }
    let ids: Result<Vec<u64>, Problem> = requested.leases.iter().map(|lease| id(lease)).collect();
    let alive = call.frontend.keep_all_alive(ids?, deadline).await?;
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

impl From<LeaseError> for Problem {
    fn from(error: LeaseError) -> Problem {
        match error {
            LeaseError::Store(error) => error.into(),
            LeaseError::NotFound => Problem::new(Code::LeaseNotFound, error.to_string()),
            LeaseError::Exists => Problem::new(Code::LeaseExists, error.to_string()),
        }
    }
}
