//! The OpenAPI description of the configuration routes.

use caucus_http_types::config::{
    ConfigDeleteResult, ConfigListResult, ConfigMessage, ConfigPublished, ConfigReadResult,
    ConfigSetResult, Publication, PublicationResult,
};

use super::{change, effective, schema, show, watch};
use crate::call::TIMEOUT;
use crate::openapi::{self, Operation};
use crate::problem::Code;
use crate::recipes::listing;

const ALL: &str = "/v1/config";
const PATH: &str = "/v1/config/{path}";

pub(crate) fn operations() -> Vec<Operation> {
    let mut operations = of_all();
    operations.push(read());
    operations.extend(changes());
    operations
}

fn of_all() -> Vec<Operation> {
    vec![
        openapi::get(
            "list_config",
            ALL,
            "Lists namespaces, or reads or watches the effective configuration of layers",
        )
        .more(
            "With `raw`, a JSON value is sent as `value64` if embedding it could change its bytes. \
             A watch always starts with a state.",
        )
        .query(listing::params_of("config"))
        .query(effective::PARAMS)
        .query(effective::WATCH_PARAMS)
        .returns::<ConfigListResult>(200)
        .streams_of::<ConfigMessage>()
        .fails(&[Code::KeyNotFound]),
        openapi::post(
            "publish_config",
            ALL,
            "Publishes several paths atomically",
        )
        .query(TIMEOUT)
        .takes::<Publication<'_>>()
        .example(
            serde_json::json!({ "author": "ann", "set": [{ "path": "app/limit", "value": 42 }] }),
        )
        .stores_idempotency_key()
        .returns::<PublicationResult>(200)
        .fails(CHANGES),
    ]
}

/// Describes `GET`, whose query parameters select the kind of response.
fn read() -> Operation {
    openapi::get(
        "get_config",
        PATH,
        "Reads a value, a prefix, a history, a diff, a policy or schemas, searches paths, or watches for changes",
    )
    .more(
        "With `raw`, the response for one value is the bare value with its media type. In a listing or a \
         watch, a JSON value is then sent as `value64` if embedding it could change its bytes.",
    )
    .query(show::ONE_PARAMS)
    .query(show::HISTORY_PARAMS)
    .query(show::DIFF_PARAMS)
    .query(show::LIST_PARAMS)
    .query(show::SEARCH_PARAMS)
    .query(watch::PARAMS)
    .query(show::POLICY_PARAMS)
    .query(schema::LIST_PARAMS)
    .limit(show::PAGE_MAX, "values or versions per page")
    .conditional()
    .resumed()
    .returns::<ConfigReadResult>(200)
    .streams_of::<ConfigMessage>()
    .fails(&[Code::KeyNotFound, Code::NoVersion])
    .fails(&[Code::OtherVersion, Code::VersionGone])
    .fails(&[Code::Compacted, Code::FutureRevision])
    .fails(&[Code::InvalidSchema, Code::SchemaNotFound])
}

const CHANGES: &[Code] = &[
    Code::BadContentType,
    Code::ConditionFailed,
    Code::InvalidSchema,
    Code::KeyNotFound,
    // Returned for a namespace, which has no value.
    Code::MethodNotAllowed,
    Code::NoVersion,
    Code::OtherVersion,
    Code::MalformedJson,
    Code::SchemaViolation,
    Code::ValidationLimit,
    Code::ValueTooLarge,
    Code::VersionGone,
];

fn changes() -> Vec<Operation> {
    let change = |operation: Operation| {
        operation
            .conditional()
            .stores_idempotency_key()
            .variant("schema", openapi::PreconditionUse::Evaluated)
            .fails(CHANGES)
    };
    vec![
        change(
            openapi::put("set_config", PATH, "Publishes a new version")
                .variant("policy", openapi::PreconditionUse::Refused),
        )
        .more(
            "With `policy`, the request sets a namespace's retention policy and the body is \
             `{versions_max, age_seconds_max}`. With `schema`, the body is a JSON Schema.",
        )
        .query(change::PARAMS)
        .query(show::POLICY_PARAMS)
        .query(schema::SET_PARAMS)
        .query(schema::VALIDATE_PARAMS)
        .takes_value()
        .returns::<ConfigSetResult>(200),
        change(openapi::delete(
            "delete_config",
            PATH,
            "Publishes the deletion of a value, or deletes a schema",
        ))
        .query(change::PARAMS)
        .query(schema::PARAMS)
        .returns::<ConfigDeleteResult>(200),
        change(openapi::post(
            "roll_back_config",
            PATH,
            "Republishes the value of an old version",
        ))
        .query(change::ROLLBACK_PARAMS)
        .needs("rollback")
        .returns::<ConfigPublished>(200),
    ]
}
