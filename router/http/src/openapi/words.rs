//! What is said of parameters and fields, which have the same names and meanings in many routes.

use serde_json::{Value, json};

use super::schema::{number, range, text, word};
use crate::lease;

/// A parameter: its schema, and what it does. One that means something else in one route says so there.
pub(super) fn param(name: &str) -> Option<(Value, &'static str)> {
    let found = PARAMS.iter().find(|(known, ..)| *known == name);
    found.map(|(_, schema, said)| (schema(), *said))
}

type Schema = fn() -> Value;

const PARAMS: &[(&str, Schema, &str)] = &[
    (
        "after",
        text,
        "begins after this one, the last of the page before",
    ),
    ("author", text, "who publishes"),
    ("before", from_one, "versions before this one"),
    ("below", from_one, "the `below` of the page before"),
    ("by", text, "what is counted"),
    ("changed", flag, "no puts that leave the value as it was"),
    ("comment", text, "why it is published"),
    (
        "consistency",
        consistency,
        "`global`: the result is at least as new as anything that any client has been told",
    ),
    ("cursor", text, "the `cursor` of the page before"),
    ("dead", flag, "the node is lost for good"),
    (
        "delimiter",
        not_empty,
        "keys that have it after the prefix are folded into `prefixes`",
    ),
    (
        "depth",
        || range(1..=4096),
        "keys with at most so many segments after the prefix",
    ),
    (
        "diff",
        text,
        "two versions, as in `2..5`: what differs between them",
    ),
    (
        "effective",
        text,
        "prefixes with commas between: their values over each other, the last on top",
    ),
    ("end", text, "the end of the range, which isn't part of it"),
    ("from", from_one, "begins with the changes of this revision"),
    ("from64", text, "the first key, as base64"),
    ("glob", text, "keys that match, such as `/app/*/port`"),
    ("group", number, "of this group only"),
    ("healthy", flag, "without critical ones"),
    ("history", asked, "the versions, newest first"),
    (
        "if_version",
        number,
        "only if this is the newest version; 0: if there is none",
    ),
    (
        "initial",
        flag,
        "first the keys as they are, then what follows",
    ),
    ("joined", from_one, "only the member that joined then"),
    ("key", text, "a key"),
    ("key64", text, "a key in base64"),
    ("keys", flag, "with its keys"),
    ("keys_only", flag, "without values"),
    ("lease", lease::schema, "the lease that the key ends with"),
    ("limit", from_one, "how many at most"),
    ("only", || word("put delete"), "changes of one kind"),
    (
        "order",
        || word("revision group"),
        "`group`: each group in its own order, without waiting for slower ones",
    ),
    ("policy", asked, "the versions that a namespace keeps"),
    ("prefix", text, "what the keys begin with"),
    ("prefix64", text, "the same in base64"),
    ("previous", flag, "with what was there before each change"),
    (
        "progress",
        || range(1..=3600),
        "so many seconds after the last word a message says how far the watch has got",
    ),
    ("revision", from_one, "as it was at this revision"),
    (
        "rollback",
        from_one,
        "the version whose value is published again",
    ),
    ("start", text, "the first key of the range"),
    ("tag", text, "those that have this tag"),
    (
        "timeout",
        || json!({ "type": "number", "exclusiveMinimum": 0, "maximum": 60 }),
        "seconds that the request may take, 5 by default",
    ),
    (
        "undo",
        flag,
        "takes that back, as long as the group isn't gone",
    ),
    ("version", from_one, "as this version had it"),
    (
        "watch",
        asked,
        "a stream: what there is, then each publication",
    ),
];

fn from_one() -> Value {
    json!({ "type": "integer", "format": "int64", "minimum": 1 })
}

fn flag() -> Value {
    json!({ "type": "boolean" })
}

/// A word that counts by being there.
fn asked() -> Value {
    json!({ "type": "boolean", "enum": [true] })
}

fn not_empty() -> Value {
    json!({ "type": "string", "minLength": 1 })
}

fn consistency() -> Value {
    word("default global")
}

/// The part of a path that stands for something: its schema, what it is, and one.
pub(super) fn segment(name: &str) -> (Value, &'static str, Value) {
    match name {
        "key" => (
            json!({ "type": "string", "minLength": 1, "maxLength": 4096 }),
            "the key, percent-encoded, with `%2F` for each `/`",
            json!("/greeting"),
        ),
        "path" => (
            json!({ "type": "string", "minLength": 1, "maxLength": 1024 }),
            "`namespace/segment/…`; with a `/` at the end all that is below it",
            json!("app/limit"),
        ),
        "lease" => (lease::schema(), "up to 16 hexadecimal digits", json!("7")),
        "node" | "group" | "vnode" => (number(), "its number", json!(1)),
        _ => (
            json!({
                "type": "string",
                "minLength": 1,
                "maxLength": 255,
                "pattern": "^[^\\u0000-\\u001f\\u007f]+$",
            }),
            "a name, percent-encoded",
            json!("example"),
        ),
    }
}

/// What a field of an answer means, where its name doesn't say it.
pub(super) fn field(name: &str) -> Option<&'static str> {
    Some(match name {
        "acked" => "the first offset that isn't acknowledged",
        "arc_share" => "its part of the ring, 1 is all",
        "behind" => "entries of the leader's log that it lacks",
        "below" => "there are more: the parameter `below` of the next page",
        "change" => "the number of a change that goes on",
        "compact_revision" => "the first revision that a watch may begin at",
        "content_type" => "the media type of the value",
        "create_revision" => "the revision at which the key was created",
        "cursor" => "there are more: the parameter `cursor` of the next page",
        "found_revision" => "the revision of the key, 0 if there is none",
        "joined" => "a number that no other member ever had",
        "key64" => "the key in base64, if it isn't UTF-8",
        "lag" => "messages that aren't acknowledged",
        "level" => "the format level of the cluster",
        "more" => "there are more than these",
        "next" => "the offset that the next message gets",
        "note" => "why it is as it is",
        "rest" => "seconds until it ends without a keepalive",
        "outcome" => "of a write: `unknown` if it may have happened",
        "resume" => "a watch from this revision on misses nothing",
        "retryable" => "whether the same request may succeed later",
        "revision" => "the revision of the last change",
        "stopped" => "why the replica has stopped",
        "succeeded" => "the compares held",
        "time_ms" => "milliseconds since 1970",
        "times" => "how often they have been given to somebody",
        "token" => "a fencing token: later holders have higher ones",
        "ttl" => "seconds that it lives without a keepalive",
        "value" => "as itself if it is JSON, else as a string",
        "value64" => "the value in base64, if it can't be shown as `value`",
        "version" => "a number that rises with each change",
        "waits_for" => "why nothing begins yet",
        _ => return None,
    })
}
