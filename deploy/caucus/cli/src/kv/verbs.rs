//! The commands for a single key or a listing.

use std::collections::HashSet;
use std::io::IsTerminal;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use caucus_http_types::kv::{IncrementBody, Record, WasDeleted};
use caucus_http_types::txn::{Txn, TxnDone, TxnOperation, TxnSpan};
use caucus_sdk::{encoded, is_altered_by_proxies, key_path};
use hyper::Method;
use hyper::header::{CONTENT_TYPE, IF_MATCH, IF_NONE_MATCH};
use serde_json::value::RawValue;

use crate::client_args::ClientArgs;
use crate::endpoints::{ApiRequest, Cluster};
use crate::fatal::Fatal;
use crate::json::{self, Object};
use crate::output::{OutputFormat, print_bytes};
use crate::request::{self, Query, body, post};
use crate::terminal::progress;
use crate::text::read_bytes;

/// The timeout for deleting a prefix, which is the longest that a node accepts.
const PREFIX_TIMEOUT: Duration = Duration::from_secs(60);

/// Options of `caucus kv put`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  caucus kv put /config/limit 42 --json\n  caucus kv put /config/limit 43 --json --if-match \
 17      only if unchanged since revision 17\n  caucus kv put /logo - --content-type image/png < logo.png\n  \
 caucus kv put /workers/a up --lease 7"
)]
pub struct PutArgs {
    /// The key.
    key: String,

    /// The value; `-` reads it from standard input, byte for byte.
    value: String,

    /// Store the value as JSON.
    #[arg(long, conflicts_with = "content_type")]
    json: bool,

    /// The media type of the value.
    #[arg(long, default_value = "text/plain")]
    content_type: String,

    /// The revision that the key must have for the write to apply.
    #[arg(long, value_name = "REVISION", conflicts_with = "if_absent")]
    if_match: Option<u64>,

    /// Write only if the key does not exist.
    #[arg(long)]
    if_absent: bool,

    /// The ID of the lease to attach the key to. The key is deleted when the lease ends.
    #[arg(long)]
    lease: Option<String>,

    #[command(flatten)]
    target: ClientArgs,
}

/// Sets a key.
pub(super) async fn put(args: PutArgs) -> Result<(), Fatal> {
    let value = bytes_of(&args.value)?;
    let kind = if args.json {
        "application/json"
    } else {
        &args.content_type
    };
    let path = Query(key_path(&args.key)).with("lease", args.lease.as_ref());
    let mut request = ApiRequest::new(Method::PUT, path.0).header(CONTENT_TYPE, kind)?;
    if args.if_absent {
        request = request.header(IF_NONE_MATCH, "*")?;
    }
    if let Some(revision) = args.if_match {
        request = request.header(IF_MATCH, &format!("\"{revision}\""))?;
    }
    args.target.change(request.body(value)).await
}

/// Returns the bytes of the argument, or the raw bytes of standard input for `-`.
fn bytes_of(given: &str) -> Result<Vec<u8>, Fatal> {
    let bytes = match given {
        "-" => read_bytes(Path::new(given))?,
        text => text.as_bytes().to_vec(),
    };
    request::check_size("the value", bytes.len())?;
    Ok(bytes)
}

/// Options of `caucus kv get`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  caucus kv get /config/limit
  caucus kv get /config/limit --revision 17 -o json")]
pub struct GetArgs {
    /// The key.
    key: String,

    /// The revision to read at.
    #[arg(long)]
    revision: Option<u64>,

    /// Read without a quorum. The result may be stale.
    #[arg(long)]
    serializable: bool,

    #[command(flatten)]
    cluster: Cluster,

    /// The format in which to print the key, value, revisions and media type instead of the raw value.
    #[arg(short, long, value_enum)]
    output: Option<OutputFormat>,
}

/// Prints the raw value or the whole response.
pub(super) async fn get(args: GetArgs) -> Result<(), Fatal> {
    let endpoints = args.cluster.connect()?;
    let path = Query(key_path(&args.key))
        .flag("raw=true", args.output.is_none())
        .with("revision", args.revision)
        .flag("consistency=serializable", args.serializable);
    let request = request::get(path.0);
    if let Some(form) = args.output {
        return form.print(&endpoints.send_for_text(&request).await?);
    }
    print_bytes(&endpoints.send(&request).await?)?;
    match std::io::stdout().is_terminal() {
        true => print_bytes(b"\n"),
        false => Ok(()),
    }
}

/// Options of `caucus kv del`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("keys").args(["key", "prefix"]).required(true))]
#[command(after_help = "\
Examples:
  caucus kv del /config/limit --if-match 17
  caucus kv del --prefix /cache/")]
pub struct DelArgs {
    /// The key.
    key: Option<String>,

    /// Delete all keys with this prefix. More than 100,000 keys or 64 MiB are deleted in several steps.
    #[arg(long, value_parser = super::non_empty_prefix)]
    prefix: Option<String>,

    /// The revision that the key must have for the delete to apply.
    #[arg(long, value_name = "REVISION", conflicts_with = "prefix")]
    if_match: Option<u64>,

    #[command(flatten)]
    target: ClientArgs,
}

/// Deletes a key or a prefix.
pub(super) async fn del(args: DelArgs) -> Result<(), Fatal> {
    if let Some(prefix) = &args.prefix {
        return del_prefix(prefix, &args.target).await;
    }
    let mut request = request::delete(key_path(&args.key.unwrap_or_default()));
    if let Some(revision) = args.if_match {
        request = request.header(IF_MATCH, &format!("\"{revision}\""))?;
    }
    args.target.change(request).await
}

async fn del_prefix(prefix: &str, target: &ClientArgs) -> Result<(), Fatal> {
    let txn = Txn::of(TxnOperation::Delete(TxnSpan {
        prefix: Some(prefix.into()),
        ..TxnSpan::default()
    }));
    let path = format!("/v1/txn?timeout={}", PREFIX_TIMEOUT.as_secs());
    let client = target.cluster.client()?;
    let request = post(path, body(&txn))
        .wait(PREFIX_TIMEOUT)
        .with_key_fallback();
    let request = client.with_key_if_supported(request).await;
    let done = progress::during("deleting", client.endpoints().send_for(&request)).await;
    let done: TxnDone = done.map_err(|error| match error.is_retryable() {
        true => Fatal::failed(format!(
            "{error}; keys may have been deleted, and running the command again deletes the rest"
        )),
        false => Fatal::from(error),
    })?;
    if done.results_forgotten {
        return Err(Fatal::failed(format!(
            "the deletion committed at revision {}, but the number of keys is no longer available",
            done.revision
        )));
    }
    let deletions = done.results.into_iter().filter_map(|it| it.delete);
    target.output.print(&WasDeleted {
        deleted: deletions.map(|it| it.deleted).sum(),
        revision: done.revision,
    })
}

/// Options of `caucus kv increment`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  caucus kv increment /visits --by 2")]
pub struct IncrementArgs {
    /// The key. A missing key starts at 0.
    key: String,

    /// The amount to add.
    #[arg(long, default_value_t = 1, allow_negative_numbers = true)]
    by: i64,

    #[command(flatten)]
    target: ClientArgs,
}

/// Increments an integer value.
pub(super) async fn increment(args: IncrementArgs) -> Result<(), Fatal> {
    let operation = TxnOperation::increment(&args.key, args.by);
    let request = post(
        format!("/v1/kv/{}/increment", encoded(&args.key)),
        body(&IncrementBody { by: Some(args.by) }),
    );
    update(&args.key, request, Some(operation), &args.target).await
}

/// Options of `caucus kv append`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  caucus kv append /log/today 'it works'")]
pub struct AppendArgs {
    /// The key. A missing key starts with an empty value.
    key: String,

    /// The data to append; `-` reads it from standard input.
    tail: String,

    #[command(flatten)]
    target: ClientArgs,
}

/// Appends to a value.
pub(super) async fn append_to(args: AppendArgs) -> Result<(), Fatal> {
    let tail = Bytes::from(bytes_of(&args.tail)?);
    let text = std::str::from_utf8(&tail).ok();
    let operation = text.map(|text| TxnOperation::append(&args.key, text));
    let path = format!("/v1/kv/{}/append", encoded(&args.key));
    update(
        &args.key,
        ApiRequest::new(Method::POST, path).body(tail.clone()),
        operation,
        &args.target,
    )
    .await
}

/// Sends an increment or an append, and prints the record. Their routes have no `key64`, so a key that a proxy could alter
/// uses the equivalent `operation` of a transaction, if one exists and fits in a request.
async fn update(
    key: &str,
    request: ApiRequest,
    operation: Option<TxnOperation<'_>>,
    target: &ClientArgs,
) -> Result<(), Fatal> {
    let operation = operation.filter(|_| is_altered_by_proxies(key));
    let txn = operation.map(|operation| body(&Txn::of(operation)));
    let txn = txn.filter(|txn| request::check_size("the transaction", txn.len()).is_ok());
    let request = txn.as_ref().map_or(request, |txn| post("/v1/txn", txn));
    let client = target.cluster.client()?;
    let response = client.once_for_text(request.with_key_fallback()).await?;
    let (endpoints, json) = (client.endpoints(), response.get().as_bytes());
    if txn.is_some() {
        let forgotten =
            "results_forgotten: the write committed, but its result is no longer available";
        let record = changed_record(&response).ok_or_else(|| Fatal::failed(forgotten))?;
        return target.output.print(&record);
    }
    match endpoints.read::<Record>(json)?.key.key {
        Some(written) if written != key => Err(Fatal::failed(format!(
            "a proxy has altered the key, so the write was applied to `{written}`"
        ))),
        Some(_) | None => target.output.print(&response),
    }
}

/// Returns the verbatim record that the only operation of a transaction has changed.
fn changed_record(response: &RawValue) -> Option<&RawValue> {
    let results = json::items(json::field(&json::fields(response), "results")?);
    json::field(&json::fields(results.first()?), "changed")
}

/// Options of `caucus kv list`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  caucus kv list /config/\n  caucus kv list /config/ --delimiter / --keys-only       only \
 the direct children"
)]
pub struct ListArgs {
    /// The prefix of the keys to list.
    #[arg(default_value = "")]
    prefix: String,

    /// The maximum number of keys. By default, all keys are listed.
    #[arg(long)]
    limit: Option<u64>,

    /// Omit the values.
    #[arg(long)]
    keys_only: bool,

    /// The revision at which all groups are read.
    #[arg(long, conflicts_with = "global")]
    revision: Option<u64>,

    /// Read all groups at one current revision.
    #[arg(long)]
    global: bool,

    /// Read all groups at one revision, without a quorum. The result may be stale.
    #[arg(long, conflicts_with = "global")]
    serializable: bool,

    /// A delimiter. Keys that contain it after the prefix are collapsed into their common prefix.
    #[arg(long)]
    delimiter: Option<String>,

    #[command(flatten)]
    target: ClientArgs,
}

/// Reads all pages and prints them as one response.
pub(super) async fn list(args: ListArgs) -> Result<(), Fatal> {
    let endpoints = args.target.cluster.connect()?;
    let base = Query(format!("/v1/kv?prefix={}", encoded(&args.prefix)))
        .flag("keys_only=true", args.keys_only)
        .with("delimiter", args.delimiter)
        .with("revision", args.revision)
        .flag("consistency=global", args.global)
        .flag("consistency=serializable", args.serializable);
    let mut whole = Vec::new();
    let mut pages = super::export::Pages::new(base.0, args.limit);
    let spinner = progress::spinner("listing");
    while let Some(page) = pages.next(&endpoints).await? {
        whole.push(serde_json::from_slice(&page).map_err(Fatal::failed)?);
    }
    drop(spinner);
    args.target.output.print(&merged(&whole))
}

/// Merges pages into one response: lists are concatenated, and other fields keep their first value.
fn merged(pages: &[Box<RawValue>]) -> Option<Box<RawValue>> {
    let fields: Vec<_> = pages.iter().flat_map(|page| json::fields(page)).collect();
    let (mut object, mut seen) = (Object::default(), HashSet::from(["cursor"]));
    for (name, first) in fields.iter().filter(|(name, _)| seen.insert(name)) {
        let parts = fields.iter().filter(|(other, _)| other == name);
        let items = parts.flat_map(|(_, part)| json::items(part));
        object = match first.get().starts_with('[') {
            true => object.with(name, &items.collect::<Vec<_>>()),
            false => object.with(name, first),
        };
    }
    (seen.len() > 1).then(|| object.end())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::value_of;

    #[test]
    fn pages_are_merged() {
        let pages = [
            r#"{"items":[{"v":1.10}],"prefixes":["a"],"revision":5,"cursor":"x"}"#,
            r#"{"items":[2,12e5],"prefixes":[],"revision":5}"#,
        ];
        assert_eq!(
            merged(&pages.map(value_of)).unwrap().get(),
            r#"{"items":[{"v":1.10},2,12e5],"prefixes":["a"],"revision":5}"#
        );
    }
}
