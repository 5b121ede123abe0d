//! The OpenAPI description of the configuration routes.

use super::{change, schema, show, watch};
use crate::call::TIMEOUT;
use crate::openapi::{self, ObjectSchema, Operation, either, fields, message};
use crate::problem::Code;
use crate::recipes::listing;

const ALL: &str = "/v1/config";
const PATH: &str = "/v1/config/{path}";

/// Adds the fields of a version's metadata.
fn meta(fields: ObjectSchema) -> ObjectSchema {
    let meta = fields.numbers("version? time_ms?");
    meta.texts("author? comment?").booleans("deleted?")
}

fn entry() -> ObjectSchema {
    let entry = fields().texts("path").value();
    meta(entry).numbers("revision?")
}

pub(crate) fn operations() -> Vec<Operation> {
    let mut operations = of_all();
    operations.push(read());
    operations.extend(changes());
    operations
}

fn of_all() -> Vec<Operation> {
    let layered = entry().texts("name").named("ConfigLayered");
    let effective = fields().list("entries", layered).numbers("revision");
    let namespaces = listing::listed("namespaces").named("ConfigNamespaces");
    let published = fields().texts("path").numbers("version");
    let published = fields().list("published", published).numbers("revision");
    vec![
        openapi::get(
            "list_config",
            ALL,
            "Lists namespaces, or merges layers into an effective configuration",
        )
        .query(listing::PARAMS)
        .query(show::EFFECTIVE_PARAMS)
        .gives(
            200,
            either([namespaces, effective.named("ConfigEffective")]),
        )
        .fails(&[Code::KeyNotFound]),
        openapi::post(
            "publish_config",
            ALL,
            "Publishes several paths atomically",
        )
        .query(TIMEOUT)
        .takes::<change::PublishBody<'_>>()
        .example(
            serde_json::json!({ "author": "ann", "set": [{ "path": "app/limit", "value": 42 }] }),
        )
        .named()
        .gives(200, published)
        .fails(CHANGES),
    ]
}

/// Describes `GET`, whose query parameters select the kind of response.
fn read() -> Operation {
    let listed = fields().list("entries", entry().named("ConfigValue"));
    let versions = meta(fields()).named("ConfigVersion");
    let history = fields().texts("path").list("versions", versions);
    let difference = fields().texts("at").has("from? to?", serde_json::json!({}));
    let differences = fields()
        .texts("path unified?")
        .numbers("from to")
        .list("changes?", difference.named("ConfigDifference"))
        .booleans("more? same?");
    let stored = fields().texts("path").has("schema", serde_json::json!({}));
    let schemas = fields().list("schemas", schema_revision());
    let answers = [
        stored.numbers("revision").named("ConfigSchema"),
        schemas.booleans("more").named("ConfigSchemas"),
        entry().named("ConfigValue"),
        listed.booleans("more").named("ConfigValues"),
        history.booleans("more").named("ConfigHistory"),
        differences.named("ConfigDifferences"),
        policy(),
    ];
    let state = fields().list("entries", entry().named("ConfigValue"));
    let change = entry().named("ConfigValue");
    let messages = [
        message("state", state.booleans("more?").numbers("revision?")),
        message(
            "published",
            fields().list("changes", change).numbers("revision"),
        ),
    ];
    openapi::get(
        "get_config",
        PATH,
        "Reads a value, a prefix, a history, a diff, a policy or schemas, or watches for changes",
    )
    .query(show::ONE_PARAMS)
    .query(show::HISTORY_PARAMS)
    .query(show::DIFF_PARAMS)
    .query(show::LIST_PARAMS)
    .query(watch::PARAMS)
    .query(show::POLICY_PARAMS)
    .query(schema::LIST_PARAMS)
    .limit(show::PAGE_MAX, "values or versions per page")
    .conditional()
    .resumed()
    .gives(200, either(answers))
    .streams(messages)
    .fails(&[Code::KeyNotFound, Code::NoVersion])
    .fails(&[Code::OtherVersion, Code::VersionGone])
    .fails(&[Code::InvalidSchema, Code::SchemaNotFound])
}

fn policy() -> serde_json::Value {
    fields()
        .numbers("versions_max age_seconds_max?")
        .named("ConfigKept")
}

fn schema_revision() -> serde_json::Value {
    fields()
        .texts("path")
        .numbers("revision")
        .named("ConfigSchemaRevision")
}

const CHANGES: &[Code] = &[
    Code::BadContentType,
    Code::ConditionFailed,
    Code::InvalidSchema,
    Code::KeyNotFound,
    // Returned for a namespace, which has no value.
    Code::MethodNotAllowed,
    Code::MixedVersions,
    Code::NoVersion,
    Code::OtherVersion,
    Code::MalformedJson,
    Code::SchemaViolation,
    Code::ValidationLimit,
    Code::ValueTooLarge,
    Code::VersionGone,
];

fn changes() -> Vec<Operation> {
    let published = || {
        fields()
            .texts("path")
            .numbers("version revision")
            .named("ConfigPublished")
    };
    let validated = fields().texts("path").numbers("schemas");
    let deleted = fields()
        .texts("path")
        .booleans("deleted")
        .numbers("revision");
    let change = |operation: Operation| {
        operation
            .conditional()
            .named()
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
        .gives(
            200,
            either([
                published(),
                policy(),
                schema_revision(),
                validated.named("ConfigValidated"),
            ]),
        ),
        change(openapi::delete(
            "delete_config",
            PATH,
            "Publishes the deletion of a value, or deletes a schema",
        ))
        .query(change::PARAMS)
        .query(schema::PARAMS)
        .gives(
            200,
            either([published(), deleted.named("ConfigSchemaDeleted")]),
        ),
        change(openapi::post(
            "roll_back_config",
            PATH,
            "Republishes the value of an old version",
        ))
        .query(change::ROLLBACK_PARAMS)
        .needs("rollback")
        .gives(200, published()),
    ]
}
