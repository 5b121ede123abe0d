//! Handlers that read current values and past versions.

use caucus_api::shard::Record;
use caucus_http_types::Json;
use caucus_http_types::config::{
    ConfigDeletion, ConfigDifference, ConfigDifferences, ConfigEffective, ConfigHistory,
    ConfigKept, ConfigLayered, ConfigValue, ConfigValues, ConfigVersion, PolicyBody,
};
use caucus_recipes::Written;
use caucus_recipes::config::{self, ConfigEntry, Difference, Error, Meta, Path, VersionPolicy};
use http::{Method, StatusCode};

use super::{bad_path, path};
use crate::call::{HttpCall, check_count};
use crate::condition::{PreconditionResult, ReadConditions};
use crate::json::value_fields;
use crate::params::{self, Params, impossible};
use crate::problem::{Problem, invalid};
use crate::reply::{self, Answer, Reply};

/// The maximum number of values or versions per page.
pub(super) const PAGE_MAX: usize = 1000;
const PAGE_DEFAULT: usize = 100;
/// The maximum number of layers in an effective configuration.
const LAYERS_MAX: usize = 16;
/// The maximum number of versions that a policy may retain.
const VERSIONS_MAX: u64 = 10_000;

pub(super) const ONE_PARAMS: &[&str] = &["timeout", "version"];
pub(super) const HISTORY_PARAMS: &[&str] = &["timeout", "history", "limit", "before"];
pub(super) const DIFF_PARAMS: &[&str] = &["timeout", "diff"];
pub(super) const LIST_PARAMS: &[&str] = &["timeout", "limit", "after"];
pub(super) const EFFECTIVE_PARAMS: &[&str] = &["timeout", "effective"];
pub(super) const POLICY_PARAMS: &[&str] = &["timeout", "policy"];

/// Returns the current value or a given version. The version is the ETag.
pub(super) async fn one(call: HttpCall<'_>, path: &Path) -> Result<Answer, Problem> {
    let (params, deadline) = call.query(ONE_PARAMS)?;
    let condition = ReadConditions::parse(&call.parts.headers)?;
    let (answer, version): (Answer, _) = match params.number("version", 1..=usize::MAX >> 1)? {
        None => {
            let (entry, revision) = config::get(call.frontend, path, deadline).await?;
            let answer = Reply::at(revision, &shown_entry(&entry)).into();
            (answer, entry.meta.map(|meta| meta.version))
        }
        Some(version) => {
            let found = config::version(call.frontend, path, version as u64, deadline);
            let (found, revision) = found.await?;
            let answer = match &found.record {
                Some(record) => {
                    Reply::at(revision, &shown_value(path, record, Some(&found.meta))).into()
                }
                None => Reply::at(revision, &shown_deletion(path, &found.meta)).into(),
            };
            (answer, Some(found.meta.version))
        }
    };
    let mut answer = match condition.judge(version) {
        PreconditionResult::Answer => answer,
        PreconditionResult::NotModified => reply::empty(StatusCode::NOT_MODIFIED),
        PreconditionResult::Failed => {
            let path = path.to_string();
            let found = version.unwrap_or(0);
            return Err(Error::OtherVersion { path, found }.into());
        }
    };
    if let Some(version) = version {
        reply::set_etag(answer.headers_mut(), version);
    }
    Ok(answer)
}

pub(super) fn shown_entry(entry: &ConfigEntry) -> ConfigValue {
    ConfigValue {
        revision: Some(entry.record.mod_revision),
        ..shown_value(&entry.path, &entry.record, entry.meta.as_ref())
    }
}

fn shown_value(path: &Path, record: &Record, meta: Option<&Meta>) -> ConfigValue {
    let (value, value64, content_type) = value_fields(&record.content_type, &record.value);
    ConfigValue {
        path: path.to_string(),
        value,
        value64,
        content_type,
        meta: meta.map(shown_meta).unwrap_or_default(),
        revision: None,
    }
}

fn shown_deletion(path: &Path, meta: &Meta) -> ConfigDeletion {
    ConfigDeletion {
        path: path.to_string(),
        version: meta.version,
        author: meta.author.clone(),
        comment: meta.comment.clone(),
        time_ms: meta.time_ms,
        deleted: true,
    }
}

pub(super) fn shown_meta(meta: &Meta) -> ConfigVersion {
    ConfigVersion {
        version: Some(meta.version),
        author: Some(meta.author.clone()),
        comment: Some(meta.comment.clone()),
        time_ms: Some(meta.time_ms),
        deleted: meta.deleted.then_some(true),
    }
}

pub(super) async fn history(call: HttpCall<'_>, path: &Path) -> Result<Answer, Problem> {
    let (params, deadline) = call.query(HISTORY_PARAMS)?;
    let limit = params.number("limit", 1..=PAGE_MAX)?;
    let limit = limit.unwrap_or(PAGE_DEFAULT);
    let before = params.number("before", 1..=usize::MAX >> 1)?.unwrap_or(0);
    let found = config::history(call.frontend, path, before as u64, limit, deadline);
    let (versions, more, revision) = found.await?;
    let body = ConfigHistory {
        path: path.to_string(),
        versions: versions.iter().map(shown_meta).collect(),
        more,
    };
    Ok(Reply::at(revision, &body).into())
}

pub(super) async fn diff(call: HttpCall<'_>, path: &Path) -> Result<Answer, Problem> {
    let (params, deadline) = call.query(DIFF_PARAMS)?;
    let between = params.text("diff")?.unwrap_or_default();
    let versions = between.split_once("..").and_then(|(from, to)| {
        let version = |text: &str| text.parse::<u64>().ok().filter(|version| *version > 0);
        Some((version(from)?, version(to)?))
    });
    let (from, to) = versions.ok_or_else(|| impossible("diff", "two versions, as in `2..5`"))?;
    let (before, _) = config::version(call.frontend, path, from, deadline).await?;
    let (after, revision) = config::version(call.frontend, path, to, deadline).await?;
    let difference = config::compare(before.record, after.record, deadline).await?;
    let mut body = ConfigDifferences {
        path: path.to_string(),
        from,
        to,
        ..ConfigDifferences::default()
    };
    match difference {
        Difference::Json { changes, more } => {
            let json = |side: Option<Written>| {
                side.map_or(Json::default(), |it| Json::parse(it.get().as_bytes()))
            };
            let changes = changes.into_iter().map(|(at, from, to)| ConfigDifference {
                at,
                from: json(from),
                to: json(to),
            });
            (body.changes, body.more) = (Some(changes.collect()), more);
        }
        Difference::Text(text) => body.unified = Some(text),
        Difference::Bytes(same) => body.same = Some(same),
    }
    Ok(Reply::at(revision, &body).into())
}

/// Returns the `after` and `limit` parameters of a listing.
pub(super) fn page(params: &Params<'_>, prefix: &Path) -> Result<(Option<Path>, usize), Problem> {
    let limit = params.number("limit", 1..=PAGE_MAX)?;
    let after = params.text("after")?.map(path).transpose()?;
    if after.as_ref().is_some_and(|after| !after.is_in(prefix)) {
        return Err(invalid(format!("`after` must be a path under `{prefix}`")));
    }
    Ok((after, limit.unwrap_or(PAGE_DEFAULT)))
}

pub(super) async fn list(call: HttpCall<'_>, prefix: &Path) -> Result<Answer, Problem> {
    let (params, deadline) = call.query(LIST_PARAMS)?;
    let (after, limit) = page(&params, prefix)?;
    let listed = config::list(call.frontend, prefix, after.as_ref(), limit, None, deadline);
    let listed = listed.await?;
    let body = ConfigValues {
        entries: listed.entries.iter().map(shown_entry).collect(),
        more: listed.more,
    };
    Ok(Reply::at(listed.revision, &body).into())
}

pub(super) async fn effective(call: HttpCall<'_>) -> Result<Answer, Problem> {
    let (params, deadline) = call.query(EFFECTIVE_PARAMS)?;
    // Split before decoding, because a comma inside a path is percent-encoded.
    let given = params.raw("effective").unwrap_or_default();
    let layers: Result<Vec<Path>, Problem> = given.split(',').map(layer).collect();
    let layers = layers?;
    if layers.len() > LAYERS_MAX {
        return Err(invalid(format!("at most {LAYERS_MAX} layers are allowed")));
    }
    let (merged, revision) = config::effective(call.frontend, &layers, deadline).await?;
    let entries = merged.into_iter().map(|(name, entry)| {
        let shown = shown_entry(&entry);
        ConfigLayered {
            name,
            path: shown.path,
            value: shown.value,
            value64: shown.value64,
            content_type: shown.content_type,
            meta: shown.meta,
            revision: entry.record.mod_revision,
        }
    });
    let body = ConfigEffective {
        entries: entries.collect(),
        revision: revision.0,
    };
    Ok(Reply::at(revision, &body).into())
}

fn layer(encoded: &str) -> Result<Path, Problem> {
    let decoded = params::form_decode(encoded)?;
    let path = std::str::from_utf8(&decoded).ok().and_then(Path::parse);
    Ok(path.ok_or_else(bad_path)?.as_prefix())
}

pub(super) async fn policy(mut call: HttpCall<'_>, path: &Path) -> Result<Answer, Problem> {
    let (_, deadline) = call.query(POLICY_PARAMS)?;
    if path.to_string() != path.namespace() {
        return Err(invalid("a policy applies only to a whole namespace"));
    }
    let (frontend, namespace) = (call.frontend, path.namespace());
    let policy = match *call.method() {
        Method::GET => config::policy(frontend, namespace, deadline).await?,
        Method::PUT => {
            let (requested, _) = call.json::<PolicyBody>().await?;
            let versions_max = requested.versions_max;
            let policy = VersionPolicy {
                versions_max: versions_max.unwrap_or(VersionPolicy::default().versions_max),
                age_seconds_max: requested.age_seconds_max,
            };
            check_count("versions_max", policy.versions_max, VERSIONS_MAX)?;
            config::set_policy(frontend, namespace, &policy, deadline).await?;
            policy
        }
        _ => return Err(Problem::method_not_allowed("GET, PUT")),
    };
    let body = ConfigKept {
        versions_max: policy.versions_max,
        age_seconds_max: policy.age_seconds_max,
    };
    Ok(Reply::at(frontend.highest(), &body).into())
}
