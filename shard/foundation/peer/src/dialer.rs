//! Opens sockets and probes paths, directly or through a [relay](crate::relay).

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use caucus_sync::atomic::{AtomicBool, Ordering};
use prost::Message;
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use crate::frame::{read_head, read_rest, write_frame};
use crate::recipient::Recipients;
use crate::{AccountsFloor, Fence, Frame, Hello, Net, Service, Socket};

/// Options of the dialing side.
#[derive(Debug, Clone)]
pub struct PeersOptions {
    /// The timeout of a connection attempt.
    pub connect_timeout: Duration,
    /// How long calls fail fast after a failed connection attempt.
    pub retry_after: Duration,
    /// Runs whenever a link has reached the wrong node.
    pub on_wrong_recipient: fn(),
}

impl Default for PeersOptions {
    fn default() -> Self {
        PeersOptions {
            connect_timeout: Duration::from_millis(1000),
            retry_after: Duration::from_millis(100),
            on_wrong_recipient: || (),
        }
    }
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RelayRequest {
    #[prost(message, required, tag = "1")]
    pub(crate) hello: Hello,
    /// The peer address to connect to; empty in a probe.
    #[prost(string, tag = "2")]
    pub(crate) target: String,
}

/// The result of a probe, from the worst to the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Probed {
    /// The relay did not respond, which says nothing about the target.
    NoRelay,
    NoTarget,
    Reached,
}

/// The dialing state that all links of this process share.
pub(crate) struct PeerDialer {
    pub(crate) net: Arc<dyn Net>,
    pub(crate) hello: Hello,
    /// Set later than the other fields of the hello.
    pub(crate) cluster_id: OnceLock<Bytes>,
    pub(crate) accepts_previous_release: AtomicBool,
    pub(crate) fence: Fence,
    pub(crate) accounts_floor: AccountsFloor,
    pub(crate) recipients: Recipients,
    pub(crate) options: PeersOptions,
}

impl PeerDialer {
    pub(crate) fn hello(&self) -> Hello {
        self.fence.stamp(Hello {
            cluster_id: self.cluster_id.get().cloned().unwrap_or_default(),
            oldest_version: self.oldest_version(),
            ..self.hello.clone()
        })
    }

    pub(crate) fn oldest_version(&self) -> u32 {
        if self.accepts_previous_release.load(Ordering::Relaxed) {
            self.hello.oldest_version
        } else {
            self.hello.protocol_version
        }
    }

    /// Adopts a peer's floor. An unregistered node may have reached another cluster, and loads the accounts after it registers.
    pub(crate) fn learn_accounts_floor(&self, version: u64) {
        if self.cluster_id.get().is_some() {
            self.accounts_floor.raise(version);
        }
    }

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

    /// Sends only a hello to `target`, and waits until it has been read.
    pub(crate) async fn send_hello(&self, target: &str, hello: &Hello) -> io::Result<()> {
        let mut socket = self.dial(None, target).await?;
        let frame = Frame::new(Service::Hello, 0, hello.encode_to_vec().into());
        write_frame(&mut socket, frame).await?;
        socket.shutdown().await?;
        read_head(&mut socket).await.map(drop)
    }

    /// Acts on the first frame from a called node, if that frame is a hello with a generation.
    pub(crate) fn learn_generation(&self, frame: &Frame) {
        if frame.service == Service::Hello as u8
            && let Ok(theirs) = Hello::decode(frame.body.clone())
        {
            let ours = self.hello();
            if theirs.lineage.is_some() && ours.refusal(&theirs).is_none() {
                self.fence.learn(&ours.cluster_id, &theirs);
            }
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
        let frame = Frame::new(Service::Relay, 0, request.encode_to_vec().into());
        write_frame(socket, frame).await?;
        let head = read_head(socket).await?;
        let response = read_rest(socket, head).await?;
        if response.service == Service::Hello as u8 {
            self.learn_generation(&response);
            return Ok(Err("a group recovery has separated the nodes".to_owned()));
        }
        let reason = response.body;
        Ok(match reason.is_empty() {
            true => Ok(()),
            false => Err(String::from_utf8_lossy(&reason).into_owned()),
        })
    }
}
