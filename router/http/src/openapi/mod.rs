//! The OpenAPI document at `/v1/openapi.json`, and an interactive documentation page at `/v1/docs`.
//!
//! The operations are also the server's list of paths and methods. Each operation names its handler, with the handler's
//! body types, parameter list and error codes. The routing table is built from the operations.

mod operation;
mod page;

use std::sync::OnceLock;

use caucus_http_message::{descriptions, schema};
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

pub(crate) use self::operation::{HandlerSpec, Operation, delete, get, is_name, post, put};
pub(crate) use self::schema::{
    ObjectSchema, decimal, either, fields, integer, list, message, number, or_null, range, refer,
    text, word,
};
use super::reply::Answer;
use crate::call::HttpCall;
pub(crate) use crate::contract::{IdempotencyUse, PreconditionUse};
use crate::problem::{self, Problem};
use crate::services::operations;
use crate::static_file::tagged;

const ABOUT: &str = "Every node serves every request. Unknown query parameters are rejected. Errors are RFC 9457 problems: \
 `code` is stable and machine-readable, each status lists its possible codes, and `retryable` indicates \
 whether the same request may succeed later. The `Caucus-Revision` response header is the store revision \
 at which the response is valid. `Caucus-Hint` names the node that serves a key without forwarding. `Caucus-Ignored` names the \
 fields of a write that had no effect. For a streaming response (`text/event-stream` or \
 `application/x-ndjson`, selected by `Accept`), the schema describes one event or line. `Caucus-Start-Id` is the position at \
 which a resumable stream starts.";

async fn document(call: HttpCall<'_>) -> Result<Answer, Problem> {
    static DOCUMENT: OnceLock<String> = OnceLock::new();
    let json = DOCUMENT.get_or_init(|| describe().to_string()).as_bytes();
    Ok(tagged(&call.parts.headers, "application/json", json))
}

pub(crate) fn own_operations() -> Vec<Operation> {
    let html = "text/html; charset=utf-8";
    vec![
        get(
            "openapi",
            "/v1/openapi.json",
            "Returns this OpenAPI document",
        )
        .shows(document)
        .plain()
        .gives(200, json!({ "type": "object" })),
        get(
            "docs",
            "/v1/docs",
            "Returns the interactive documentation page",
        )
        .shows(page::page)
        .plain()
        .answers_with(200, html, text()),
        get(
            "docs_file",
            "/v1/docs/{file}",
            "Returns an asset of the documentation page",
        )
        .shows(page::file)
        .plain()
        .answers_with(200, "text/css", text())
        .answers_with(200, "text/javascript", text())
        .fails(&[problem::Code::NotFound]),
    ]
}

fn describe() -> Value {
    let settings = SchemaSettings::draft2020_12().with(|settings| {
        settings.definitions_path = "/components/schemas".into();
        settings.meta_schema = None;
    });
    let mut generator = SchemaGenerator::new(settings);
    let (mut tags, mut paths) = (Vec::new(), Map::new());
    let mut common = vec![problem::described().named("Problem"), alive(), end()];
    for ((_, tag, _), mut operation) in operations() {
        tags.push(json!({ "name": tag }));
        common.append(&mut operation.named);
        let (method, path) = (operation.method, operation.path);
        let methods = paths.entry(path).or_insert_with(|| json!({}));
        methods[method] = operation.write(tag, &mut generator);
    }
    tags.dedup();
    let mut paths = Value::Object(paths);
    let mut schemas = generator.take_definitions(true);
    lift(&mut Value::Array(common), &mut schemas);
    lift(&mut paths, &mut schemas);
    let mut schemas = Value::Object(schemas);
    simplify(&mut schemas);
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Caucus",
            "version": env!("CARGO_PKG_VERSION"),
            "description": ABOUT,
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
        },
        "servers": [{ "url": "/" }],
        "tags": tags,
        "paths": paths,
        "components": { "schemas": schemas },
    })
}

fn alive() -> Value {
    let id = json!({
        "type": "integer",
        "format": "int64",
        "description": "The position of a resumable stream, for the header `Last-Event-ID`.",
    });
    let alive = message("alive", fields().has("id?", id).numbers("generation?"));
    named(alive, "Alive")
}

/// Returns the schema of a stream's final message: a problem with additional fields.
fn end() -> Value {
    let end = problem::described().numbers("compact_revision? resume?");
    named(message("end", end), "End")
}

fn named(mut schema: Value, name: &str) -> Value {
    schema[schema::NAMED] = name.into();
    schema
}

/// Moves named schemas into the shared components and replaces them with references.
fn lift(value: &mut Value, schemas: &mut Map<String, Value>) {
    match value {
        Value::Array(values) => values.iter_mut().for_each(|value| lift(value, schemas)),
        Value::Object(fields) => {
            fields.values_mut().for_each(|value| lift(value, schemas));
            let Some(Value::String(name)) = fields.remove(schema::NAMED) else {
                return;
            };
            // The description belongs to the field, not to the shared schema.
            let description = fields.remove("description");
            let reference = schema::refer(&name);
            schemas.insert(name, std::mem::replace(value, reference));
            if let Some(description) = description {
                value["description"] = description;
            }
        }
        _ => {}
    }
}

/// Normalizes schemas for client generators. Most do not know unsigned formats and fall back to 32-bit integers, so
/// those formats become signed. Redundant `null` defaults are removed.
fn simplify(value: &mut Value) {
    match value {
        Value::Array(values) => values.iter_mut().for_each(simplify),
        Value::Object(fields) => {
            if let Some(Value::String(format)) = fields.get_mut("format") {
                match &format[..] {
                    "uint64" | "uint32" | "uint" => "int64".clone_into(format),
                    "uint16" | "uint8" => "int32".clone_into(format),
                    _ => {}
                }
            }
            if fields.get("default") == Some(&Value::Null) {
                fields.remove("default");
            }
            fields.values_mut().for_each(simplify);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests;
