//! Assembles the OpenAPI document.

use caucus_http_types::problem as shown;
use serde_json::{Map, Value, json};

use crate::responses::Generators;
use crate::{Operation, problem, unions};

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

/// Returns the document for operations with their tags. The operations of a tag must be adjacent.
pub fn describe(operations: Vec<(&str, Operation)>) -> Value {
    let mut generators = Generators::new();
    let (mut tags, mut paths) = (Vec::new(), Map::new());
    generators
        .responses
        .subschema_for::<shown::ProblemDetails>();
    generators.responses.subschema_for::<shown::StreamEnd>();
    generators.responses.subschema_for::<shown::Alive>();
    for (tag, operation) in operations {
        tags.push(json!({ "name": tag }));
        let (method, path) = (operation.method, operation.path);
        let methods = paths.entry(path).or_insert_with(|| json!({}));
        methods[method] = operation.write(tag, &mut generators);
    }
    tags.dedup();
    let [mut schemas, responses] = generators.into_definitions();
    for (name, schema) in responses {
        let request = schemas.insert(name.clone(), schema);
        assert!(
            request.is_none(),
            "a request and a response share the schema name {name}"
        );
    }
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
