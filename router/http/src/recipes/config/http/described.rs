//! The operations, as the API's description has them.

use super::{change, show, watch};
use crate::call::TIMEOUT;
use crate::openapi::{self, Fields, Operation, either, fields, message};
use crate::problem::Code;
use crate::recipes::listing;

const ALL: &str = "/v1/config";
const PATH: &str = "/v1/config/{path}";

/// What is said of a version.
fn meta(fields: Fields) -> Fields {
    let meta = fields.numbers("version? time_ms?");
    meta.texts("author? comment?").booleans("deleted?")
}

fn entry() -> Fields {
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
            "The namespaces, or layers over each other",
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
            "Publishes many paths at one revision, or none",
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

/// Whatever is asked for by a parameter: there is one for each kind of answer.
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
    let answers = [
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
        "A value, all values below a path, or what a parameter asks for",
    )
    .query(show::ONE_PARAMS)
    .query(show::HISTORY_PARAMS)
    .query(show::DIFF_PARAMS)
    .query(show::LIST_PARAMS)
    .query(watch::PARAMS)
    .query(show::POLICY_PARAMS)
    .param(
        "limit",
        openapi::range(1..=show::PAGE_MAX),
        "values or versions of a page",
    )
    .conditional()
    .resumed()
    .gives(200, either(answers))
    .streams(messages)
    .fails(&[Code::KeyNotFound, Code::NoVersion])
    .fails(&[Code::OtherVersion, Code::VersionGone])
}

fn policy() -> serde_json::Value {
    fields()
        .numbers("versions_max age_seconds_max?")
        .named("ConfigKept")
}

const CHANGES: &[Code] = &[
    Code::BadContentType,
    Code::KeyNotFound,
    // A namespace has no value.
    Code::MethodNotAllowed,
    Code::NoVersion,
    Code::OtherVersion,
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
    let change = |operation: Operation| operation.conditional().named().fails(CHANGES);
    vec![
        change(openapi::put("set_config", PATH, "Publishes a new version"))
            .more("With `policy` the body is `{versions_max, age_seconds_max}`, for a namespace.")
            .query(change::PARAMS)
            .query(show::POLICY_PARAMS)
            .takes_value()
            .gives(200, either([published(), policy()])),
        change(openapi::delete(
            "delete_config",
            PATH,
            "Publishes that there is no value",
        ))
        .query(change::PARAMS)
        .gives(200, published()),
        change(openapi::post(
            "roll_back_config",
            PATH,
            "Publishes the value of an old version",
        ))
        .query(change::ROLLBACK_PARAMS)
        .needs("rollback")
        .gives(200, published()),
    ]
}
