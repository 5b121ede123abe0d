//! The OpenAPI document at `/v1/openapi.json`, and an interactive documentation page at `/v1/docs`.

mod page;

use std::sync::OnceLock;

pub(crate) use caucus_http_openapi::*;
use serde_json::{Map, Value};

use super::reply::FullResponse;
use crate::call::HttpCall;
use crate::problem::{self, Problem};
use crate::services::operations;
use crate::static_file::tagged;

async fn document(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    static DOCUMENT: OnceLock<String> = OnceLock::new();
    let json = DOCUMENT.get_or_init(|| describe().to_string()).as_bytes();
    Ok(tagged(&call.parts.headers, "application/json", json))
}

pub(crate) fn own_operations() -> Vec<Operation> {
    let html = "text/html; charset=utf-8";
    vec![
        get(
            "openapi",
            "/v1/openapi.json",
            "Returns this OpenAPI document",
        )
        .shows(document)
        .plain()
        .returns::<Map<String, Value>>(200),
        get(
            "docs",
            "/v1/docs",
            "Returns the interactive documentation page",
        )
        .shows(page::page)
        .plain()
        .returns_as::<String>(200, html),
        get(
            "docs_file",
            "/v1/docs/{file}",
            "Returns an asset of the documentation page",
        )
        .shows(page::file)
        .plain()
        .returns_as::<String>(200, "text/css")
        .returns_as::<String>(200, "text/javascript")
        .fails(&[problem::Code::NotFound]),
    ]
}

fn describe() -> Value {
    let tagged = operations().into_iter().map(|((_, tag, _), it)| (tag, it));
    caucus_http_openapi::describe(tagged.collect())
}

#[cfg(test)]
mod tests;
