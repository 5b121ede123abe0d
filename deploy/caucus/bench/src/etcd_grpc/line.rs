//! A minimal multiplexed gRPC connection: HTTP/2 with length-prefixed messages.
//!
//! A `tonic` channel costs the load generator twice the CPU time, which servers on the same machine then lack. Calls
//! therefore use HTTP/2 streams directly.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use caucus_tls::Stream;
use h2::RecvStream;
use h2::client::{Builder, SendRequest};
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue, TE};
use http::{Method, Request, StatusCode, Uri, Version};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::stream::{Incoming, Outgoing};
use crate::dial::Dial;
use crate::error::RequestFailure;

/// The flow-control window. It exceeds any response, so the server never waits for a window update.
const WINDOW_BYTES: u32 = 64 << 20;
const FRAME_BYTES_MAX: u32 = 256 << 10;
/// The length of a message prefix: one byte for the compression flag and four for the length.
pub(super) const PREFIX_BYTES: usize = 5;

/// A cloneable handle to a connection.
#[derive(Clone)]
pub(crate) struct GrpcConnection {
    authority: String,
    authorization: Option<HeaderValue>,
    sender: SendRequest<Bytes>,
}

impl GrpcConnection {
    /// Opens a connection. A task on this thread drives it until the last handle is dropped.
    pub(crate) async fn open(dial: &Dial) -> Result<GrpcConnection, RequestFailure> {
        let stream = dial.connect().await?;
        let mut builder = Builder::new();
        builder
            .enable_push(false)
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .max_frame_size(FRAME_BYTES_MAX);
        let (sender, connection) = builder.handshake(UnvectoredStream(stream)).await?;
        tokio::task::spawn_local(async move {
            // Calls in flight receive the same error.
            let _ = connection.await;
        });
        Ok(GrpcConnection {
            authority: dial.authority.clone(),
            authorization: dial.authorization.clone(),
            sender,
        })
    }

    /// Builds the request headers for a method.
    pub(crate) fn head(&self, path: &str) -> Result<Request<()>, RequestFailure> {
        let uri = Uri::builder()
            .scheme("http")
            .authority(self.authority.as_str())
            .path_and_query(path)
            .build();
        let mut head = Request::new(());
        *head.uri_mut() = uri.map_err(|error| RequestFailure::Broken(error.to_string()))?;
        *head.method_mut() = Method::POST;
        *head.version_mut() = Version::HTTP_2;
        let headers = head.headers_mut();
        headers.insert(TE, HeaderValue::from_static("trailers"));
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        if let Some(authorization) = &self.authorization {
            headers.insert(AUTHORIZATION, authorization.clone());
        }
        Ok(head)
    }

    /// Starts a streaming call with its first request.
    pub(crate) async fn stream(
        &mut self,
        head: Request<()>,
        first: &impl Message,
    ) -> Result<(Outgoing, Incoming), RequestFailure> {
        poll_fn(|context| self.sender.poll_ready(context)).await?;
        let (response, requests) = self.sender.send_request(head, false)?;
        let mut requests = Outgoing(requests);
        requests.send(first)?;
        let response = response.await?;
        if response.status() != StatusCode::OK {
            return Err(RequestFailure::Refused(response.status().to_string()));
        }
        // A call that fails immediately has its status in the headers.
        if response.headers().contains_key("grpc-status") {
            succeeded(response.headers())?;
        }
        Ok((requests, Incoming::new(response.into_body())))
    }

    /// Makes a unary call and waits for the complete response.
    pub(crate) async fn call<Q, A>(
        &mut self,
        head: &Request<()>,
        message: &Q,
    ) -> Result<A, RequestFailure>
    where
        Q: Message,
        A: Message + Default,
    {
        poll_fn(|context| self.sender.poll_ready(context)).await?;
        let (response, mut stream) = self.sender.send_request(head.clone(), false)?;
        stream.send_data(framed(message), true)?;
        let response = response.await?;
        if response.status() != StatusCode::OK {
            return Err(RequestFailure::Refused(response.status().to_string()));
        }
        let (head, mut body) = response.into_parts();
        let message = collect(&mut body).await?;
        let trailers = body.trailers().await?;
        // A trailers-only response has its status in the headers.
        succeeded(trailers.as_ref().unwrap_or(&head.headers))?;
        if message.len() < PREFIX_BYTES {
            return Err(RequestFailure::Refused(
                "the response has no message".to_owned(),
            ));
        }
        let message = A::decode(message.slice(PREFIX_BYTES..));
        message.map_err(|error| RequestFailure::Refused(error.to_string()))
    }
}

pub(super) fn framed(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut framed = BytesMut::with_capacity(PREFIX_BYTES + length);
    framed.put_u8(0);
    framed.put_u32(u32::try_from(length).expect("requests are small"));
    message
        .encode(&mut framed)
        .expect("the buffer has room for the message");
    framed.freeze()
}

/// Collects the whole body, without a copy if it arrives in one chunk.
async fn collect(body: &mut RecvStream) -> Result<Bytes, RequestFailure> {
    let mut whole = Bytes::new();
    let mut pieces = BytesMut::new();
    while let Some(piece) = body.data().await {
        let piece = piece?;
        body.flow_control().release_capacity(piece.len())?;
        if whole.is_empty() && pieces.is_empty() {
            whole = piece;
            continue;
        }
        if pieces.is_empty() {
            pieces.reserve(length_of(&whole).max(whole.len() + piece.len()));
            pieces.put_slice(&whole);
        }
        pieces.put_slice(&piece);
    }
    match pieces.is_empty() {
        true => Ok(whole),
        false => Ok(pieces.freeze()),
    }
}

/// Returns the length of a message including its prefix, or 0 if the prefix is incomplete.
pub(super) fn length_of(mut begin: &[u8]) -> usize {
    if begin.len() < PREFIX_BYTES {
        return 0;
    }
    begin.advance(1);
    PREFIX_BYTES + begin.get_u32() as usize
}

pub(super) fn succeeded(headers: &HeaderMap) -> Result<(), RequestFailure> {
    let text = |name| {
        let value = headers.get(name).map(HeaderValue::as_bytes);
        String::from_utf8_lossy(value.unwrap_or_default()).into_owned()
    };
    match headers.get("grpc-status").map(HeaderValue::as_bytes) {
        Some(b"0") => Ok(()),
        Some(_) => Err(RequestFailure::Refused(format!(
            "status {}: {}",
            text("grpc-status"),
            text("grpc-message")
        ))),
        None => Err(RequestFailure::Refused(
            "the response has no gRPC status".to_owned(),
        )),
    }
}

/// A socket wrapper that reports no support for vectored writes. `h2` then copies small messages into its own buffer
/// and sends many calls in one system call.
struct UnvectoredStream(Stream);

impl AsyncRead for UnvectoredStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, into)
    }
}

impl AsyncWrite for UnvectoredStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_length_prefixed() {
        let message = caucus_etcd_wire::etcdserverpb::PutRequest {
            key: Bytes::from_static(b"k"),
            value: Bytes::from_static(b"v"),
            ..Default::default()
        };
        let framed = framed(&message);
        assert_eq!(&framed[..], b"\0\0\0\0\x06\x0a\x01k\x12\x01v");
        assert_eq!(length_of(&framed), framed.len());
    }

    #[test]
    fn only_status_zero_is_success() {
        let mut headers = HeaderMap::new();
        assert!(succeeded(&headers).is_err());
        headers.insert("grpc-status", HeaderValue::from_static("0"));
        assert!(succeeded(&headers).is_ok());
        headers.insert("grpc-status", HeaderValue::from_static("14"));
        headers.insert("grpc-message", HeaderValue::from_static("no leader"));
        let failure = succeeded(&headers).expect_err("a failure");
        assert_eq!(failure.message(), "status 14: no leader");
    }
}
