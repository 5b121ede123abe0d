//! `GET /v1/backup`: the parameters and headers of a backup stream. [`Frontend::contents`] reads the entries.

use std::convert::Infallible;

use axum::body::Body;
use bytes::Bytes;
use caucus_access::{ContentsError, Frontend, Wanted};
use caucus_api::backup::MEDIA_TYPE;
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

/// `revision`: as of when; `after`: only what has changed since; `from64`: the first key, to go on with what was cut.
pub(super) const PARAMS: &[&str] = &["revision", "after", "from64", "timeout"];
/// The header that says whose backup it is.
const CLUSTER: HeaderName = HeaderName::from_static("caucus-cluster");

/// Begins a stream; what is wrong with the request, or with its first part, is told before it.
pub(crate) async fn begin(router: &Frontend, parts: &Parts) -> Result<Response<Body>, Problem> {
    if parts.method != Method::GET {
        return Err(Problem::method_not_allowed("GET"));
    }
    let params = Params::parse(parts.uri.query(), PARAMS)?;
    let deadline = Instant::now() + params.timeout(parts, router.options())?;
    let revision = |name| {
        let number = params.number(name, 1..=usize::MAX >> 1)?;
        Ok::<_, Problem>(number.map(|number| Revision(number as u64)))
    };
    let wanted = Wanted {
        revision: revision("revision")?,
        after: revision("after")?,
        from: match params.get("from64") {
            Some(from) => key::base64(from)?,
            None => Bytes::new(),
        },
    };
    if wanted.after.is_some() && !wanted.from.is_empty() {
        return Err(invalid(
            "changes come in the order of their revisions: `after` says where to go on",
        ));
    }
    let cluster = router.map().ok_or_else(no_map)?.cluster_id().to_string();
    let (revision, stream) = router.contents(wanted, deadline).await?;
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
