//! The dialing side: one link per peer, connected on first use and reconnected when lost.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use caucus_lineage::Lineage;
use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicBool, Ordering};
use futures::future::BoxFuture;
use prost::Message;
use tokio::time::{Instant, timeout, timeout_at};

use crate::accounts_floor::announced_version;
use crate::dialer::PeerDialer;
use crate::lane::Calls;
use crate::link::{LinkEnd, WrongPort};
use crate::mismatch::LastMismatch;
use crate::path_state::{Paths, PeerPath, Via};
use crate::recipient::Recipients;
use crate::{
    AccountsFloor, CallError, Fence, Frame, Hello, Lane, Link, Net, PeersOptions, Service, Socket,
};

/// The number of consecutive links without a frame that cause a warning. A restart of the peer can explain fewer.
const UNANSWERED_LINKS_MIN: u64 = 3;

/// Handles incoming frames that are not responses to calls.
pub trait Handler: Send + Sync + 'static {
    /// Handles one frame, in link order. Runs in the link's reader task and must not block.
    fn frame(&self, link: &Arc<Link>, frame: Frame);

    /// Returns the dialing side of the handler's node, if it belongs to one. The node then relays connections, and checks
    /// the cluster id and the fence in each handshake.
    fn peers(&self) -> Option<&Peers> {
        None
    }
}

/// All peers that this process talks to, by address.
pub struct Peers {
    pub(crate) dialer: Arc<PeerDialer>,
    pub(crate) paths: Paths,
    peers: Mutex<HashMap<String, Arc<Peer>>>,
}

impl Peers {
    /// Creates the peer table without connecting.
    pub fn new(net: Arc<dyn Net>, hello: Hello, options: PeersOptions) -> Arc<Peers> {
        let dialer = PeerDialer {
            net,
            hello,
            cluster_id: OnceLock::new(),
            accepts_previous_release: AtomicBool::new(true),
            fence: Fence::default(),
            accounts_floor: AccountsFloor::default(),
            recipients: Recipients::new(),
            options,
        };
        Arc::new(Peers {
            dialer: Arc::new(dialer),
            paths: Paths::default(),
            peers: Mutex::new(HashMap::new()),
        })
    }

    /// Sets the cluster id, after which peers with another id are rejected. Only the first call has an effect.
    pub fn set_cluster_id(&self, id: Bytes) {
        // The id never changes, so a second call passes the same value.
        let _ = self.dialer.cluster_id.set(id);
    }

    /// Sets whether new links may use the protocol version of the previous release, as they may until the first call. Earlier
    /// releases can share that version, and would apply a log entry of a higher format level under their own rules.
    pub fn accept_previous_release(&self, is_accepted: bool) {
        let accepts = &self.dialer.accepts_previous_release;
        accepts.store(is_accepted, Ordering::Relaxed);
    }

    /// Sets this node's advertised address. Until the first call, this node confirms every check of the recipient.
    pub fn set_own_addr(&self, addr: &str) {
        self.dialer.recipients.set_own_addr(addr);
    }

    /// Sets the IDs and addresses of the cluster's nodes. Until the first call, this node checks the recipient of no link.
    pub fn set_recipients(&self, members: impl IntoIterator<Item = (u32, String)>) {
        self.dialer.recipients.set_members(members);
    }

    /// Adopts the result of a registration that began in `lineage`. Returns `false` if the fence rejects it. A new ID closes the
    /// open links, because their hellos do not identify this node.
    pub fn register(&self, node: u32, cluster_id: Bytes, lineage: Option<&Lineage>) -> bool {
        let is_new = !self.dialer.hello().is_from(node);
        if !self.fence().register(node, &cluster_id, lineage) {
            return false;
        }
        self.set_cluster_id(cluster_id);
        if is_new {
            self.fence().close_links();
        }
        true
    }

    /// Returns the cluster id; empty while unknown.
    pub fn cluster_id(&self) -> Bytes {
        self.dialer.cluster_id.get().cloned().unwrap_or_default()
    }

    /// Returns the nodes with which this process must not communicate.
    pub fn fence(&self) -> &Fence {
        &self.dialer.fence
    }

    /// Returns the highest accounts version that this node has heard of.
    pub fn accounts_floor(&self) -> &AccountsFloor {
        &self.dialer.accounts_floor
    }

    /// If a higher generation has fenced this node, passes its hello on to the nodes at `addrs`, which may not reach it.
    pub async fn spread_fence(&self, addrs: &[String], limit: Duration) {
        if let Some(hello) = self.fence().superseded_by.get() {
            let sends = addrs.iter().map(|addr| self.dialer.send_hello(addr, hello));
            // A node that misses the hello stops at its own first contact.
            _ = timeout(limit, futures::future::join_all(sends)).await;
        }
    }

    /// Returns the peer at an address (`host:port`). Connects on first use.
    pub fn peer(&self, addr: &str) -> Arc<Peer> {
        let mut peers = self.peers.lock().expect("the mutex is not poisoned");
        if let Some(peer) = peers.get(addr) {
            return peer.clone();
        }
        let peer = Arc::new(Peer {
            addr: addr.into(),
            dialer: self.dialer.clone(),
            path: PeerPath::default(),
            mismatch: Arc::default(),
            state: tokio::sync::Mutex::new(State::default()),
        });
        peers.insert(addr.to_owned(), peer.clone());
        peer
    }

    /// Returns the peers at those of the addresses that this process has used.
    pub(crate) fn used(&self, addrs: &[String]) -> Vec<Arc<Peer>> {
        let peers = self.peers.lock().expect("the mutex is not poisoned");
        addrs
            .iter()
            .filter_map(|addr| peers.get(addr))
            .cloned()
            .collect()
    }

    /// Closes every link.
    pub async fn close(&self) {
        let peers: Vec<_> = {
            let mut map = self.peers.lock().expect("the mutex is not poisoned");
            map.drain().map(|(_, peer)| peer).collect()
        };
        for peer in peers {
            peer.mismatch.clear();
            if let Some(lane) = peer.state.lock().await.lane.take() {
                lane.link.close();
            }
        }
    }
}

/// A connection and its path.
type Dialed = (Box<dyn Socket>, Via);

/// One peer.
pub struct Peer {
    addr: Arc<str>,
    dialer: Arc<PeerDialer>,
    pub(crate) path: PeerPath,
    mismatch: Arc<LastMismatch>,
    state: tokio::sync::Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The latest lane, even if its link has closed.
    lane: Option<Lane>,
    failed: Option<(Instant, CallError)>,
    /// The time at which the latest lane was found to be rejected.
    refused: Option<Instant>,
    /// The number of consecutive lanes that the other side has ended before its first frame.
    unanswered: u64,
}

impl State {
    /// Replaces the closed lane. Returns the sign of a wrong port once in each series of unanswered lanes.
    fn replace_lane(&mut self, lane: Lane) -> Option<WrongPort> {
        let sign = self
            .lane
            .replace(lane)
            .and_then(|old| old.link.wrong_port());
        self.unanswered = sign.map_or(0, |_| self.unanswered + 1);
        sign.filter(|_| self.unanswered == UNANSWERED_LINKS_MIN)
    }
}

impl Peer {
    /// The peer's address.
    pub fn addr(&self) -> &str {
        &self.addr
    }

    /// Sends a request and waits for the response. `limit` includes the time to connect.
    pub async fn call(
        &self,
        service: Service,
        body: Bytes,
        limit: Duration,
    ) -> Result<Bytes, CallError> {
        let deadline = Instant::now() + limit;
        let lane = match timeout_at(deadline, self.lane()).await {
            Ok(lane) => lane?,
            Err(_) => return Err(self.unreachable("the connection attempt timed out".to_owned())),
        };
        let response = lane.request(service, body)?;
        timeout_at(deadline, response)
            .await
            .unwrap_or_else(|_| Err(self.timed_out()))
    }

    /// Like [`call`](Self::call), for a request that any node of the cluster may serve, such as a request to a seed.
    pub async fn call_any_node(
        &self,
        service: Service,
        body: Bytes,
        limit: Duration,
    ) -> Result<Bytes, CallError> {
        let deadline = Instant::now() + limit;
        let error = match self.call(service, body.clone(), limit).await {
            Err(error) if error.is_unsent() => error,
            result => return result,
        };
        let Ok(Some(lane)) = timeout_at(deadline, Box::pin(self.lane_to_other_node())).await else {
            return Err(error);
        };
        timeout_at(deadline, lane.request(service, body)?)
            .await
            .unwrap_or_else(|_| Err(self.timed_out()))
    }

    /// If the address has last led to the wrong node, returns a shared lane whose recipient is not checked. The lane closes
    /// when [`lane`](Self::lane) reaches the right node.
    pub async fn lane_to_other_node(&self) -> Option<Lane> {
        // The lock keeps concurrent callers from opening several lanes.
        let _state = self.state.lock().await;
        if let Some(lane) = self.mismatch.lane()? {
            return Some(lane);
        }
        let lane = self.own_lane().await.ok()?;
        self.mismatch.keep(&lane);
        Some(lane)
    }

    /// Returns the error for a call that timed out.
    pub fn timed_out(&self) -> CallError {
        CallError::Timeout {
            addr: self.addr.to_string(),
        }
    }

    /// Opens a dedicated link for a protocol that tracks its own in-flight requests. Incoming frames go to `handler`.
    pub async fn open(&self, handler: Arc<dyn Handler>) -> Result<Arc<Link>, CallError> {
        self.check_backoff()?;
        let socket = self.connect().await?;
        let on_frame = move |link: &Arc<Link>, frame| handler.frame(link, frame);
        let link = self.start(socket, on_frame, || ())?;
        self.dialer.recipients.verify(&link, &self.addr);
        Ok(link)
    }

    /// Opens a dedicated lane, so that bulk transfers do not delay other requests. Its recipient is not checked, because
    /// each such lane resolves the address again.
    pub async fn own_lane(&self) -> Result<Lane, CallError> {
        self.make_lane(self.connect().await?)
    }

    /// Returns the reason why the last handshake was rejected, such as a cluster mismatch. A peer of another release is
    /// only unreachable, because its upgrade may be imminent.
    pub async fn refusal(&self) -> Option<String> {
        let state = self.state.lock().await;
        let lane = state.lane.as_ref()?;
        let is_compatible = self.dialer.hello().shares_version(lane.link.hello()?);
        lane.refusal().filter(|_| is_compatible)
    }

    /// Returns the shared lane to this peer, connecting if necessary.
    pub async fn lane(&self) -> Result<Lane, CallError> {
        let mut state = self.state.lock().await;
        if let Some(lane) = state.lane.as_ref().filter(|lane| !lane.link.is_gone()) {
            return Ok(lane.clone());
        }
        self.check_backoff()?;
        let retry_after = self.dialer.options.retry_after;
        if let Some((when, error)) = &state.failed
            && when.elapsed() < retry_after
        {
            return Err(error.clone());
        }
        if let Some(reason) = state.lane.as_ref().and_then(Lane::refusal) {
            let since = *state.refused.get_or_insert_with(Instant::now);
            if since.elapsed() < retry_after {
                return Err(self.unreachable(reason));
            }
        }
        state.refused = None;
        // The box keeps the state of a connection attempt out of the future of every call.
        let socket = match self.connect().await {
            Ok(socket) => socket,
            Err(error) => {
                state.lane = None;
                // Log only the first of consecutive failures.
                if state.failed.is_none() {
                    tracing::warn!(addr = %self.addr, %error, "peer is unreachable");
                }
                state.failed = Some((Instant::now(), error.clone()));
                return Err(error);
            }
        };
        let lane = self.make_lane(socket)?;
        self.dialer.recipients.verify(&lane.link, &self.addr);
        if let Some(error) = state.replace_lane(lane.clone()) {
            tracing::warn!(addr = %self.addr, %error, "peer is unreachable");
        }
        if state.failed.take().is_some() {
            tracing::info!(addr = %self.addr, "peer is reachable again");
        }
        Ok(lane)
    }

    /// Closes the shared lane unless a caller is just obtaining it, so that the next call resolves the address again.
    pub fn close_lane(&self) {
        if let Ok(state) = self.state.try_lock()
            && let Some(lane) = &state.lane
        {
            lane.link.close();
        }
    }

    /// Fails shortly after a link has reached the wrong node.
    fn check_backoff(&self) -> Result<(), CallError> {
        let reason = self.mismatch.backoff();
        reason.map_or(Ok(()), |reason| Err(self.unreachable(reason)))
    }

    fn make_lane(&self, socket: Dialed) -> Result<Lane, CallError> {
        let calls = Arc::new(Calls::default());
        let (answering, ending) = (calls.clone(), calls.clone());
        let on_frame = move |_: &Arc<Link>, frame| answering.respond(frame);
        let link = self.start(socket, on_frame, move || ending.end())?;
        Ok(Lane {
            addr: self.addr.clone(),
            dialer: self.dialer.clone(),
            link,
            calls,
        })
    }

    fn connect(&self) -> BoxFuture<'_, Result<Dialed, CallError>> {
        Box::pin(async move {
            if self.dialer.fence.is_fenced() {
                return Err(self.unreachable("this node was declared lost".to_owned()));
            }
            let mut paths = self.path.via.subscribe();
            let via = paths.borrow_and_update().clone();
            // The count continues if the attempt fails, or if the caller abandons it.
            self.path.connection.expect();
            let connecting = self.dialer.dial(via.as_deref(), &self.addr);
            let result = tokio::select! {
                biased;
                result = timeout(self.dialer.options.connect_timeout, connecting) => match result {
                    Ok(result) => result.map_err(|error| error.to_string()),
                    Err(_) => Err("the connection attempt timed out".to_owned()),
                },
                _ = paths.changed() => Err("the path to the peer has changed".to_owned()),
            };
            let socket = result.map_err(|reason| self.unreachable(reason))?;
            self.path.connection.clear();
            Ok((socket, via))
        })
    }

    fn unreachable(&self, reason: String) -> CallError {
        CallError::Unreachable {
            addr: self.addr.to_string(),
            reason,
        }
    }

    fn start(
        &self,
        (socket, via): Dialed,
        on_frame: impl Fn(&Arc<Link>, Frame) + Send + 'static,
        on_end: impl FnOnce() + Send + 'static,
    ) -> Result<Arc<Link>, CallError> {
        let (dialer, addr, mismatch) = (
            self.dialer.clone(),
            self.addr.clone(),
            self.mismatch.clone(),
        );
        let take = move |link: &Arc<Link>, frame: Frame| {
            if let Some(version) = announced_version(&frame) {
                dialer.learn_accounts_floor(version);
                return true;
            }
            if Service::from_number(frame.service) == Some(Service::Relay) {
                let is_right = mismatch.on_response(&addr, link, frame);
                if !is_right {
                    (dialer.options.on_wrong_recipient)();
                }
                return is_right;
            }
            if frame.service != Service::Hello as u8 {
                on_frame(link, frame);
                return true;
            }
            // The accepting side sends a hello only to reject the link.
            if let Ok(theirs) = Hello::decode(frame.body) {
                let ours = dialer.hello();
                let has_generation = ours.lineage.is_some() || theirs.lineage.is_some();
                let is_fence = has_generation || !theirs.lost_nodes.is_empty();
                match !is_fence || ours.refusal(&theirs).is_some() {
                    true => _ = link.greet(theirs, true),
                    // The next link carries the updated fence.
                    false => dialer.fence.learn(&ours.cluster_id, &theirs),
                }
            }
            false
        };
        let end = LinkEnd::Dialing(self.path.response.clone());
        let floor = self.dialer.accounts_floor.clone();
        let link = Link::start(socket, end, floor, take, on_end);
        self.dialer.fence.track(&link);
        let hello = Bytes::from(self.dialer.hello().encode_to_vec());
        match link.send_now(Frame::new(Service::Hello, 0, hello)) {
            Ok(()) => {
                // A ping must not precede the hello.
                self.path.track(&link, via);
                Ok(link)
            }
            Err(_) => Err(CallError::Broken {
                addr: self.addr.to_string(),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, Cursor};

    use futures::future::BoxFuture;

    use super::*;

    /// A server that sends these bytes and closes the connection.
    struct FixedReplyNet(&'static str);

    impl Net for FixedReplyNet {
        fn connect(&self, _addr: String) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
            let socket = tokio::io::join(Cursor::new(self.0), tokio::io::sink());
            Box::pin(async move { Ok(Box::new(socket) as Box<dyn Socket>) })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_port_of_another_protocol_is_reported_once() {
        for (reply, expected) in [
            ("HTTP/1.1 400 Bad Request\r\n\r\n", Some(WrongPort::Http)),
            ("SSH-2.0-server\r\n", Some(WrongPort::NoFrame)),
            ("", Some(WrongPort::NoFrame)),
            // A valid frame precedes the HTTP text.
            ("\x09\0\0\0\x7f\0\0\0\0\0\0\0\0HTTP/1.1 400 Bad", None),
        ] {
            let (net, hello) = (Arc::new(FixedReplyNet(reply)), Hello::new("test", 1));
            let peer = Peers::new(net, hello, PeersOptions::default()).peer("a:1");
            let call = peer.call(Service::Placement, Bytes::new(), Duration::from_secs(1));
            let error = call.await.unwrap_err();
            let is_http = expected == Some(WrongPort::Http);
            assert_eq!(error.is_unsent(), is_http, "{error}");
            assert_eq!(error.to_string().contains("client port"), is_http);
            // A refusal would stop a node that is joining.
            assert_eq!(peer.refusal().await, None);
            let (mut state, mut reported) = (State::default(), Vec::new());
            for _ in 0..5 {
                let lane = peer.own_lane().await.unwrap();
                lane.link.gone().await;
                reported.push(state.replace_lane(lane));
            }
            assert_eq!(reported, [None, None, None, expected, None]);
        }
    }
}
