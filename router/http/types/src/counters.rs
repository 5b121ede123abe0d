//! Counters and sequences: `/v1/counters`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CounterSet {
    pub value: i64,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CounterAdd {
    /// The amount to add. Defaults to 1.
    #[serde(default)]
    pub by: Option<i64>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CounterNext {
    /// The number of sequence numbers to allocate. Defaults to 1.
    #[serde(default)]
    pub count: Option<i64>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct Counter {
    /// The counter's value.
    pub value: i64,
    pub revision: u64,
}

/// An inclusive range of sequence numbers.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CounterBlock {
    pub first: i64,
    pub last: i64,
    pub revision: u64,
}
