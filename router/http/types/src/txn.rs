//! Transactions: `/v1/txn`. A request borrows from the buffer that it is parsed from.

use std::borrow::Cow;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

use crate::kv::Record;
use crate::{Key, Text, given, is_default, or_default};

// Empty lists are sent, because an idempotency key is bound to the bytes of its body, which every release of `caucus txn` must
// repeat. The `schemars` attributes only keep those lists from becoming defaults, which generators turn into required fields.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Txn<'a> {
    #[serde(borrow, default, deserialize_with = "or_default", rename = "if")]
    #[schemars(skip_serializing_if = "Vec::is_empty")]
    pub compares: Vec<TxnCompare<'a>>,
    #[serde(borrow, default, deserialize_with = "or_default")]
    #[schemars(skip_serializing_if = "Vec::is_empty")]
    pub then: Vec<TxnOperation<'a>>,
    #[serde(borrow, default, deserialize_with = "or_default", rename = "else")]
    #[schemars(skip_serializing_if = "Vec::is_empty")]
    pub otherwise: Vec<TxnOperation<'a>>,
}

impl<'a> Txn<'a> {
    /// Returns a transaction with one operation and no compares.
    pub fn of(operation: TxnOperation<'a>) -> Txn<'a> {
        Txn {
            then: vec![operation],
            ..Txn::default()
        }
    }
}

/// A single key, or all keys with a prefix.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TxnSpan<'a> {
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub key: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key64: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<Text<'a>>,
    /// A `get` reads at this revision. A `delete` requires that none of its keys is newer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<i64>,
    /// Requires that the key is at this revision, or that no key with the prefix is newer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_revision: Option<i64>,
    /// Requires that each key has this version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_version: Option<i64>,
    /// Requires that no key exists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_absent: Option<bool>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TxnCompare<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key64: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<Text<'a>>,
    /// The operator. Defaults to `=`.
    #[schemars(with = "Is")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is: Option<Is>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub create_revision: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub number: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    /// The value. `null` is a valid value.
    #[serde(borrow, deserialize_with = "borrowed")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<Cow<'a, RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value64: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<Text<'a>>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub enum Is {
    #[serde(rename = "=")]
    Equal,
    #[serde(rename = "!=")]
    NotEqual,
    #[serde(rename = "<")]
    Less,
    #[serde(rename = ">")]
    Greater,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum TxnOperation<'a> {
    Put(#[serde(borrow)] TxnPut<'a>),
    Get(#[serde(borrow)] TxnSpan<'a>),
    Delete(#[serde(borrow)] TxnSpan<'a>),
    Increment(#[serde(borrow)] TxnNumber<'a>),
    Min(#[serde(borrow)] TxnNumber<'a>),
    Max(#[serde(borrow)] TxnNumber<'a>),
    Append(#[serde(borrow)] TxnAppend<'a>),
    Txn(#[serde(borrow)] Txn<'a>),
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TxnPut<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key64: Option<Text<'a>>,
    /// The value. `null` is a valid value.
    #[serde(borrow, deserialize_with = "borrowed")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<Cow<'a, RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value64: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<Text<'a>>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TxnNumber<'a> {
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub key: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key64: Option<Text<'a>>,
    pub by: i64,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TxnAppend<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key64: Option<Text<'a>>,
    #[serde(borrow)]
    pub text: Text<'a>,
}

impl<'a> TxnOperation<'a> {
    pub fn increment(key: &'a str, by: i64) -> TxnOperation<'a> {
        let (key, key64) = (Some(key.into()), None);
        TxnOperation::Increment(TxnNumber { key, key64, by })
    }

    pub fn append(key: &'a str, text: &'a str) -> TxnOperation<'a> {
        let (key, key64, text) = (Some(key.into()), None, text.into());
        TxnOperation::Append(TxnAppend { key, key64, text })
    }
}

/// Like [`given`], for a value that a client may own. A parsed value always borrows.
fn borrowed<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Cow<'de, RawValue>>, D::Error> {
    Ok(given(deserializer)?.map(Cow::Borrowed))
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct TxnDone {
    // The field has no default, so that the response of another kind of server is an error.
    pub succeeded: bool,
    /// One result for each operation of the branch that was executed.
    #[serde(default)]
    pub results: Vec<TxnResult>,
    pub revision: u64,
    /// Whether the transaction ran earlier, and its results are no longer stored.
    #[serde(default, skip_serializing_if = "is_default")]
    pub results_forgotten: bool,
}

/// The result of a nested transaction.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TxnBranch {
    pub succeeded: bool,
    pub results: Vec<TxnResult>,
}

/// The result of one operation. It has one field, or none if the results are forgotten.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct TxnResult {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub put: Option<TxnWasPut>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delete: Option<TxnWasDeleted>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub get: Option<TxnFound>,
    /// The record after an `increment`, a `min`, a `max` or an `append`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changed: Option<Record>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub txn: Option<TxnBranch>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TxnWasPut {
    #[serde(flatten)]
    pub key: Key,
    pub revision: u64,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TxnWasDeleted {
    /// The number of deleted keys.
    pub deleted: u64,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TxnFound {
    pub count: u64,
    pub items: Vec<Record>,
}
