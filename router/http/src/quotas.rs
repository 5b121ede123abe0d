//! Quotas on key prefixes.

use caucus_accounts::{Change, ClusterPrivilege, Quota};
use http::{Method, StatusCode};
use serde_json::{Value, json};

use super::accounts::refused;
use super::body;
use super::call::{HttpCall, require};
use super::openapi::{self, Operation, fields};
use super::operator::{KeyNames, named};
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
pub(super) async fn handle(call: HttpCall<'_>) -> Result<Answer, Problem> {
    let (frontend, parts) = (call.frontend, call.parts);
    if parts.uri.path() != QUOTAS {
        return Err(Problem::new(
            Code::NotFound,
            "there is no such route; use `/v1/quotas`",
        ));
    }
    let is_read = parts.method == Method::GET;
    let known_params = if is_read { &PARAMS[2..] } else { PARAMS };
    let (params, deadline) = call.query(known_params)?;
    if !is_read {
        let (keys, bytes) = match parts.method {
            Method::PUT => {
                let wanted: Wanted = body::parse(&call.payload.read().await?)?;
                match (wanted.keys.unwrap_or(0), wanted.bytes.unwrap_or(0)) {
                    (0, 0) => {
                        return Err(invalid("a quota needs `keys` or `bytes` greater than 0"));
                    }
                    limits => limits,
                }
            }
            Method::DELETE => (0, 0),
            _ => return Err(Problem::method_not_allowed("GET, PUT, DELETE")),
        };
        let quota = Quota {
            prefix: named(&params, "prefix", "prefix64")?,
            keys,
            bytes,
        };
        let changed = frontend
            .change_accounts(Change::SetQuota(quota), deadline)
            .await;
        changed.map_err(refused)?;
    }
    require(frontend, ClusterPrivilege::Status, deadline).await?;
    let known = frontend.newest_accounts(deadline).await?;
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
    Ok(reply::value(StatusCode::OK, &json!({ "quotas": quotas })))
}
