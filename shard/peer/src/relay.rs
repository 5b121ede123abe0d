//! Connections through another node, and probes of a path.
//!
//! ```text
//!   caller ── Relay{target} ──▶ relay ── connects ──▶ target      then the relay copies bytes in both directions
//!   caller ── Relay{} ────────▶ any node                          a probe: the node responds and closes
//! ```
//!
//! The request is the first frame of a connection, and the response is empty or holds the reason for a failure. A relay always
//! connects directly, so no path has a loop. The hello follows on the relayed connection, and the target checks it as on any
//! other.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::frame::HEADER_BYTES;
use crate::link::HELLO_BYTES_MAX;
use crate::peers::PeerDialer;
use crate::{Frame, Handler, Hello, Service, Socket};

/// The time in which a caller must send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, PartialEq, Message)]
struct RelayRequest {
    #[prost(message, required, tag = "1")]
    hello: Hello,
    /// The peer address to connect to; empty in a probe.
    #[prost(string, tag = "2")]
    target: String,
}

/// The result of a probe, from the worst to the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Probed {
    /// The relay did not respond, which says nothing about the target.
    NoRelay,
    NoTarget,
    Reached,
}

impl PeerDialer {
    /// Connects to `target`, directly or through a relay.
    pub(crate) async fn dial(
        &self,
        relay: Option<&str>,
        target: &str,
    ) -> io::Result<Box<dyn Socket>> {
        let mut socket = self.net.connect(relay.unwrap_or(target).to_owned()).await?;
        if let Some(relay) = relay {
            let refused = |reason| io::Error::other(format!("the relay {relay} failed: {reason}"));
            self.request(&mut socket, target).await?.map_err(refused)?;
        }
        Ok(socket)
    }

    /// Checks on a new connection whether the process at `target` responds within `limit`.
    pub(crate) async fn probe(&self, relay: Option<&str>, target: &str, limit: Duration) -> Probed {
        let mut probed = Probed::NoRelay;
        let probe = async {
            let mut socket = self
                .net
                .connect(relay.unwrap_or(target).to_owned())
                .await
                .ok()?;
            let relayed = match relay {
                Some(_) => self.request(&mut socket, target).await.ok()?,
                None => Ok(()),
            };
            probed = Probed::NoTarget;
            relayed.ok()?;
            self.request(&mut socket, "").await.ok()?.ok()
        };
        match timeout(limit, probe).await {
            Ok(Some(())) => Probed::Reached,
            Ok(None) | Err(_) => probed,
        }
    }

    async fn request(
        &self,
        socket: &mut Box<dyn Socket>,
        target: &str,
    ) -> io::Result<Result<(), String>> {
        let request = RelayRequest {
            hello: self.hello(),
            target: target.to_owned(),
        };
        write_frame(
            socket,
            Frame::new(Service::Relay, 0, request.encode_to_vec().into()),
        )
        .await?;
        let head = read_head(socket).await?;
        let reason = read_rest(socket, head).await?.body;
        Ok(match reason.is_empty() {
            true => Ok(()),
            false => Err(String::from_utf8_lossy(&reason).into_owned()),
        })
    }
}

/// Serves a connection whose first frame, which begins with `head`, is a relay request. `ours` is this node's hello.
pub(crate) async fn serve(
    mut socket: Box<dyn Socket>,
    head: BytesMut,
    ours: Hello,
    handler: &dyn Handler,
) -> io::Result<()> {
    let frame = timeout(REQUEST_TIMEOUT, read_rest(&mut socket, head)).await??;
    let request = RelayRequest::decode(frame.body.clone())?;
    let target = match ours.refusal(&request.hello) {
        Some(reason) => Err(reason),
        None if request.target.is_empty() => Ok(None),
        None => connect(&request, handler).await.map(Some),
    };
    let reason = target.as_ref().err().cloned().unwrap_or_default();
    write_frame(&mut socket, frame.reply(Bytes::from(reason))).await?;
    let Ok(Some(target)) = target else {
        return Ok(());
    };
    let (mut from_caller, mut to_caller) = tokio::io::split(socket);
    let (mut from_target, mut to_target) = tokio::io::split(target);
    // A link never closes only one direction, and a frozen target would keep the other one open.
    tokio::select! {
        biased;
        copied = tokio::io::copy(&mut from_caller, &mut to_target) => copied.map(drop),
        copied = tokio::io::copy(&mut from_target, &mut to_caller) => copied.map(drop),
    }
}

/// Connects to the target of a request, if it is a node of the cluster.
async fn connect(request: &RelayRequest, handler: &dyn Handler) -> Result<Box<dyn Socket>, String> {
    let peers = handler.peers().ok_or("this process is not a relay")?;
    if peers.fence().is_fenced() || peers.fence().has(request.hello.member) {
        return Err("a group recovery has declared one of the nodes lost".to_owned());
    }
    let target = &request.target;
    if !peers.topology().nodes.contains(target) {
        return Err(format!("{target} is not a node of the cluster"));
    }
    let dialer = &peers.dialer;
    match timeout(dialer.options.connect_timeout, dialer.dial(None, target)).await {
        Ok(connected) => connected.map_err(|error| format!("cannot connect: {error}")),
        Err(_) => Err("the connection attempt timed out".to_owned()),
    }
}

/// Reads the header of a frame.
pub(crate) async fn read_head(socket: &mut Box<dyn Socket>) -> io::Result<BytesMut> {
    let mut head = BytesMut::zeroed(HEADER_BYTES);
    socket.read_exact(&mut head).await?;
    Ok(head)
}

/// Reads the rest of a small frame, and no byte beyond it.
async fn read_rest(socket: &mut Box<dyn Socket>, mut bytes: BytesMut) -> io::Result<Frame> {
    let invalid = |length| io::Error::other(format!("invalid frame length {length}"));
    loop {
        if let Some(frame) = Frame::decode(&mut bytes, HELLO_BYTES_MAX).map_err(invalid)? {
            return Ok(frame);
        }
        bytes.resize(Frame::declared_size(&bytes), 0);
        socket.read_exact(&mut bytes[HEADER_BYTES..]).await?;
    }
}

async fn write_frame(socket: &mut Box<dyn Socket>, frame: Frame) -> io::Result<()> {
    let mut bytes = BytesMut::new();
    frame.encode(&mut bytes);
    socket.write_all(&bytes).await?;
    socket.flush().await
}
