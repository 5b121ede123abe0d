//! The fast path for the most frequent unary calls.
//!
//! tonic wraps the single request and the single response in streams, with an 8 KiB buffer each. Nearly every request
//! arrives complete in one frame and needs neither. Large, compressed and malformed requests are left to tonic.

use std::convert::Infallible;

use axum::body::Body;
use bytes::Bytes;
use caucus_access::RequestCharge;
use caucus_etcd_wire::codec::{PREFIX_BYTES, SizedCodec};
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use hyper::body::{Frame, Incoming};
use prost::Message;
use tonic::codec::Codec;
use tonic::metadata::{GRPC_CONTENT_TYPE, MetadataMap};
use tonic::{Status, Streaming};

use super::reply::refused;
use super::size_limit::{DEFAULT_BYTES_MAX, SizeLimit};

/// The maximum message size on the fast path: one HTTP/2 frame, far below the limit of any call.
const SHORT_BYTES_MAX: usize = 16 << 10;
const ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");

/// The first frame of a request's body, if it was read before the admission gate.
#[derive(Clone)]
pub(super) struct PeekedFrame(pub(super) Bytes);

/// An in-flight call.
pub(super) type Called = BoxFuture<'static, Response<Body>>;

/// Whether a request declares compression. tonic's servers handle those, and report the supported encodings to the
/// client.
pub(super) fn is_compressed(headers: &HeaderMap) -> bool {
    headers.get(ENCODING).is_some_and(|name| name != "identity")
}

/// Serves a unary call with the framed message that `work` returns. The request may have at most `bytes_max` bytes;
/// `None` selects tonic's default limit.
pub(super) fn call<Q, W>(
    request: Request<Incoming>,
    charge: Option<RequestCharge>,
    bytes_max: Option<usize>,
    work: impl FnOnce(tonic::Request<Q>) -> W + Send + 'static,
) -> Called
where
    Q: Message + Default + 'static,
    W: Future<Output = Result<Bytes, Status>> + Send,
{
    let peeked = request.extensions().get::<PeekedFrame>().cloned();
    let (Parts { headers, .. }, body) = request.into_parts();
    Box::pin(async move {
        let mut request = match receive(peeked, body, bytes_max, charge).await {
            Ok(message) => tonic::Request::new(message),
            Err(status) => return status.into_http(),
        };
        *request.metadata_mut() = MetadataMap::from_headers(headers);
        work(request).await.map_or_else(Status::into_http, respond)
    })
}

async fn receive<Q, B>(
    peeked: Option<PeekedFrame>,
    mut body: B,
    bytes_max: Option<usize>,
    charge: Option<RequestCharge>,
) -> Result<Q, Status>
where
    Q: Message + Default + 'static,
    B: hyper::body::Body<Data = Bytes, Error: Into<axum::BoxError> + Send> + Send + Unpin + 'static,
{
    let first = match peeked {
        Some(PeekedFrame(data)) => Some(Ok(Frame::data(data))),
        None => body.frame().await,
    };
    if body.is_end_stream()
        && let Some(Ok(frame)) = &first
        && let Some(data) = frame.data_ref()
        && let Some(message) = decode(data)
    {
        if let Some(charge) = charge {
            charge.buffer(data.len()).map_err(refused)?;
        }
        return Ok(message);
    }
    let all = StreamBody::new(stream::iter(first).chain(BodyStream::new(body)));
    let all = SizeLimit::new(all, bytes_max.unwrap_or(DEFAULT_BYTES_MAX), charge);
    let decoder = SizedCodec::<(), Q>::default().decoder();
    let mut messages = Box::new(Streaming::new_request(decoder, all, None, bytes_max));
    let message = messages.message().await?;
    let message = message.ok_or_else(|| Status::internal("Missing request message."))?;
    messages.trailers().await?;
    Ok(message)
}

/// Decodes a frame that holds exactly one short, uncompressed message.
pub(super) fn decode<Q: Message + Default>(data: &[u8]) -> Option<Q> {
    let (&[0, ref length @ ..], message) = data.split_first_chunk::<PREFIX_BYTES>()? else {
        return None;
    };
    if u32::from_be_bytes(*length) as usize != message.len() || message.len() > SHORT_BYTES_MAX {
        return None;
    }
    // Copy the message, because a slice would keep the much larger connection buffer alive.
    Q::decode(Bytes::copy_from_slice(message)).ok()
}

/// Returns a response with one message, followed by trailers with an OK status.
fn respond(framed: Bytes) -> Response<Body> {
    // A map without a capacity would allocate room for six fields.
    let single = |name, value| {
        let mut fields = HeaderMap::with_capacity(1);
        fields.insert(name, value);
        fields
    };
    let trailers = single(Status::GRPC_STATUS, HeaderValue::from_static("0"));
    let frames = [Frame::data(framed), Frame::trailers(trailers)].map(Ok::<_, Infallible>);
    let mut response = Response::new(Body::new(StreamBody::new(stream::iter(frames))));
    *response.headers_mut() = single(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

#[cfg(test)]
mod tests {
    use caucus_etcd_wire::codec::framed;
    use caucus_etcd_wire::etcdserverpb::PutRequest;

    use super::*;

    #[test]
    fn only_one_complete_uncompressed_message_takes_the_fast_path() {
        let put = PutRequest {
            key: Bytes::from_static(b"k"),
            ..PutRequest::default()
        };
        let whole = framed(&put).expect("the message is within the size limit");
        assert_eq!(&whole[..], b"\0\0\0\0\x03\x0a\x01k");
        assert_eq!(decode(&whole), Some(put));
        let (compressed, unreadable) = (b"\x01\0\0\0\x03\x0a\x01k", b"\0\0\0\0\x03\x0a\x05k");
        for other in [
            &whole[..0],
            &whole[..5],
            &whole.repeat(2),
            compressed,
            unreadable,
        ] {
            assert_eq!(decode::<PutRequest>(other), None, "{other:?}");
        }
    }

    #[tokio::test]
    async fn fragmented_message_decodes_and_respects_the_size_limit() {
        let received = async |pieces: &[&'static [u8]], bytes_max| {
            let pieces = stream::iter(pieces.to_vec()).map(Ok::<_, Infallible>);
            let put =
                receive::<PutRequest, _>(None, Body::from_stream(pieces), bytes_max, None).await;
            put.map(|put| put.key).map_err(|status| status.code())
        };
        let whole = b"\0\0\0\0\x03\x0a\x01k";
        for cut in 0..whole.len() {
            let (first, rest) = whole.split_at(cut);
            assert_eq!(received(&[first, rest], None).await, Ok("k".into()));
            assert_eq!(received(&[first], None).await, Err(tonic::Code::Internal));
        }
        assert_eq!(
            received(&[whole], Some(2)).await,
            Err(tonic::Code::ResourceExhausted)
        );
    }
}
