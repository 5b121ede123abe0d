//! Declares streaming responses.
//!
//! OpenAPI 3.2 models a stream as an array of its messages, and that form is also valid in 3.1. The document does not use
//! `itemSchema`, which 3.1 lacks, or the equivalent extension `x-oai-itemSchema`, which OpenAPI Generator rejects.

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::{Value, json};

use crate::media::NDJSON;

pub(super) const EVENTS: &str = "text/event-stream";

/// Generators copy this text into the comment of the operation's method.
pub(super) const ADVICE: &str = "A stream stays open, so a client must read each message as it arrives instead of waiting \
 for the whole body. `Accept: application/x-ndjson` selects one JSON object per line instead of server-sent events.";

/// Returns the schema of a whole response body. For a stream, `schema` describes one message.
pub(super) fn body(media_type: &str, schema: Value) -> Value {
    match media_type {
        EVENTS | NDJSON => json!({ "type": "array", "items": schema }),
        _ => schema,
    }
}

/// Returns the schema of one server-sent event of a stream with the messages `T`.
pub(super) fn event<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    let data = json_schema!({
        "type": "string",
        "contentMediaType": "application/json",
        "contentSchema": generator.subschema_for::<T>(),
    });
    json_schema!({
        "type": "object",
        "properties": { "id": { "type": "string" }, "event": { "type": "string" }, "data": data },
        "required": ["event", "data"],
    })
}
