//! The serving side of connections through another node, and of probes.
//!
//! ```text
//!   caller ── Relay{target} ──▶ relay ── connects ──▶ target      then the relay copies bytes in both directions
//!   caller ── Relay{} ────────▶ any node                          a probe: the node responds and closes
//! ```
//!
//! The request is the first frame of a connection, and the response is empty or holds the reason for a failure. A relay always
//! connects directly, so no path has a loop. The hello follows on the relayed connection, and the target checks it as on any
//! other.
//!
//! A node that has entered a generation responds to an excluded caller with its hello, as it does on a link. The caller and the
//! relay both act on that hello.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use prost::Message;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::time::timeout;

use crate::dialer::RelayRequest;
use crate::frame::{HELLO_BYTES_MAX, read_rest, write_frame};
use crate::{Frame, Handler, Hello, Service, Socket};

/// The time in which a caller must send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The initial size of the buffer for a target's first frame.
const FIRST_READ_BYTES: usize = 8 << 10;

/// Serves a connection whose first frame, which begins with `head`, is a relay request. `ours` is this node's hello.
pub(crate) async fn serve(
    mut socket: Box<dyn Socket>,
    head: BytesMut,
    ours: Hello,
    handler: &dyn Handler,
) -> io::Result<()> {
    let frame = timeout(REQUEST_TIMEOUT, read_rest(&mut socket, head)).await??;
    let request = RelayRequest::decode(frame.body.clone())?;
    let refusal = ours.refusal(&request.hello);
    if refusal.is_none()
        && let Some(hello) = compare_generations(ours, &request.hello, handler)
    {
        let rejection = Frame::new(Service::Hello, 0, hello.encode_to_vec().into());
        return write_frame(&mut socket, rejection).await;
    }
    let target = match refusal {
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
        copied = copy_responses(&mut from_target, &mut to_caller, handler) => copied,
    }
}

/// Acts on the hello of a caller from another generation. Returns the hello with which this node rejects the caller, if any.
fn compare_generations(ours: Hello, theirs: &Hello, handler: &dyn Handler) -> Option<Hello> {
    let fence = handler.peers()?.fence();
    if !fence.excludes(theirs) {
        return None;
    }
    fence.learn_from_caller(&ours.cluster_id, theirs);
    let ours = fence.stamp(ours);
    (ours.lineage.is_some() && !fence.is_fenced() && fence.excludes(theirs)).then_some(ours)
}

/// Copies the target's bytes to the caller, and acts on a rejection in the first frame.
async fn copy_responses(
    from_target: &mut ReadHalf<Box<dyn Socket>>,
    to_caller: &mut WriteHalf<Box<dyn Socket>>,
    handler: &dyn Handler,
) -> io::Result<()> {
    let mut start = BytesMut::with_capacity(FIRST_READ_BYTES);
    // A frame that is too large for a hello ends the loop at its header.
    let mut first: Result<Option<Frame>, usize> = Ok(None);
    while first == Ok(None) && from_target.read_buf(&mut start).await? > 0 {
        first = Frame::decode(&mut start.clone(), HELLO_BYTES_MAX);
    }
    if let (Ok(Some(frame)), Some(peers)) = (first, handler.peers()) {
        peers.dialer.learn_generation(&frame);
    }
    to_caller.write_all(&start).await?;
    to_caller.flush().await?;
    drop(start);
    tokio::io::copy(from_target, to_caller).await.map(drop)
}

/// Connects to the target of a request, if it is a node of the cluster.
async fn connect(request: &RelayRequest, handler: &dyn Handler) -> Result<Box<dyn Socket>, String> {
    let peers = handler.peers().ok_or("this process is not a relay")?;
    peers
        .fence()
        .learn_from_caller(&peers.cluster_id(), &request.hello);
    if peers.fence().is_fenced() || peers.fence().excludes(&request.hello) {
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
