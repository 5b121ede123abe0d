//! Handlers for the JSON Schemas of configuration values.

use std::time::Duration;

use caucus_http_types::Json;
use caucus_http_types::config::{
    ConfigSchema, ConfigSchemaDeleted, ConfigSchemaRevision, ConfigSchemas, ConfigSyntaxError,
    ConfigValidated,
};
use caucus_recipes::config::{Error, Path, schema};
use serde_json::value::RawValue;

use super::{change, show};
use crate::body;
use crate::call::HttpCall;
use crate::params::Params;
use crate::problem::{Problem, invalid};
use crate::reply::{FullResponse, Reply};

pub(super) const PARAMS: &[&str] = &["timeout", "schema"];
pub(super) const SET_PARAMS: &[&str] = &["timeout", "schema", "force"];
pub(super) const LIST_PARAMS: &[&str] = &["timeout", "schema", "limit", "after"];
pub(super) const VALIDATE_PARAMS: &[&str] = &["timeout", "validate"];

/// Handles a request with the parameter `schema`.
pub(super) async fn handle(call: HttpCall<'_>, path: &Path) -> Result<FullResponse, Problem> {
    match (call.method().as_str(), path.is_value()) {
        ("GET" | "HEAD", false) => list(call, path).await,
        ("GET" | "HEAD", true) => get(call, path).await,
        ("PUT", true) => set(call, path).await,
        ("DELETE", true) => delete(call, path).await,
        ("PUT" | "DELETE", false) => Err(invalid(
            "a schema requires the path of a value, such as `app/pool` or `app/*/pool`",
        )),
        _ => Err(Problem::method_not_allowed("GET, HEAD, PUT, DELETE")),
    }
}

/// Rejects `name=false`, with which the caller would expect a publication.
fn require_flag(params: &Params<'_>, name: &'static str) -> Result<(), Problem> {
    match params.flag(name)? {
        true => Ok(()),
        false => Err(crate::params::impossible(name, "`true` or omitted")),
    }
}

async fn get(call: HttpCall<'_>, path: &Path) -> Result<FullResponse, Problem> {
    let (_, deadline) = call.query(PARAMS)?;
    let (path, record, revision) = schema::get(call.accessor, path, deadline).await?;
    // A direct write to the key can store any bytes.
    let json = serde_json::from_slice(&record.value).map_err(|error| {
        let (path, why) = (path.to_string(), error.to_string());
        Error::from(schema::ValidationError::InvalidSchema { path, why })
    })?;
    let body = ConfigSchema {
        path: path.to_string(),
        schema: Json(Some(json)),
        revision: record.mod_revision,
    };
    Ok(Reply::at(revision, &body).into())
}

async fn list(call: HttpCall<'_>, prefix: &Path) -> Result<FullResponse, Problem> {
    let (params, deadline) = call.query(LIST_PARAMS)?;
    let (after, limit) = show::page(&params, prefix)?;
    let (schemas, more, revision) =
        schema::list(call.accessor, prefix, after.as_ref(), limit, deadline).await?;
    let schemas = schemas.iter().map(|(path, revision)| ConfigSchemaRevision {
        path: path.to_string(),
        revision: *revision,
    });
    let body = ConfigSchemas {
        schemas: schemas.collect(),
        more,
    };
    Ok(Reply::at(revision, &body).into())
}

async fn set(call: HttpCall<'_>, path: &Path) -> Result<FullResponse, Problem> {
    let params = call.checked_query(SET_PARAMS)?;
    require_flag(&params, "schema")?;
    let (expect, force) = (change::expected(&call, &params)?, params.flag("force")?);
    let content = call.payload.read().await?;
    let deadline = call.deadline_of(&params)?;
    let json = content.slice_ref(body::parse::<&RawValue>(&content)?.get().as_bytes());
    let revision = schema::set(call.accessor, path, json, expect.as_ref(), force, deadline).await?;
    let body = ConfigSchemaRevision {
        path: path.to_string(),
        revision: revision.0,
    };
    Ok(Reply::at(revision, &body).into())
}

async fn delete(call: HttpCall<'_>, path: &Path) -> Result<FullResponse, Problem> {
    let params = call.checked_query(PARAMS)?;
    require_flag(&params, "schema")?;
    let deadline = call.deadline_of(&params)?;
    let expect = change::expected(&call, &params)?;
    let (deleted, revision) =
        schema::delete(call.accessor, path, expect.as_ref(), deadline).await?;
    let body = ConfigSchemaDeleted {
        path: path.to_string(),
        deleted,
        revision: revision.0,
    };
    Ok(Reply::at(revision, &body).into())
}

/// Validates a value and checks its syntax, without publishing it.
pub(super) async fn validate(mut call: HttpCall<'_>, path: &Path) -> Result<FullResponse, Problem> {
    let params = call.checked_query(VALIDATE_PARAMS)?;
    require_flag(&params, "validate")?;
    let (value, content_type, _) = change::read_value(&mut call).await?;
    let record = change::record_of(value, content_type);
    let deadline = call.deadline_of(&params)?;
    let (schemas, revision) =
        schema::validate(call.accessor, path, record.clone(), deadline).await?;
    let values = [(path.clone(), record)];
    let report = schema::check_syntax(call.accessor, values, Duration::MAX, deadline).await;
    let body = ConfigValidated {
        path: path.to_string(),
        schemas: schemas as u64,
        syntax: report.errors.first().map(|(_, error)| ConfigSyntaxError {
            format: error.format.name().to_owned(),
            line: error.line as u64,
            message: error.message.clone(),
        }),
    };
    let mut reply = Reply::at(revision, &body);
    change::add_warnings(reply.headers_mut(), &report);
    Ok(reply.into())
}
