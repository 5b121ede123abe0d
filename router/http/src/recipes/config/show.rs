//! Handlers that read current values and past versions.

use caucus_http_types::Json;
use caucus_http_types::config::{
    ConfigDifference, ConfigDifferences, ConfigHistory, ConfigKept, ConfigPaths, ConfigValues,
    PolicyBody,
};
use caucus_recipes::Written;
use caucus_recipes::config::{self, Difference, Error, Path, ReadPoint, VersionPolicy};
use caucus_ring::Revision;
use http::{Method, StatusCode};

use super::path;
use super::values::{ValueForm, shown_deletion, shown_meta};
use crate::call::{HttpCall, check_count};
use crate::condition::{PreconditionResult, ReadConditions};
use crate::kv::raw_record;
use crate::params::{Params, impossible};
use crate::problem::{Problem, invalid};
use crate::reply::{self, FullResponse, Reply};
use crate::serializable::freshness;

/// The maximum number of values or versions per page.
pub(super) const PAGE_MAX: usize = 1000;
const PAGE_DEFAULT: usize = 100;
/// The maximum number of versions that a policy may retain.
const VERSIONS_MAX: u64 = 10_000;

pub(super) const ONE_PARAMS: &[&str] = &["timeout", "version", "raw", "consistency"];
pub(super) const HISTORY_PARAMS: &[&str] =
    &["timeout", "history", "limit", "before", "consistency"];
pub(super) const DIFF_PARAMS: &[&str] = &["timeout", "diff", "consistency"];
pub(super) const LIST_PARAMS: &[&str] = &[
    "timeout",
    "limit",
    "after",
    "raw",
    "revision",
    "consistency",
];
pub(super) const SEARCH_PARAMS: &[&str] = &[
    "timeout",
    "search",
    "limit",
    "after",
    "revision",
    "consistency",
];
pub(super) const POLICY_PARAMS: &[&str] = &["timeout", "policy"];
const POLICY_READ_PARAMS: &[&str] = &["timeout", "policy", "consistency"];

/// Parses the parameters `consistency` and `revision`.
pub(super) fn read_point(params: &Params<'_>) -> Result<ReadPoint, Problem> {
    Ok(ReadPoint {
        freshness: freshness(params)?,
        revision: params.revision()?,
    })
}

/// Returns the current value or a given version. The version is the ETag.
pub(super) async fn one(call: HttpCall<'_>, path: &Path) -> Result<FullResponse, Problem> {
    let (params, deadline) = call.query(ONE_PARAMS)?;
    let condition = ReadConditions::parse(&call.parts.headers)?;
    let (point, raw, form) = (
        read_point(&params)?,
        params.flag("raw")?,
        ValueForm::Embedded,
    );
    let (response, version, revision) = match params.number("version", 1..=usize::MAX >> 1)? {
        None => {
            let (entry, revision) = config::get(call.accessor, path, point, deadline).await?;
            let Some(entry) = entry else {
                return Ok(no_value(path, revision));
            };
            let response = match raw {
                true => raw_record(entry.record, false),
                false => Reply::ok(&form.entry(&entry)).into(),
            };
            (response, entry.meta.map(|meta| meta.version), revision)
        }
        Some(version) => {
            let found = config::version(call.accessor, path, version as u64, point, deadline);
            let (config::ConfigVersion { meta, record }, revision) = found.await?;
            let response = match (record, raw) {
                (Some(record), true) => raw_record(record, false),
                (Some(record), false) => Reply::ok(&form.value(path, &record, Some(&meta))).into(),
                (None, true) => return Ok(no_value(path, revision)),
                (None, false) => Reply::ok(&shown_deletion(path, &meta)).into(),
            };
            (response, Some(meta.version), revision)
        }
    };
    let mut response = match condition.judge(version) {
        PreconditionResult::Response => response,
        PreconditionResult::NotModified => reply::empty(StatusCode::NOT_MODIFIED),
        PreconditionResult::Failed => {
            let path = path.to_string();
            let found = version.unwrap_or(0);
            return Err(Error::OtherVersion { path, found }.into());
        }
    };
    reply::set_revision(response.headers_mut(), revision);
    if let Some(version) = version {
        reply::set_etag(response.headers_mut(), version);
    }
    Ok(response)
}

/// Returns a 404 response with a revision, from which a client can tell whether its own copy of the value is newer.
fn no_value(path: &Path, revision: Revision) -> FullResponse {
    let mut response = Problem::from(Error::NotFound(path.to_string())).into_response();
    reply::set_revision(response.headers_mut(), revision);
    response
}

pub(super) async fn history(call: HttpCall<'_>, path: &Path) -> Result<FullResponse, Problem> {
    let (params, deadline) = call.query(HISTORY_PARAMS)?;
    let limit = params.number("limit", 1..=PAGE_MAX)?;
    let limit = limit.unwrap_or(PAGE_DEFAULT);
    let before = params.number("before", 1..=usize::MAX >> 1)?.unwrap_or(0);
    let point = read_point(&params)?;
    let found = config::history(call.accessor, path, before as u64, limit, point, deadline);
    let (versions, more, revision) = found.await?;
    let body = ConfigHistory {
        path: path.to_string(),
        versions: versions.iter().map(shown_meta).collect(),
        more,
    };
    Ok(Reply::at(revision, &body).into())
}

pub(super) async fn diff(call: HttpCall<'_>, path: &Path) -> Result<FullResponse, Problem> {
    let (params, deadline) = call.query(DIFF_PARAMS)?;
    let between = params.text("diff")?.unwrap_or_default();
    let versions = between.split_once("..").and_then(|(from, to)| {
        let version = |text: &str| text.parse::<u64>().ok().filter(|version| *version > 0);
        Some((version(from)?, version(to)?))
    });
    let (from, to) = versions.ok_or_else(|| impossible("diff", "two versions, as in `2..5`"))?;
    let point = read_point(&params)?;
    let (before, _) = config::version(call.accessor, path, from, point, deadline).await?;
    let (after, revision) = config::version(call.accessor, path, to, point, deadline).await?;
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

pub(super) async fn list(call: HttpCall<'_>, prefix: &Path) -> Result<FullResponse, Problem> {
    let (params, deadline) = call.query(LIST_PARAMS)?;
    let (after, limit) = page(&params, prefix)?;
    let (point, form) = (read_point(&params)?, ValueForm::requested(&params)?);
    let listed = config::list(
        call.accessor,
        prefix,
        after.as_ref(),
        limit,
        point,
        deadline,
    );
    let listed = listed.await?;
    let body = ConfigValues {
        entries: listed.entries.iter().map(|it| form.entry(it)).collect(),
        more: listed.more,
        revision: listed.revision.0,
    };
    Ok(Reply::at(listed.revision, &body).into())
}

pub(super) async fn search(call: HttpCall<'_>, prefix: &Path) -> Result<FullResponse, Problem> {
    let (params, deadline) = call.query(SEARCH_PARAMS)?;
    let (after, limit) = page(&params, prefix)?;
    let (text, point) = (
        params.text("search")?.unwrap_or_default(),
        read_point(&params)?,
    );
    let page = (after.as_ref(), limit);
    let found = config::search(call.accessor, prefix, text, page, point, deadline).await?;
    let body = ConfigPaths {
        paths: found.paths.iter().map(Path::to_string).collect(),
        next: found.next.as_ref().map(Path::to_string),
        revision: found.revision.0,
    };
    Ok(Reply::at(found.revision, &body).into())
}

pub(super) async fn policy(mut call: HttpCall<'_>, path: &Path) -> Result<FullResponse, Problem> {
    let (params, deadline) = call.query(match *call.method() {
        Method::GET => POLICY_READ_PARAMS,
        _ => POLICY_PARAMS,
    })?;
    let point = read_point(&params)?;
    if path.to_string() != path.namespace() {
        return Err(invalid("a policy applies only to a whole namespace"));
    }
    let (accessor, namespace) = (call.accessor, path.namespace());
    let (policy, revision) = match *call.method() {
        Method::GET => config::policy(accessor, namespace, point, deadline).await?,
        Method::PUT => {
            let (requested, _) = call.json::<PolicyBody>().await?;
            let versions_max = requested.versions_max;
            let policy = VersionPolicy {
                versions_max: versions_max.unwrap_or(VersionPolicy::default().versions_max),
                age_seconds_max: requested.age_seconds_max,
            };
            check_count("versions_max", policy.versions_max, VERSIONS_MAX)?;
            let revision = config::set_policy(accessor, namespace, &policy, deadline).await?;
            (policy, revision)
        }
        _ => return Err(Problem::method_not_allowed("GET, PUT")),
    };
    let body = ConfigKept {
        versions_max: policy.versions_max,
        age_seconds_max: policy.age_seconds_max,
    };
    Ok(Reply::at(revision, &body).into())
}
