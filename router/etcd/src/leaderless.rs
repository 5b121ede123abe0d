//! Clients that would rather be told than wait: the metadata `hasleader: true` asks for a leader.
//!
//! ```text
//!  a call that asks for it ─▶ Leader: has it gone? ─┬─ no ─▶ the service ─▶ its stream, until it has gone
//!                                                   └─ yes ▶ UNAVAILABLE, "etcdserver: no leader"
//! ```
//!
//! The leader is the placement group's: without it nothing is written. Calls look at a flag. Watches end by themselves.

use axum::body::Body;
use bytes::Bytes;
use caucus_etcd::Refusal;
use caucus_etcd::gateway;
use futures::StreamExt as _;
use futures::stream::unfold;
use http::{HeaderMap, Response};
use http_body_util::{BodyStream, StreamBody};
use hyper::body::{Body as _, Frame};
use tonic::Status;

use super::oracle::Gone;

/// Calls that are answered for as long as the client stays.
const STREAMS: [&str; 3] = [
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/v3electionpb.Election/Observe",
    "/v3/election/observe",
];

/// Whether there is a leader.
pub(super) struct Leader(pub(super) Gone);

/// Whether a call asks for a leader, over gRPC or through the gateway.
pub(super) fn is_asked_for(headers: &HeaderMap) -> bool {
    let asks = |name| headers.get(name).is_some_and(|value| value == "true");
    asks("hasleader") || asks("grpc-metadata-hasleader")
}

impl Leader {
    /// Refuses a call that asks for a leader where there is none.
    pub(super) fn check(&self) -> Result<(), Status> {
        match self.0.is_gone() {
            true => Err(Refusal::NoLeader.into()),
            false => Ok(()),
        }
    }

    /// An answer that ends when the leader has gone, if it is one that goes on.
    pub(super) fn bound(&self, path: &str, answer: Response<Body>) -> Response<Body> {
        // One that is refused is over with its head, and has to be.
        if !STREAMS.contains(&path) || answer.body().is_end_stream() {
            return answer;
        }
        let is_grpc = !path.starts_with("/v3/");
        let gone = self.0.clone();
        answer.map(|body| until_gone(body, gone, is_grpc))
    }
}

fn until_gone(body: Body, gone: Gone, is_grpc: bool) -> Body {
    let frames = unfold(
        Some((BodyStream::new(body), gone)),
        move |state| async move {
            let (mut frames, mut gone) = state?;
            let frame = tokio::select! {
                biased;
                () = gone.wait() => return Some((Ok(last(is_grpc)), None)),
                frame = frames.next() => frame?,
            };
            Some((frame, Some((frames, gone))))
        },
    );
    Body::new(StreamBody::new(frames))
}

/// The last frame of a stream: an error as either kind has it.
fn last(is_grpc: bool) -> Frame<Bytes> {
    let status = Status::from(Refusal::NoLeader);
    if !is_grpc {
        return Frame::data(gateway::last_line(status));
    }
    let mut trailers = HeaderMap::new();
    // A text without strange characters always makes a header.
    let _ = status.add_header(&mut trailers);
    Frame::trailers(trailers)
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use tokio::sync::watch;

    use super::*;

    #[tokio::test]
    async fn streams_end_and_calls_are_refused_until_there_is_one() {
        let told = watch::Sender::new(false);
        let leader = Leader(Gone::told(&told));
        let endless = || {
            let frames = futures::stream::iter([Ok::<_, axum::Error>(Bytes::from("x"))]);
            let frames = frames.chain(futures::stream::pending());
            Response::new(Body::from_stream(frames))
        };
        let grpc = leader.bound("/etcdserverpb.Lease/LeaseKeepAlive", endless());
        let json = leader.bound("/v3/election/observe", endless());
        assert!(leader.check().is_ok());
        told.send_replace(true);
        let ended = grpc.into_body().collect().await.unwrap();
        let trailers = ended.trailers().unwrap();
        assert_eq!(trailers["grpc-status"], "14");
        let ended = json.into_body().collect().await.unwrap().to_bytes();
        let line: serde_json::Value = serde_json::from_slice(&ended).unwrap();
        assert_eq!(line["error"]["message"], "etcdserver: no leader");
        assert_eq!(leader.check().unwrap_err().code(), tonic::Code::Unavailable);
        told.send_replace(false);
        assert!(leader.check().is_ok());
    }
}
