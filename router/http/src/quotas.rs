//! Quotas on key prefixes.

use std::sync::Arc;

use caucus_access::{AuthAction, Frontend};
use caucus_accounts::{Change, ClusterPrivilege, Quota};
use caucus_client::AuthSnapshot;
use http::request::Parts;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::accounts::refused;
use super::body;
use super::openapi::{self, Operation, fields};
use super::operator::{KeyNames, named};
use super::params::Params;
use super::payload::Payload;
use super::problem::{Code, Problem, invalid};
use super::reply::{self, Answer};

const QUOTAS: &str = "/v1/quotas";
const PARAMS: &[&str] = &["prefix", "prefix64", "timeout"];

/// The limits of a quota. At least one is required.
#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "QuotaSet")]
struct Wanted {
    /// The maximum number of keys.
    keys: Option<u64>,
    /// The maximum bytes of keys and values, excluding history.
    bytes: Option<u64>,
}

pub(super) fn operations() -> Vec<Operation> {
    let used = fields().numbers("keys bytes").named("Used");
    let quota = fields().key_names("prefix").numbers("keys? bytes?");
    let quota = quota.has("used", used).named("Quota");
    let quotas = fields().list("quotas", quota).named("Quotas");
    let codes = &[
        Code::NotSignedIn,
        Code::PermissionDenied,
        Code::KeyEmpty,
        Code::KeyTooLong,
        Code::InvalidRequest,
        Code::MixedVersions,
    ];
    vec![
        openapi::get("list_quotas", QUOTAS, "Lists quotas and their usage")
            .query(&PARAMS[2..])
            .gives(200, quotas.clone())
            .fails(&codes[..2]),
        openapi::put("set_quota", QUOTAS, "Sets the quota on a prefix")
            .query(PARAMS)
            .takes::<Wanted>()
            .example(json!({ "keys": 10_000, "bytes": 64 << 20 }))
            .gives(200, quotas.clone())
            .fails(codes),
        openapi::delete("remove_quota", QUOTAS, "Removes the quota on a prefix")
            .query(PARAMS)
            .gives(200, quotas)
            .fails(codes),
    ]
}

/// Handles the quota routes.
pub(super) async fn handle(
    frontend: &Frontend,
    parts: &Parts,
    payload: &mut Payload,
) -> Result<Answer, Problem> {
    if parts.uri.path() != QUOTAS {
        return Err(Problem::new(
            Code::NotFound,
            "there is no such route; use `/v1/quotas`",
        ));
    }
    let is_read = parts.method == Method::GET;
    let known_params = if is_read { &PARAMS[2..] } else { PARAMS };
    let params = Params::parse(parts.uri.query(), known_params)?;
    let deadline = Instant::now() + params.timeout(parts, frontend.options())?;
    if !is_read {
        let Wanted { keys, bytes } = match parts.method {
            Method::PUT => {
                let wanted: Wanted = body::parse(&payload.read().await?)?;
                if wanted.keys.unwrap_or(0) == 0 && wanted.bytes.unwrap_or(0) == 0 {
                    return Err(invalid("a quota needs `keys` or `bytes` greater than 0"));
                }
                wanted
            }
            Method::DELETE => Wanted {
                keys: None,
                bytes: None,
            },
            _ => return Err(Problem::method_not_allowed("GET, PUT, DELETE")),
        };
        let quota = Quota {
            prefix: named(&params, "prefix", "prefix64")?,
            keys: keys.unwrap_or(0),
            bytes: bytes.unwrap_or(0),
        };
        let changed = frontend
            .change_accounts(Change::SetQuota(quota), deadline)
            .await;
        changed.map_err(refused)?;
    }
    frontend
        .allow(
            AuthAction::ClusterPrivilege(ClusterPrivilege::Status),
            deadline,
        )
        .await?;
    let known = frontend.newest_accounts(deadline).await?;
    shown(frontend, &known, deadline).await
}

async fn shown(
    frontend: &Frontend,
    known: &Arc<AuthSnapshot>,
    deadline: Instant,
) -> Result<Answer, Problem> {
    let names = KeyNames::of(frontend);
    let mut quotas: Vec<Value> = Vec::new();
    for quota in known.accounts().quotas() {
        let (keys, bytes) = frontend.used_below(quota, deadline).await?;
        let mut one = json!({ "used": { "keys": keys, "bytes": bytes } });
        names.write(&mut one, "prefix", &quota.prefix);
        for (word, most) in [("keys", quota.keys), ("bytes", quota.bytes)] {
            if most > 0 {
                one[word] = most.into();
            }
        }
        quotas.push(one);
    }
    let body = json!({ "quotas": quotas }).to_string();
    Ok(reply::json(StatusCode::OK, body.into_bytes()))
}
