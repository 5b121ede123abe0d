//! The accepting side.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_metrics::BackgroundTask;
use prost::Message;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::accounts_floor::announced_version;
use crate::frame::read_head;
use crate::link::{HELLO_TIMEOUT, LinkEnd};
use crate::{Frame, Handler, Hello, Link, Listener, Peers, Service, Socket, relay};

/// How long a rejected link stays open, so that the caller can read the reason.
const REFUSED_LINGER: Duration = Duration::from_secs(1);

/// Options of the accepting side.
#[derive(Debug, Clone)]
pub struct ServerOptions {
    /// Only links from this cluster are accepted.
    pub cluster_name: String,
    /// The maximum number of open links. Further connections wait to be accepted.
    pub links_max: usize,
}

/// Accepts links until `shutdown` and passes their frames to `handler`. Returns when the last link has closed.
pub async fn serve(
    mut listener: impl Listener,
    options: ServerOptions,
    handler: Arc<dyn Handler>,
    shutdown: CancellationToken,
) {
    let permits = Arc::new(Semaphore::new(options.links_max));
    let tasks = tokio_util::task::TaskTracker::new();
    loop {
        let Ok(permit) = permits.clone().acquire_owned().await else {
            break;
        };
        let accepted = tokio::select! {
            () = shutdown.cancelled() => break,
            accepted = listener.accept() => accepted,
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // The usual cause is file descriptor exhaustion, which passes as other connections close.
                BackgroundTask::Accept.failed(format_args!("peer port: {error}"));
                tokio::time::sleep(std::time::Duration::from_millis(50)).await;
                continue;
            }
        };
        let connection = serve_connection(stream, options.cluster_name.clone(), handler.clone());
        let shutdown = shutdown.clone();
        tasks.spawn(async move {
            if let Some(result) = shutdown.run_until_cancelled(connection).await {
                // The node that has opened the link reports its failure.
                tracing::debug!(%from, error = result.err().map(tracing::field::display), "peer link closed");
            }
            drop(permit);
        });
    }
    tasks.close();
    tasks.wait().await;
}

/// Serves one connection until it closes. Dropping the future closes it.
async fn serve_connection(
    mut socket: Box<dyn Socket>,
    cluster_name: String,
    handler: Arc<dyn Handler>,
) -> std::io::Result<()> {
    let hello_deadline = Instant::now() + HELLO_TIMEOUT;
    let head = timeout_at(hello_deadline, read_head(&mut socket)).await??;
    if Frame::declared_service(&head) == Service::Relay as u8 {
        let ours = own_hello(&cluster_name, handler.as_ref());
        return relay::serve(socket, head, ours, handler.as_ref()).await;
    }
    let floor = handler.peers().map(|peers| peers.accounts_floor().clone());
    let take =
        move |link: &Arc<Link>, frame| on_frame(&cluster_name, handler.as_ref(), link, frame);
    let link = Link::start(
        socket,
        LinkEnd::Accepting {
            head,
            hello_deadline,
        },
        floor.unwrap_or_default(),
        take,
        || (),
    );
    let _closing = link.close_on_drop();
    link.gone().await;
    Ok(())
}

fn own_hello(cluster_name: &str, handler: &dyn Handler) -> Hello {
    let mut hello = Hello::new(cluster_name, 0);
    if let Some(peers) = handler.peers() {
        hello.cluster_id = peers.cluster_id();
        hello.protocol_version = peers.dialer.hello.protocol_version;
        hello.oldest_version = peers.dialer.oldest_version();
    }
    hello
}

fn on_frame(cluster_name: &str, handler: &dyn Handler, link: &Arc<Link>, frame: Frame) -> bool {
    if let Some(caller) = link.hello() {
        if let Some(peers) = handler.peers() {
            peers.record_inbound(caller);
        }
        if let Some(version) = announced_version(&frame) {
            if let Some(peers) = handler.peers() {
                peers.dialer.learn_accounts_floor(version);
            }
            return true;
        }
        if frame.service == Service::Relay as u8 {
            let reject = |it: &Peers| {
                it.dialer
                    .recipients
                    .reject_check(&frame, &it.dialer.hello())
            };
            let Some(rejection) = handler.peers().and_then(reject) else {
                return link.send_now(frame.reply(Bytes::new())).is_ok();
            };
            link.set_refused();
            send_and_close(link, frame.reply(rejection));
            return true;
        }
        handler.frame(link, frame);
        return true;
    }
    if frame.service != Service::Hello as u8 {
        tracing::warn!("peer link did not start with a hello");
        return false;
    }
    let theirs = match Hello::decode(frame.body) {
        Ok(theirs) => theirs,
        Err(error) => {
            tracing::warn!(%error, "failed to decode a peer's hello");
            return false;
        }
    };
    let ours = own_hello(cluster_name, handler);
    let refusal = ours.refusal(&theirs);
    if let Some(reason) = &refusal {
        if ours.shares_version(&theirs) {
            tracing::warn!(node = theirs.node, reason, "rejected a peer");
        } else {
            // The nodes of an earlier release retry several times per second, which would bury the node's explanation.
            tracing::debug!(node = theirs.node, reason, "rejected a peer");
        }
        refuse(link, &ours);
    } else if let Some(fence) = handler.peers().map(Peers::fence) {
        fence.track(link);
        fence.learn_from_caller(&ours.cluster_id, &theirs);
        if fence.is_fenced() {
            return false;
        }
        if fence.turns_away(&theirs) {
            refuse(link, &fence.stamp(ours));
            return link.greet(theirs, true);
        }
    }
    link.greet(theirs, refusal.is_some())
}

/// Sends this node's hello to a rejected caller.
fn refuse(link: &Arc<Link>, ours: &Hello) {
    let hello = Bytes::from(ours.encode_to_vec());
    send_and_close(link, Frame::new(Service::Hello, 0, hello));
}

/// Sends a last frame, and keeps the link open long enough to write it.
fn send_and_close(link: &Arc<Link>, frame: Frame) {
    let link = link.clone();
    if link.send_now(frame).is_ok() {
        tokio::spawn(async move {
            tokio::time::sleep(REFUSED_LINGER).await;
            link.close();
        });
    }
}
