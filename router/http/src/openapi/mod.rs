//! The OpenAPI document at `/v1/openapi.json`, and an interactive documentation page at `/v1/docs`.
//!
//! The operations are also the server's list of paths and methods. Each operation names its handler, with the handler's
//! body types, parameter list and error codes. The routing table is built from the operations.

mod operation;
mod page;
mod responses;
mod streams;
mod unions;

use std::sync::OnceLock;

use caucus_http_message::{descriptions, schema};
use caucus_http_types::problem as shown;
use serde_json::{Map, Value, json};

pub(crate) use self::operation::{HandlerSpec, Operation, delete, get, is_name, post, put};
use self::responses::Generators;
pub(crate) use self::responses::SchemaFn;
pub(crate) use self::schema::{number, range, text, word};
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
 fields of a write that had no effect. A streaming response (`text/event-stream` or \
 `application/x-ndjson`, selected by `Accept`) is described as an array of its events or lines. \
 `Caucus-Start-Id` is the position at which a resumable stream starts. With the request header `Caucus-Heartbeats: true`, a \
 response that takes more than 2 s has status 202 and the media type `application/vnd.caucus.envelope`. Its body is a newline \
 every 2 s, then one line of JSON with the actual `status` and `headers`, and then the actual body. The operations do not \
 describe this envelope, so a generated client should not send the header.";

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
        .returns::<Map<String, Value>>(200),
        get(
            "docs",
            "/v1/docs",
            "Returns the interactive documentation page",
        )
        .shows(page::page)
        .plain()
        .returns_as::<String>(200, html),
        get(
            "docs_file",
            "/v1/docs/{file}",
            "Returns an asset of the documentation page",
        )
        .shows(page::file)
        .plain()
        .returns_as::<String>(200, "text/css")
        .returns_as::<String>(200, "text/javascript")
        .fails(&[problem::Code::NotFound]),
    ]
}

fn describe() -> Value {
    let mut generators = Generators::new();
    let (mut tags, mut paths) = (Vec::new(), Map::new());
    generators
        .responses
        .subschema_for::<shown::ProblemDetails>();
    generators.responses.subschema_for::<shown::StreamEnd>();
    generators.responses.subschema_for::<shown::Alive>();
    for ((_, tag, _), operation) in operations() {
        tags.push(json!({ "name": tag }));
        let (method, path) = (operation.method, operation.path);
        let methods = paths.entry(path).or_insert_with(|| json!({}));
        methods[method] = operation.write(tag, &mut generators);
    }
    tags.dedup();
    let [mut schemas, responses] = generators.into_definitions();
    schemas.extend(responses);
    unions::name_alternatives(&mut schemas);
    let mut schemas = Value::Object(schemas);
    for name in ["Problem", "End"] {
        schemas[name]["properties"]["code"] = problem::code_schema();
    }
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

/// Normalizes schemas for client generators. Most do not know unsigned formats and fall back to 32-bit integers, so
/// those formats become signed.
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
            fields.values_mut().for_each(simplify);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests;
