//! Routing rules: `/v1/routes`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ReportedPrefix;

/// The routing rule to set.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RouteSet {
    pub rule: RequestedRule,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub segments: Option<u32>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum RequestedRule {
    Segments,
    Directory,
    Key,
    Tag,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Routes {
    pub routes: Vec<Route>,
    pub version: u64,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Route {
    #[serde(flatten)]
    pub prefix: ReportedPrefix,
    pub rule: RouteRule,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub segments: Option<u32>,
}

words! {
    pub enum RouteRule { Segments = "segments", Directory = "directory", Key = "key", Tag = "tag" }
}
