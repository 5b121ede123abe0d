//! The bodies of the HTTP API's requests and responses. The server, the Rust client and the commands share them, and the
//! OpenAPI document is derived from them.
//!
//! - The name of a type is the name of its schema, unless `schemars` renames it, and its doc comments are the schema's descriptions.
//! - A client must read the responses of older and newer servers. A response therefore has `#[serde(default)]`, accepts
//!   unknown fields, and declares its enumerations with `words!`.
//! - An older server rejects unknown fields, so a request omits the fields that are not set.
//! - PHP and Lua encode an empty object as `[]`, which serde accepts only if every field has `default`, even an `Option`.
//! - The order of a response's fields is the order of the columns in piped output, and must not change.
//! - serde buffers flattened fields and the content of untagged or internally tagged enums, which a [`Json`] does not survive.
//!   A client must not deserialize a `Json` in such a place.

#![expect(
    missing_docs,
    reason = "common fields share their descriptions in the OpenAPI document"
)]

#[macro_use]
mod bytes;
#[macro_use]
mod words;
mod scalars;

pub mod accounts;
pub mod activity;
pub mod backup;
pub mod barriers;
pub mod batch;
pub mod cluster;
pub mod config;
pub mod counters;
pub mod elections;
pub mod follow;
pub mod holds;
pub mod kv;
pub mod leases;
pub mod locks;
pub mod members;
pub mod names;
pub mod problem;
pub mod rebalance;
pub mod ring;
pub mod services;
pub mod topics;
pub mod txn;
pub mod undo;
pub mod watch;

pub use bytes::Key;
pub use scalars::{
    Json, RESERVED_FIELD_FAULT, Text, Thousandths, given, has_reserved_field, is_default,
    is_reserved_field_error, or_default,
};

#[cfg(test)]
mod tests {
    use serde_json::from_str;

    use super::{barriers, counters, kv, services, topics};

    #[test]
    fn an_empty_array_counts_as_an_empty_object() {
        from_str::<barriers::BarrierWait>("[]").unwrap();
        from_str::<counters::CounterAdd>("[]").unwrap();
        from_str::<counters::CounterNext>("[]").unwrap();
        from_str::<kv::IncrementBody>("[]").unwrap();
        from_str::<services::ServiceHeartbeat>("[]").unwrap();
        from_str::<topics::TopicSet>(r#"{"retention": []}"#).unwrap();
    }
}
