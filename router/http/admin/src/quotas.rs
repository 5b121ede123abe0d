//! Quotas on key prefixes.

use caucus_accounts::{Change, ClusterPrivilege, Quota, SHORT_QUOTA_LIST_MAX};
use caucus_http_types::accounts::{self as shown, QuotaSet, Quotas, Used};
use serde_json::json;

use super::accounts::refused;
use super::body;
use super::call::{HttpCall, TIMEOUT, require};
use super::openapi::{self, Operation};
use super::operator::{KeyNames, named};
use super::problem::{Code, Problem, invalid};
use super::reply::Reply;

const QUOTAS: &str = "/v1/quotas";
const PARAMS: &[&str] = &["prefix", "prefix64", "timeout"];

/// Returns the operations of this module.
pub fn operations() -> Vec<Operation> {
    let codes = &[
        Code::NotSignedIn,
        Code::PermissionDenied,
        Code::KeyEmpty,
        Code::KeyTooLong,
        Code::InvalidRequest,
    ];
    vec![
        openapi::get("list_quotas", QUOTAS, "Lists quotas and their usage")
            .handler(list)
            .query(TIMEOUT)
            .fails(&codes[..2]),
        openapi::put("set_quota", QUOTAS, "Sets the quota on a prefix")
            .handler(set)
            .query(PARAMS)
            .takes::<QuotaSet>()
            .example(json!({ "keys": 10_000, "bytes": 64 << 20 }))
            .fails(codes),
        openapi::delete("remove_quota", QUOTAS, "Removes the quota on a prefix")
            .handler(remove)
            .query(PARAMS)
            .fails(codes),
    ]
}

async fn set(call: HttpCall<'_>) -> Result<Reply<Quotas>, Problem> {
    let wanted: QuotaSet = body::parse(&call.payload.read().await?)?;
    match (wanted.keys.unwrap_or(0), wanted.bytes.unwrap_or(0)) {
        (0, 0) => Err(invalid("a quota needs `keys` or `bytes` greater than 0")),
        (keys, bytes) => change(call, keys, bytes).await,
    }
}

async fn remove(call: HttpCall<'_>) -> Result<Reply<Quotas>, Problem> {
    change(call, 0, 0).await
}

async fn change(call: HttpCall<'_>, keys: u64, bytes: u64) -> Result<Reply<Quotas>, Problem> {
    let prefix = named(call.params, "prefix", "prefix64")?;
    let quota = Change::SetQuota(Quota {
        prefix: prefix.clone(),
        keys,
        bytes,
    });
    let changed = call.accessor.change_accounts(quota, call.deadline).await;
    changed.map_err(refused)?;
    show(call, Some(&prefix[..])).await
}

async fn list(call: HttpCall<'_>) -> Result<Reply<Quotas>, Problem> {
    show(call, None).await
}

/// Among more than 100 quotas, the response to a change lists only the changed one.
async fn show(call: HttpCall<'_>, changed: Option<&[u8]>) -> Result<Reply<Quotas>, Problem> {
    let (accessor, deadline) = (call.accessor, call.deadline);
    require(accessor, ClusterPrivilege::Status, deadline).await?;
    let known = accessor.newest_accounts(deadline).await?;
    let names = KeyNames::of(accessor);
    let accounts = known.accounts();
    let listed = match changed.filter(|_| accounts.quotas().len() > SHORT_QUOTA_LIST_MAX) {
        Some(prefix) => accounts.quota(prefix).map_or(&[][..], std::slice::from_ref),
        None => accounts.quotas(),
    };
    let usage = accessor.quota_usage(accounts, listed, deadline).await?;
    let quotas = listed.iter().zip(usage).map(|(quota, used)| shown::Quota {
        bytes: Some(quota.bytes).filter(|most| *most > 0),
        id: accessor.quota_id(&quota.prefix),
        keys: Some(quota.keys).filter(|most| *most > 0),
        prefix: names.prefix(&quota.prefix),
        used: used.map(|(keys, bytes)| Used { bytes, keys }),
    });
    Ok(Reply::ok(&Quotas {
        quotas: quotas.collect(),
    }))
}
