//! A builder for OpenAPI operations.

use std::collections::BTreeMap;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

use super::descriptions;
use super::responses::Generators;
use super::schema::{range, refer, text};
use super::streams;
use crate::contract::{BodyShapes, IdempotencyUse, PreconditionUse, WriteContract};
use crate::handler::{BoxedHandler, HandlerFn, SchemaFn};
use crate::media;
use crate::media::NDJSON;
use crate::problem::Code;

/// The errors of every route that parses query parameters.
const OF_ALL: &[Code] = &[
    Code::BadPercentEncoding,
    Code::BadQueryValue,
    Code::Busy,
    Code::Following,
    Code::InvalidRequest,
    Code::LimitReached,
    Code::Unavailable,
    Code::UnknownQueryParameter,
];
const OF_BODIES: &[Code] = &[Code::BodyIncomplete, Code::BodyTimeout, Code::BodyTooLarge];
const OF_WRITES: &[Code] = &[
    Code::Conflict,
    Code::Expired,
    Code::ResultsForgotten,
    Code::NoSpace,
    Code::AlarmActive,
];
const OF_KEYS: &[Code] = &[Code::BadUtf8Key, Code::KeyEmpty, Code::KeyTooLong];

/// The body of a request.
enum BodySchema {
    Nothing,
    /// JSON with the schema of a Rust type.
    Json(SchemaFn),
    /// A value with its media type.
    Value,
}

/// An OpenAPI operation: a method and a path, with its parameters, request body and responses.
pub struct Operation {
    /// The method, in lower case.
    pub method: &'static str,
    /// The template of the path.
    pub path: &'static str,
    /// The name in generated clients.
    pub id: &'static str,
    summary: &'static str,
    more: &'static str,
    params: Vec<Value>,
    takes: BodySchema,
    example: Value,
    responses: BTreeMap<String, Value>,
    /// The status, media type and schema of each response with a body.
    bodies: Vec<(u16, &'static str, SchemaFn)>,
    codes: Vec<Code>,
    /// How the server handles the operation.
    pub serving: HandlerSpec,
}

/// The part of an operation that the routing table keeps.
pub struct HandlerSpec {
    /// `None` if the dispatcher calls the module directly.
    pub handler: Option<BoxedHandler>,
    /// The query parameters to parse before the handler is called, or `None` to leave the query to the handler.
    pub query: Option<Vec<&'static str>>,
    /// Whether the operation is a [view](Operation::shows).
    pub is_view: bool,
    /// Whether the operation is a stream, a wait or bulk work.
    pub is_long: bool,
    /// What a write does with the instructions of its request.
    pub contract: WriteContract,
}

/// Whether a path parameter is the name of a recipe object, a user or a role.
pub fn is_name(param: &str) -> bool {
    !["file", "group", "key", "lease", "node", "path", "vnode"].contains(&param)
}

/// Starts a `GET` operation. `id` is its name in generated clients.
pub fn get(id: &'static str, path: &'static str, summary: &'static str) -> Operation {
    Operation::new("get", id, path, summary)
}

/// Starts a `PUT` operation.
pub fn put(id: &'static str, path: &'static str, summary: &'static str) -> Operation {
    Operation::new("put", id, path, summary).fails(OF_WRITES)
}

/// Starts a `POST` operation.
pub fn post(id: &'static str, path: &'static str, summary: &'static str) -> Operation {
    Operation::new("post", id, path, summary).fails(OF_WRITES)
}

/// Starts a `DELETE` operation.
pub fn delete(id: &'static str, path: &'static str, summary: &'static str) -> Operation {
    Operation::new("delete", id, path, summary)
        .fails(OF_WRITES)
        .preconditions(PreconditionUse::Existing)
}

impl Operation {
    fn new(
        method: &'static str,
        id: &'static str,
        path: &'static str,
        summary: &'static str,
    ) -> Operation {
        let mut operation = Operation {
            method,
            path,
            id,
            summary,
            more: "",
            params: Vec::new(),
            takes: BodySchema::Nothing,
            example: Value::Null,
            responses: BTreeMap::new(),
            bodies: Vec::new(),
            codes: OF_ALL.to_vec(),
            serving: HandlerSpec {
                handler: None,
                query: Some(Vec::new()),
                is_view: false,
                is_long: false,
                contract: WriteContract {
                    body: Some(BodyShapes::without_fields()),
                    ..WriteContract::default()
                },
            },
        };
        for name in path.split('{').skip(1) {
            let name = name.split('}').next().unwrap_or_default();
            let (schema, description, example) = descriptions::segment(name);
            operation.params.push(json!({
                "name": name,
                "in": "path",
                "required": true,
                "schema": schema,
                "description": description,
                "example": example,
            }));
            operation.codes.extend(match name {
                "key" => OF_KEYS,
                name if is_name(name) => &[Code::BadName],
                _ => &[],
            });
        }
        operation
    }

    /// Names the handler, which receives the parameters of the path after the request. Names are decoded and validated.
    pub fn handler<const N: usize>(
        mut self,
        handler: impl for<'a> HandlerFn<'a, N> + Send + Sync + 'static,
    ) -> Operation {
        assert_eq!(self.path.matches('{').count(), N, "{}", self.id);
        self.bodies
            .extend(handler.schema().map(|schema| (200, media::JSON, schema)));
        self.serving.handler = Some(Box::new(move |call, path| handler.start(call, path)));
        self
    }

    /// Names the handler of a view: a read of the cluster's state that also serves `HEAD`. Unless the route is public, the
    /// dispatcher requires the `status` privilege.
    pub fn shows<const N: usize>(
        mut self,
        handler: impl for<'a> HandlerFn<'a, N> + Send + Sync + 'static,
    ) -> Operation {
        assert_eq!(self.method, "get", "a view is a read: {}", self.id);
        self.serving.is_view = true;
        self.handler(handler)
    }

    /// Leaves the query to the handler.
    pub fn unparsed(mut self) -> Operation {
        self.serving.query = None;
        self
    }

    /// Sets the long description.
    pub fn more(mut self, more: &'static str) -> Operation {
        self.more = more;
        self
    }

    /// Adds the query parameters that a handler allows. Can be called once for each of several handlers.
    pub fn query(mut self, allowed: &[&'static str]) -> Operation {
        for name in allowed {
            if self.params.iter().any(|param| param["name"] == *name) {
                continue;
            }
            let (schema, description) = descriptions::param(name).unwrap_or((json!({}), ""));
            let mut param = json!({ "name": name, "in": "query", "schema": schema, "description": description });
            // A flag may appear without a value.
            if param["schema"]["type"] == "boolean" {
                param["allowEmptyValue"] = true.into();
            }
            self.params.push(param);
            if let Some(query) = &mut self.serving.query {
                query.push(name);
            }
            if *name == "timeout" {
                self.codes.push(Code::Deadline);
            }
        }
        self
    }

    /// Removes parameters that change the response type. They are described in prose instead, so that the operation has
    /// one type.
    pub fn without(mut self, names: &[&str]) -> Operation {
        self.params
            .retain(|param| !names.iter().any(|name| param["name"] == *name));
        self
    }

    /// Overrides the shared schema and description of a parameter.
    pub fn param(mut self, name: &str, schema: Value, description: &str) -> Operation {
        let found = self.params.iter_mut().find(|param| param["name"] == name);
        if let Some(param) = found {
            param["schema"] = schema;
            param["description"] = description.into();
        }
        self
    }

    /// Describes the `limit` parameter: the maximum number of `what`.
    pub fn limit(self, most: usize, what: &str) -> Operation {
        let description = format!("the maximum number of {what}");
        self.param("limit", range(1..=most), &description)
    }

    /// Marks a parameter as required.
    pub fn needs(mut self, name: &str) -> Operation {
        let found = self.params.iter_mut().find(|param| param["name"] == name);
        if let Some(param) = found {
            param["required"] = true.into();
        }
        self
    }

    /// Adds an optional request header.
    pub fn header(mut self, name: &str, description: &str) -> Operation {
        self.params.push(
            json!({ "name": name, "in": "header", "schema": text(), "description": description }),
        );
        self
    }

    /// Declares that the handler evaluates `If-Match` and `If-None-Match`.
    pub fn conditional(mut self) -> Operation {
        self.serving.contract.preconditions = PreconditionUse::Evaluated;
        if self.method == "get" {
            let unchanged = json!({ "description": "not modified: `If-None-Match` matches" });
            self.responses.insert("304".to_owned(), unchanged);
        }
        self.header(
            "If-Match",
            "`*`, or a list of `ETag`s of which one must match",
        )
        .header(
            "If-None-Match",
            "`*`, or a list of `ETag`s of which none may match",
        )
        .fails(&[Code::ConditionFailed, Code::MalformedIfMatch])
    }

    /// Declares the preconditions that a write satisfies without evaluating them.
    pub fn preconditions(mut self, preconditions: PreconditionUse) -> Operation {
        self.serving.contract.preconditions = preconditions;
        self
    }

    /// Declares what a write does with `Idempotency-Key`.
    pub fn idempotency(mut self, idempotency: IdempotencyUse) -> Operation {
        self.serving.contract.idempotency = idempotency;
        self
    }

    /// Declares that the handler stores the idempotency key with its write.
    pub fn stores_idempotency_key(self) -> Operation {
        self.idempotency(IdempotencyUse::Atomic)
    }

    /// Sets the size limit of the body.
    pub fn body_bytes_max(mut self, most: usize) -> Operation {
        self.serving.contract.body_bytes_max = Some(most);
        self
    }

    /// Declares that each retry runs again.
    pub fn repeated(self) -> Operation {
        self.idempotency(IdempotencyUse::Repeated)
    }

    /// Declares that the operation changes nothing, despite its method.
    pub fn read_only(self) -> Operation {
        self.preconditions(PreconditionUse::ReadOnly).repeated()
    }

    /// Declares a query parameter that selects another write, whose response is recorded.
    pub fn variant(mut self, param: &'static str, preconditions: PreconditionUse) -> Operation {
        self.serving.contract.variants.push((param, preconditions));
        self
    }

    fn describe_idempotency(mut self) -> Operation {
        match self.serving.contract.idempotency {
            IdempotencyUse::Repeated | IdempotencyUse::Refused => return self,
            IdempotencyUse::Recorded | IdempotencyUse::AtMostOnce => {
                self.codes.push(Code::InProgress)
            }
            IdempotencyUse::Atomic => self.codes.push(Code::IdempotencyKeyReused),
        }
        let description = "a unique key for this request, so that one cluster executes it once";
        self.header("Idempotency-Key", description)
    }

    /// Adds the `Caucus-Generation` header of topics.
    pub fn in_generation(mut self) -> Operation {
        self.params.push(json!({
            "name": "Caucus-Generation",
            "in": "header",
            "schema": { "type": "integer", "minimum": 0 },
            "description": "the generation of the topic to which the request's offsets belong",
        }));
        self
    }

    /// Adds the `Last-Event-ID` header, for resuming a stream.
    pub fn resumed(self) -> Operation {
        self.header("Last-Event-ID", "the id of the last message received")
    }

    /// Sets the type of the JSON request body.
    pub fn takes<T: JsonSchema>(mut self) -> Operation {
        self.takes = BodySchema::Json(SchemaGenerator::subschema_for::<T>);
        self.serving.contract.requires_json = true;
        self.accepts::<T>().fails(OF_BODIES)
    }

    /// Declares the fields that the handler reads, without adding a request body to the document.
    pub fn accepts<T: JsonSchema>(mut self) -> Operation {
        self.serving.contract.body = BodyShapes::of::<T>();
        self.fails(&[Code::MalformedJson])
    }

    /// Sets an example request body.
    pub fn example(mut self, example: Value) -> Operation {
        self.example = example;
        self
    }

    /// Accepts a request body of any media type.
    pub fn takes_value(mut self) -> Operation {
        self.takes = BodySchema::Value;
        self.serving.contract.body = None;
        self.fails(OF_BODIES).fails(&[
            Code::BadContentType,
            Code::MalformedJson,
            Code::ValueTooLarge,
        ])
    }

    /// Declares that the handler responds with 201 instead of 200.
    pub fn creates(mut self) -> Operation {
        self.bodies.iter_mut().for_each(|body| body.0 = 201);
        self
    }

    /// Adds a JSON response that the type of the handler does not declare.
    pub fn returns<T: JsonSchema>(self, status: u16) -> Operation {
        self.returns_as::<T>(status, media::JSON)
    }

    /// Adds a response of the given media type. For a stream, `T` is one message.
    pub fn returns_as<T: JsonSchema>(mut self, status: u16, media_type: &'static str) -> Operation {
        self.bodies
            .push((status, media_type, SchemaGenerator::subschema_for::<T>));
        self
    }

    /// Adds a streaming response of the messages `T`, as server-sent events and as NDJSON. `T` must be an enum with the tag
    /// `event`, to which the document adds the final message and the heartbeat.
    pub fn streams_of<T: JsonSchema>(mut self) -> Operation {
        self.bodies
            .push((200, streams::EVENTS, streams::event::<T>));
        self.returns_as::<T>(200, NDJSON)
            .fails(&[Code::Compacted, Code::FutureRevision])
            .long()
    }

    /// Adds a 204 response without a body.
    pub fn done(mut self) -> Operation {
        let done = json!({ "description": "done" });
        self.responses.insert("204".to_owned(), done);
        self
    }

    /// Marks a stream, a wait or bulk work. The admission gate neither refuses such a request nor gives it priority.
    pub fn long(mut self) -> Operation {
        self.serving.is_long = true;
        self
    }

    /// Adds error codes.
    pub fn fails(mut self, codes: &[Code]) -> Operation {
        self.codes.extend(codes);
        self
    }

    /// Removes all error codes, for a route that reads no parameters and cannot fail.
    pub fn plain(mut self) -> Operation {
        self.codes.clear();
        self.unparsed()
    }

    /// Serializes the operation for the document.
    pub(super) fn write(mut self, tag: &str, generators: &mut Generators) -> Value {
        for (status, media_type, schema) in std::mem::take(&mut self.bodies) {
            let description = if status < 300 {
                "done"
            } else {
                "temporarily unavailable"
            };
            let response = self.responses.entry(status.to_string());
            let response = response.or_insert_with(|| json!({ "description": description }));
            response["content"][media_type]["schema"] =
                streams::body(media_type, generators.response(schema));
        }
        let generator = &mut generators.requests;
        let is_write = self.method != "get";
        if is_write {
            self = self.describe_idempotency().fails(&[Code::MalformedIfMatch]);
        }
        let mut operation = json!({
            "operationId": self.id,
            "tags": [tag],
            "summary": self.summary,
            "parameters": self.params,
            "responses": responses(self.responses, self.codes),
        });
        if is_write {
            operation["x-preconditions"] = json!(self.serving.contract.preconditions);
            operation["x-idempotency-key"] = json!(self.serving.contract.idempotency);
        }
        let is_endless = operation["responses"]["200"]["content"][streams::EVENTS].is_object();
        let advice = if is_endless { streams::ADVICE } else { "" };
        let description = format!("{} {advice}", self.more);
        if !description.trim().is_empty() {
            operation["description"] = description.trim().into();
        }
        match self.takes {
            BodySchema::Nothing => {}
            BodySchema::Json(schema) => {
                let schema = schema(generator);
                let is_needed = has_required(&schema, generator.definitions());
                operation["requestBody"] = json!({
                    "required": is_needed,
                    "content": { "application/json": { "schema": schema } },
                });
                if !self.example.is_null() {
                    let body = &mut operation["requestBody"]["content"]["application/json"];
                    body["example"] = self.example;
                }
            }
            BodySchema::Value => operation["requestBody"] = any_value(),
        }
        operation
    }
}

/// Whether the body has a required field. Otherwise the body itself is optional.
fn has_required(schema: &Schema, definitions: &Map<String, Value>) -> bool {
    let named = schema.get("$ref").and_then(Value::as_str);
    let named = named.and_then(|path| definitions.get(path.rsplit('/').next()?));
    let schema = named.unwrap_or(schema.as_value());
    schema.get("required").is_some()
}

fn any_value() -> Value {
    json!({
        "required": true,
        "content": {
            media::JSON: { "schema": {} },
            media::TEXT: { "schema": text() },
            media::INTEGER: { "schema": { "type": "string", "pattern": "^-?[0-9]{1,18}$" } },
            media::BYTES: { "schema": { "type": "string", "format": "binary" } },
        },
    })
}

/// Returns the responses, with a problem response added for each status of the error codes.
fn responses(mut answers: BTreeMap<String, Value>, mut codes: Vec<Code>) -> Value {
    codes.sort_by_key(|code| code.name());
    codes.dedup();
    let mut by_status: BTreeMap<u16, Vec<Code>> = BTreeMap::new();
    for code in codes {
        let status = code.status().as_u16();
        by_status.entry(status).or_default().push(code);
    }
    for (status, codes) in by_status {
        let names = codes.iter().map(|code| format!("`{}`", code.name()));
        let problem = json!({
            "description": names.collect::<Vec<_>>().join(", "),
            "content": { "application/problem+json": { "schema": refer("Problem") } },
        });
        answers.insert(status.to_string(), problem);
    }
    json!(answers)
}
