//! Batches: `/v1/batch`. A request borrows from the buffer that it is parsed from.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::kv::{Record, WasDeleted, WasPut};
use crate::problem::ProblemDetails;
use crate::{Text, given};

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Batch")]
pub struct BatchRequest<'a> {
    #[serde(borrow)]
    pub operations: Vec<BatchOperation<'a>>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum BatchOperation<'a> {
    Put(#[serde(borrow)] BatchPut<'a>),
    Get(#[serde(borrow)] BatchGet<'a>),
    Delete(#[serde(borrow)] BatchDelete<'a>),
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct BatchPut<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key64: Option<Text<'a>>,
    /// The value. `null` is a valid value.
    #[serde(borrow, deserialize_with = "given")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value64: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_revision: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_absent: Option<bool>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct BatchGet<'a> {
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub key: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key64: Option<Text<'a>>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct BatchDelete<'a> {
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    pub key: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key64: Option<Text<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_revision: Option<u64>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct BatchDone {
    /// One result for each operation, in the order of the request.
    pub results: Vec<BatchResult>,
    pub revision: u64,
}

/// The result of one operation. It has exactly one field: the name of the operation, or `error`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct BatchResult {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub put: Option<WasPut>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub get: Option<Record>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delete: Option<WasDeleted>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<ProblemDetails>,
}
