//! Handlers that publish configuration.

use std::time::Duration;

use bytes::Bytes;
use caucus_access::Accessor;
use caucus_api::ConditionKind;
use caucus_api::limits::REQUEST_BYTES_MAX;
use caucus_api::shard::Record;
use caucus_http_types::config::{
    self as shown, ConfigPublished, PublicationResult, PublicationSet, PublishedVersion,
};
use caucus_recipes::config::schema::{SyntaxReport, check_syntax};
use caucus_recipes::config::{self, Edit, Expect, Path, Publication};
use http::{HeaderMap, HeaderValue, Method};
use tokio::time::Instant;

use super::path;
use crate::call::{HttpCall, TIMEOUT};
use crate::params::Params;
use crate::problem::{Problem, invalid};
use crate::reply::{self, FullResponse, Reply};
use crate::{body, condition, kv, media, value};

/// The maximum number of paths per publication.
const EDITS_MAX: usize = 64;
/// The maximum length of an author or a comment.
const TEXT_BYTES_MAX: usize = 4096;
/// The maximum size of a value.
const VALUE_BYTES_MAX: usize = 1 << 20;
/// The maximum number of malformed files that a response names. A proxy fails a response whose headers exceed its
/// buffer, which has 4 KiB in nginx.
const WARNINGS_MAX: usize = 4;
/// The maximum length of the path, and of the error, in a warning.
const WARNING_PART_BYTES_MAX: usize = 250;
/// The maximum time for which the response to a publication waits for a free parser.
const SYNTAX_WAIT_MAX: Duration = Duration::from_millis(250);

pub(super) const PARAMS: &[&str] = &["timeout", "author", "comment", "if_version"];
pub(super) const ROLLBACK_PARAMS: &[&str] =
    &["timeout", "author", "comment", "if_version", "rollback"];

pub(super) async fn set(mut call: HttpCall<'_>, path: Path) -> Result<FullResponse, Problem> {
    let params = call.checked_query(PARAMS)?;
    let (value, content_type, body) = read_value(&mut call).await?;
    one(call, &params, path, Edit::Set(value, content_type), &body).await
}

/// Returns the value in a request, its media type and the raw body.
pub(super) async fn read_value(call: &mut HttpCall<'_>) -> Result<(Bytes, String, Bytes), Problem> {
    let content_type = call.content_type()?.to_owned();
    let body = call.payload.read().await?;
    let value = media::checked(&content_type, body.clone())?;
    kv::check_size(&value, VALUE_BYTES_MAX)?;
    Ok((value, content_type, body))
}

pub(super) async fn delete(call: HttpCall<'_>, path: Path) -> Result<FullResponse, Problem> {
    let params = call.checked_query(PARAMS)?;
    one(call, &params, path, Edit::Delete, b"").await
}

pub(super) async fn rollback(call: HttpCall<'_>, path: Path) -> Result<FullResponse, Problem> {
    let params = call.checked_query(ROLLBACK_PARAMS)?;
    let version = params.number("rollback", 1..=usize::MAX >> 1)?;
    let version =
        version.ok_or_else(|| invalid("POST requires the `rollback` parameter with a version"))?;
    let edit = Edit::Rollback(version as u64);
    one(call, &params, path, edit, b"").await
}

/// Publishes one path.
async fn one(
    call: HttpCall<'_>,
    params: &Params<'_>,
    path: Path,
    edit: Edit,
    content: &[u8],
) -> Result<FullResponse, Problem> {
    let deadline = call.deadline_of(params)?;
    let text = |name| Ok::<_, Problem>(params.text(name)?.unwrap_or_default().to_owned());
    let expect = expected(&call, params)?;
    let publication = Publication {
        author: text("author")?,
        comment: text("comment")?,
        edits: vec![(path, edit, expect)],
    };
    check_texts(&publication)?;
    let legacy = [content, &[0], call.query.text().as_bytes()];
    let name = call.idempotency_key_with_legacy(params, content, &legacy)?;
    let deletes = call.method() == Method::DELETE;
    let published = config::publish(call.accessor, &publication, name, deadline).await?;
    let version = published
        .versions
        .first()
        .map_or(0, |(_, version)| *version);
    let body = ConfigPublished {
        path: publication.edits[0].0.to_string(),
        version,
        revision: published.revision.0,
    };
    let mut reply = Reply::at(published.revision, &body);
    if !deletes {
        reply::set_etag(reply.headers_mut(), version);
    }
    let report = syntax_of(call.accessor, publication, deadline).await;
    add_warnings(reply.headers_mut(), &report);
    Ok(reply.into())
}

/// Checks the files of a committed publication, so that a user without permission cannot occupy the parsers.
async fn syntax_of(
    accessor: &Accessor,
    publication: Publication,
    deadline: Instant,
) -> SyntaxReport {
    let edits = publication.edits.into_iter();
    let values = Vec::from_iter(edits.filter_map(|(path, edit, _)| match edit {
        Edit::Set(value, content_type) => Some((path, record_of(value, content_type))),
        Edit::Delete | Edit::Rollback(_) => None,
    }));
    check_syntax(accessor, values, SYNTAX_WAIT_MAX, deadline).await
}

pub(super) fn record_of(value: Bytes, content_type: String) -> Record {
    Record {
        value,
        content_type,
        ..Record::default()
    }
}

/// Adds a `Caucus-Warning` for each of the first malformed files, and counts the other malformed and unchecked files.
pub(super) fn add_warnings(headers: &mut HeaderMap, report: &SyntaxReport) {
    let named = report.errors.iter().take(WARNINGS_MAX);
    let named = named.map(|(path, error)| {
        let (path, error) = (path.to_string(), error.to_string());
        format!("`{}` has {}", header_text(&path), header_text(&error))
    });
    let counted = [
        (
            "further malformed files",
            report.errors.len().saturating_sub(WARNINGS_MAX),
        ),
        (
            "files whose syntax was not checked in time",
            report.unchecked,
        ),
    ];
    let counted = counted.into_iter().filter(|(_, count)| *count > 0);
    for warning in named.chain(counted.map(|(what, count)| format!("{what}: {count}"))) {
        let warning = HeaderValue::try_from(warning).expect("a warning is printable ASCII");
        headers.append("caucus-warning", warning);
    }
}

/// Escapes all characters but printable ASCII, and truncates the result.
fn header_text(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        match character {
            _ if escaped.len() >= WARNING_PART_BYTES_MAX => return escaped + "...",
            ' '..='~' => escaped.push(character),
            _ => escaped.extend(character.escape_unicode()),
        }
    }
    escaped
}

fn is(version: u64) -> Expect {
    Expect::Is(vec![version])
}

/// Returns the precondition from `if_version` or from a conditional header, if any.
pub(super) fn expected(
    call: &HttpCall<'_>,
    params: &Params<'_>,
) -> Result<Option<Expect>, Problem> {
    let wanted = params.number("if_version", 0..=usize::MAX >> 1)?;
    let condition = condition::of_write(&call.parts.headers)?.and_then(|condition| condition.kind);
    match (wanted, condition) {
        (wanted, None) => Ok(wanted.map(|version| is(version as u64))),
        (None, Some(condition)) => Ok(Some(match condition {
            ConditionKind::Present(_) => Expect::IsNot(vec![0]),
            ConditionKind::Absent(_) => is(0),
            ConditionKind::RevisionIs(versions) => Expect::Is(versions.revisions),
            ConditionKind::RevisionIsNot(versions) => Expect::IsNot(versions.revisions),
        })),
        (Some(_), Some(_)) => Err(invalid(
            "`if_version` and conditional headers are mutually exclusive",
        )),
    }
}

fn check_texts(publication: &Publication) -> Result<(), Problem> {
    let long = |text: &String| text.len() > TEXT_BYTES_MAX;
    match long(&publication.author) || long(&publication.comment) {
        true => Err(invalid(format!(
            "`author` and `comment` may have at most {TEXT_BYTES_MAX} bytes each"
        ))),
        false => Ok(()),
    }
}

/// Handles `POST /v1/config`.
pub(super) async fn publish(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    let (_, deadline) = call.query(TIMEOUT)?;
    let body = call.payload.read().await?;
    let requested: shown::Publication<'_> = body::parse_any(&body)?;
    let count = requested.set.len() + requested.delete.len();
    if !(1..=EDITS_MAX).contains(&count) || body.len() > REQUEST_BYTES_MAX {
        return Err(invalid(format!(
            "a publication must have 1 to {EDITS_MAX} paths"
        )));
    }
    let mut publication = Publication {
        author: requested.author,
        comment: requested.comment,
        edits: Vec::with_capacity(count),
    };
    check_texts(&publication)?;
    for set in requested.set {
        let (path, wanted) = (path(&set.path)?, set.if_version);
        publication
            .edits
            .push((path, value_of(set, &body)?, wanted.map(is)));
    }
    for delete in requested.delete {
        let path = path(&delete.path)?;
        publication
            .edits
            .push((path, Edit::Delete, delete.if_version.map(is)));
    }
    let mut paths: Vec<&Path> = publication.edits.iter().map(|(path, ..)| path).collect();
    paths.sort_unstable();
    if paths.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(invalid("a path may appear only once in a publication"));
    }
    let name = call.idempotency_key(&body)?;
    let published = config::publish(call.accessor, &publication, name, deadline).await?;
    let versions = published
        .versions
        .iter()
        .map(|(path, version)| PublishedVersion {
            path: path.to_string(),
            version: *version,
        });
    let result = PublicationResult {
        published: versions.collect(),
        revision: published.revision.0,
    };
    let mut reply = Reply::at(published.revision, &result);
    let report = syntax_of(call.accessor, publication, deadline).await;
    add_warnings(reply.headers_mut(), &report);
    Ok(reply.into())
}

fn value_of(set: PublicationSet<'_>, body: &Bytes) -> Result<Edit, Problem> {
    let named = set.content_type.as_ref().map(|named| &*named.0);
    let (value, content_type) = value::of((set.value, set.value64), named, body)?;
    kv::check_size(&value, VALUE_BYTES_MAX)?;
    Ok(Edit::Set(value, content_type.to_owned()))
}
