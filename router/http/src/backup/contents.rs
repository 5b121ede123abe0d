//! `GET /v1/backup`: the parameters and headers of a backup stream. [`Frontend::contents`] reads the entries.

use std::convert::Infallible;

use axum::body::Body;
use bytes::Bytes;
use caucus_access::{BackupSelection, ContentsError, Frontend};
use caucus_api::backup::{FORMAT_HEADER, MEDIA_TYPE};
use caucus_ring::Revision;
use futures::StreamExt as _;
use http::header::{CONTENT_TYPE, HeaderName};
use http::request::Parts;
use http::{HeaderValue, Method, Response};
use tokio::time::Instant;

use crate::operator::no_map;
use crate::params::Params;
use crate::problem::{Code, Problem, invalid};
use crate::{key, reply};

/// `revision` is the revision to read at, `after` selects an incremental backup, and `from64` is the first key, for
/// resuming an interrupted backup.
pub(super) const PARAMS: &[&str] = &["revision", "after", "from64", "timeout"];
/// The response header with the cluster ID.
const CLUSTER: HeaderName = HeaderName::from_static("caucus-cluster");

/// Starts a stream. An invalid request or a failure of the first read returns an error response instead.
pub(crate) async fn begin(frontend: &Frontend, parts: &Parts) -> Result<Response<Body>, Problem> {
    if parts.method != Method::GET {
        return Err(Problem::method_not_allowed("GET"));
    }
    let params = Params::parse(parts.uri.query(), PARAMS)?;
    let deadline = Instant::now() + params.timeout(parts, frontend.options())?;
    let revision = |name| {
        let number = params.number(name, 1..=usize::MAX >> 1)?;
        Ok::<_, Problem>(number.map(|number| Revision(number as u64)))
    };
    // A header instead of a parameter, because nodes of earlier releases reject unknown parameters.
    let format = match parts.headers.get(FORMAT_HEADER) {
        None => Some(1),
        Some(format) => format.to_str().ok().and_then(|format| format.parse().ok()),
    };
    let wanted = BackupSelection {
        format: format.ok_or_else(|| invalid(format!("`{FORMAT_HEADER}` must be a number")))?,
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
    let cluster = frontend.map().ok_or_else(no_map)?.cluster_id().to_string();
    let (revision, stream) = frontend.contents(wanted, deadline).await?;
    let mut response = Response::new(Body::from_stream(stream.map(Ok::<_, Infallible>)));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    reply::set_revision(headers, revision);
    if let Ok(cluster) = HeaderValue::from_str(&cluster) {
        headers.insert(CLUSTER, cluster);
    }
    Ok(response)
}

impl From<ContentsError> for Problem {
    fn from(error: ContentsError) -> Problem {
        match error {
            ContentsError::Compacted(why) => Problem::new(Code::Compacted, why),
            ContentsError::Silent => Problem::new(Code::Unavailable, error.to_string()),
            ContentsError::Store(error) => error.into(),
            ContentsError::Lease(error) => error.into(),
        }
    }
}
