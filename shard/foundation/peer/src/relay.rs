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

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use prost::Message;
use tokio::time::timeout;

use crate::dialer::RelayRequest;
use crate::frame::{read_rest, write_frame};
use crate::{Handler, Hello, Socket};

/// The time in which a caller must send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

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
