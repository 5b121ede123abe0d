//! `GET /v1/backup`: the parameters and headers of a backup stream. `Accessor::contents` reads the entries.

use std::convert::Infallible;
use std::str::FromStr;

use axum::body::Body;
use bytes::Bytes;
use caucus_access::BackupSelection;
use caucus_api::backup::{FORMAT_HEADER, GENERATION_HEADER, MEDIA_TYPE};
use caucus_ring::Revision;
use futures::StreamExt as _;
use http::header::{CONTENT_TYPE, HeaderName};
use http::request::Parts;
use http::{HeaderValue, Response};

use crate::call::HttpCall;
use crate::operator::no_map;
use crate::problem::{Problem, invalid};
use crate::{key, reply};

/// `revision` is the revision to read at, `after` selects an incremental backup, and `from64` is the first key, for
/// resuming an interrupted backup.
pub(super) const PARAMS: &[&str] = &["revision", "after", "from64", "timeout"];
/// The response header with the cluster ID.
const CLUSTER: HeaderName = HeaderName::from_static("caucus-cluster");

/// Starts a stream. An invalid request or a failure of the first read returns an error response instead.
pub(crate) async fn begin(call: HttpCall<'_>) -> Result<Response<Body>, Problem> {
    let (accessor, parts) = (call.accessor, call.parts);
    let (params, deadline) = (call.params, call.deadline);
    let revision = |name| {
        let number = params.number(name, 1..=usize::MAX >> 1)?;
        Ok::<_, Problem>(number.map(|number| Revision(number as u64)))
    };
    let mut wanted = BackupSelection {
        format: numeric_header(parts, FORMAT_HEADER)?.unwrap_or(1),
        generation: numeric_header(parts, GENERATION_HEADER)?,
        revision: revision("revision")?,
        after: revision("after")?,
        from: match params.get("from64") {
            Some(from) => key::base64(from)?,
            None => Bytes::new(),
        },
    };
    if wanted.after.is_some() && !wanted.from.is_empty() {
        return Err(invalid(
            "`from64` cannot be combined with `after`: changes are ordered by revision, so resume with `after`",
        ));
    }
    let cluster = accessor.map().ok_or_else(no_map)?.cluster_id().to_string();
    let generation = accessor.bind_generation(&mut wanted, deadline).await?;
    let (revision, stream) = accessor.contents(wanted, deadline).await?;
    let mut response = Response::new(Body::from_stream(stream.map(Ok::<_, Infallible>)));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    reply::set_revision(headers, revision);
    headers.insert(GENERATION_HEADER, generation.into());
    if let Ok(cluster) = HeaderValue::from_str(&cluster) {
        headers.insert(CLUSTER, cluster);
    }
    Ok(response)
}

fn numeric_header<T: FromStr>(parts: &Parts, name: &str) -> Result<Option<T>, Problem> {
    let parse = |value: &HeaderValue| {
        let number = value.to_str().ok().and_then(|text| text.parse().ok());
        number.ok_or_else(|| invalid(format!("`{name}` must be a number")))
    };
    parts.headers.get(name).map(parse).transpose()
}
