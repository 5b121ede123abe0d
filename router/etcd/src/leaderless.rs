//! Fails requests fast when there is no leader, if they set the metadata `hasleader: true`.
//!
//! ```text
//!  a call with hasleader ─▶ leader lost? ─┬─ no ─▶ the service ─▶ its stream, until the leader is lost
//!                                         └─ yes ▶ UNAVAILABLE, "etcdserver: no leader"
//! ```
//!
//! The leader in question is the placement group's, because no write succeeds without it. Calls only check a flag.
//! Watch streams handle a lost leader themselves.

use axum::body::Body;
use bytes::Bytes;
use caucus_etcd_wire::Refusal;
use caucus_etcd_wire::gateway;
use futures::StreamExt as _;
use futures::stream::unfold;
use http::{HeaderMap, Response};
use http_body_util::{BodyStream, StreamBody};
use hyper::body::{Body as _, Frame};
use tonic::Status;

use super::oracle::OracleLoss;

/// The streaming calls that stay open until the client disconnects.
const STREAMS: [&str; 4] = [
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/v3electionpb.Election/Observe",
    "/v3/election/observe",
    "/v3/lease/keepalive",
];

/// Whether a call requires a leader, over gRPC or through the gateway.
pub(super) fn requires_leader(headers: &HeaderMap) -> bool {
    let has_header = |name| headers.get(name).is_some_and(|value| value == "true");
    has_header("hasleader") || has_header("grpc-metadata-hasleader")
}

impl OracleLoss {
    /// Fails if there is no leader.
    pub(super) fn check(&self) -> Result<(), Status> {
        match self.is_gone() {
            true => Err(Refusal::NoLeader.into()),
            false => Ok(()),
        }
    }

    /// Wraps a streaming response so that it ends when the leader is lost. Other responses are unchanged.
    pub(super) fn bound(&self, path: &str, response: Response<Body>) -> Response<Body> {
        // A rejected call has a trailers-only response, which must stay without a body.
        if !STREAMS.contains(&path) || response.body().is_end_stream() {
            return response;
        }
        let is_grpc = !path.starts_with("/v3/");
        response.map(|body| until_gone(body, self.clone(), is_grpc))
    }
}

fn until_gone(body: Body, gone: OracleLoss, is_grpc: bool) -> Body {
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

/// Returns the final frame of a stream: the error as gRPC trailers or as a JSON line.
fn last(is_grpc: bool) -> Frame<Bytes> {
    let status = Status::from(Refusal::NoLeader);
    if !is_grpc {
        return Frame::data(gateway::last_line(status));
    }
    let mut trailers = HeaderMap::new();
    // A plain ASCII message is always a valid header.
    let _ = status.add_header(&mut trailers);
    Frame::trailers(trailers)
}

#[cfg(test)]
mod tests {
    use caucus_sync::watch;
    use http_body_util::BodyExt as _;

    use super::*;

    #[tokio::test]
    async fn streams_end_and_calls_fail_while_there_is_no_leader() {
        let sender = watch::Sender::new(false);
        let leader = OracleLoss::controlled_by(&sender);
        let endless = || {
            let frames = futures::stream::iter([Ok::<_, axum::Error>(Bytes::from("x"))]);
            let frames = frames.chain(futures::stream::pending());
            Response::new(Body::from_stream(frames))
        };
        let grpc = leader.bound("/etcdserverpb.Lease/LeaseKeepAlive", endless());
        let json = leader.bound("/v3/election/observe", endless());
        let mut renewals = leader.bound("/v3/lease/keepalive", endless()).into_body();
        assert!(leader.check().is_ok());
        sender.send_replace(true);
        let frame = renewals.frame().await.unwrap().unwrap();
        assert_eq!(frame.data_ref(), last(false).data_ref());
        let ended = grpc.into_body().collect().await.unwrap();
        let trailers = ended.trailers().unwrap();
        assert_eq!(trailers["grpc-status"], "14");
        let ended = json.into_body().collect().await.unwrap().to_bytes();
        let line: serde_json::Value = serde_json::from_slice(&ended).unwrap();
        assert_eq!(line["error"]["message"], "etcdserver: no leader");
        assert_eq!(leader.check().unwrap_err().code(), tonic::Code::Unavailable);
        sender.send_replace(false);
        assert!(leader.check().is_ok());
    }
}
