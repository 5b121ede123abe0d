//! Quotas on key prefixes.

use caucus_accounts::{Change, ClusterPrivilege, LEGACY_QUOTAS_MAX, Quota};
use serde_json::{Value, json};

use super::accounts::refused;
use super::body;
use super::call::{HttpCall, TIMEOUT, require};
use super::openapi::{self, Operation, fields};
use super::operator::{KeyNames, named};
use super::problem::{Code, Problem, invalid};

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
    let quota = quota.has("used?", used).named("Quota");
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
            .handler(list)
            .query(TIMEOUT)
            .gives(200, quotas.clone())
            .fails(&codes[..2]),
        openapi::put("set_quota", QUOTAS, "Sets the quota on a prefix")
            .handler(set)
            .query(PARAMS)
            .takes::<Wanted>()
            .example(json!({ "keys": 10_000, "bytes": 64 << 20 }))
            .gives(200, quotas.clone())
            .fails(codes),
        openapi::delete("remove_quota", QUOTAS, "Removes the quota on a prefix")
            .handler(remove)
            .query(PARAMS)
            .gives(200, quotas)
            .fails(codes),
    ]
}

async fn set(call: HttpCall<'_>) -> Result<Value, Problem> {
    let wanted: Wanted = body::parse(&call.payload.read().await?)?;
    match (wanted.keys.unwrap_or(0), wanted.bytes.unwrap_or(0)) {
        (0, 0) => Err(invalid("a quota needs `keys` or `bytes` greater than 0")),
        (keys, bytes) => change(call, keys, bytes).await,
    }
}

async fn remove(call: HttpCall<'_>) -> Result<Value, Problem> {
    change(call, 0, 0).await
}

async fn change(call: HttpCall<'_>, keys: u64, bytes: u64) -> Result<Value, Problem> {
    let prefix = named(call.params, "prefix", "prefix64")?;
    let quota = Change::SetQuota(Quota {
        prefix: prefix.clone(),
        keys,
        bytes,
    });
    let changed = call.frontend.change_accounts(quota, call.deadline).await;
    changed.map_err(refused)?;
    show(call, Some(&prefix[..])).await
}

async fn list(call: HttpCall<'_>) -> Result<Value, Problem> {
    show(call, None).await
}

/// Among more than 100 quotas, the response to a change lists only the changed one.
async fn show(call: HttpCall<'_>, changed: Option<&[u8]>) -> Result<Value, Problem> {
    let (frontend, deadline) = (call.frontend, call.deadline);
    require(frontend, ClusterPrivilege::Status, deadline).await?;
    let known = frontend.newest_accounts(deadline).await?;
    let names = KeyNames::of(frontend);
    let mut quotas: Vec<Value> = Vec::new();
    let accounts = known.accounts();
    let shown = match changed.filter(|_| accounts.quotas().len() > LEGACY_QUOTAS_MAX) {
        Some(prefix) => accounts.quota(prefix).map_or(&[][..], std::slice::from_ref),
        None => accounts.quotas(),
    };
    let usage = frontend.quota_usage(accounts, shown, deadline).await?;
    for (quota, used) in shown.iter().zip(usage) {
        let mut one = json!({});
        if let Some((keys, bytes)) = used {
            one["used"] = json!({ "keys": keys, "bytes": bytes });
        }
        names.write(&mut one, "prefix", &quota.prefix);
        for (word, most) in [("keys", quota.keys), ("bytes", quota.bytes)] {
            if most > 0 {
                one[word] = most.into();
            }
        }
        quotas.push(one);
    }
    Ok(json!({ "quotas": quotas }))
}
