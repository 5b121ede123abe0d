//! Mutual TLS between nodes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use caucus_peer::{Listener, Net, Socket, TcpNet, set_up};
use caucus_tls::{Acceptor, Connector, explain};
use futures::future::BoxFuture;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{sleep, timeout};

use super::traffic::ByteCounting;
use crate::config::{Config, PeerTls, Tls};

/// The timeout of a TLS handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// The maximum number of concurrent handshakes.
const HANDSHAKES_MAX: usize = 64;
/// The backoff after `accept` fails.
const PAUSE: Duration = Duration::from_millis(50);
/// The delay before peeking again at an incomplete record header. A peer that has sent part of so few bytes sends the
/// rest immediately.
const REST: Duration = Duration::from_millis(5);

/// Returns the network for outbound peer connections.
pub(super) fn net(config: &Config, plain: TcpNet) -> Result<Arc<dyn Net>, caucus_tls::Error> {
    let (PeerTls::Use | PeerTls::Only, Some((_, files))) = (config.tls.peers, config.peer_tls())
    else {
        return Ok(Arc::new(ByteCounting::new(plain)));
    };
    let falls_back = config.tls.peers == PeerTls::Use && files.issued.is_some();
    let connector = Arc::new(Connector::open(files, Vec::new())?);
    let enforcer = connector.clone();
    tokio::spawn(async move { enforcer.enforce_revocations().await });
    Ok(Arc::new(ByteCounting::new(TlsNet {
        plain,
        connector,
        falls_back,
    })))
}

/// Returns the TLS acceptor for peers, unless peer TLS is off.
pub(super) fn acceptor(config: &Config) -> Result<Option<Arc<Acceptor>>, caucus_tls::Error> {
    let Some((files, _)) = config.peer_tls() else {
        return Ok(None);
    };
    let acceptor = Arc::new(Acceptor::open(files)?);
    let enforcer = acceptor.clone();
    tokio::spawn(async move { enforcer.enforce_revocations().await });
    Ok(Some(acceptor))
}

/// Returns the listener of the peer port.
pub(super) fn listener(
    tls: &Tls,
    acceptor: Option<Arc<Acceptor>>,
    port: TcpListener,
) -> Box<dyn Listener> {
    let Some(acceptor) = acceptor else {
        return Box::new(ByteCounting::new(port));
    };
    let (taken, come) = mpsc::channel(HANDSHAKES_MAX);
    let takes_plain = tls.peers != PeerTls::Only;
    tokio::spawn(accept_all(port, acceptor, takes_plain, taken));
    Box::new(ByteCounting::new(TlsListener { come }))
}

struct TlsNet {
    plain: TcpNet,
    connector: Arc<Connector>,
    /// Whether a node that has not received the secret file yet is reached in plaintext. The peer port is open meanwhile.
    falls_back: bool,
}

impl Net for TlsNet {
    fn connect(&self, addr: String) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        let (plain, connector) = (self.plain.connect(addr.clone()), self.connector.clone());
        let fallback = self.falls_back.then(|| self.plain.clone());
        Box::pin(async move {
            let handshake = connector.connect_revocable(&addr, plain.await?);
            match (timeout(HANDSHAKE_MAX, handshake).await?, fallback) {
                (Ok(stream), _) => Ok(Box::new(stream) as Box<dyn Socket>),
                (Err(_), Some(plain)) => plain.connect(addr).await,
                (Err(error), None) => Err(worded(&error)),
            }
        })
    }
}

fn worded(error: &io::Error) -> io::Error {
    let why = explain(error).unwrap_or_else(|| error.to_string());
    io::Error::new(error.kind(), why)
}

type AcceptedPeer = (Box<dyn Socket>, String);

/// A listener that yields connections after their handshake.
struct TlsListener {
    come: mpsc::Receiver<io::Result<AcceptedPeer>>,
}

impl Listener for TlsListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<AcceptedPeer>> {
        Box::pin(async {
            let come = self.come.recv().await;
            come.unwrap_or_else(|| Err(io::Error::other("the port is closed")))
        })
    }
}

/// Accepts connections until the listener is dropped. A slow handshake does not delay other connections.
async fn accept_all(
    port: TcpListener,
    acceptor: Arc<Acceptor>,
    takes_plain: bool,
    taken: mpsc::Sender<io::Result<AcceptedPeer>>,
) {
    let permits = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    while let Ok(permit) = permits.clone().acquire_owned().await {
        let accepted = tokio::select! {
            () = taken.closed() => return,
            accepted = port.accept() => accepted,
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                if taken.send(Err(error)).await.is_err() {
                    return;
                }
                sleep(PAUSE).await;
                continue;
            }
        };
        let (acceptor, taken) = (acceptor.clone(), taken.clone());
        tokio::spawn(async move {
            let _permit = permit;
            let port = stream.local_addr().ok().map(|address| address.port());
            let late = |_| io::Error::other("the peer did not complete the handshake in time");
            let shaken = timeout(HANDSHAKE_MAX, handshake(&acceptor, takes_plain, stream)).await;
            match shaken.map_err(late).and_then(|socket| socket) {
                Ok(socket) => _ = taken.send(Ok((socket, from.to_string()))).await,
                Err(error) => acceptor.log_refusal("peer", Some(from), port, &error),
            }
        });
    }
}

async fn handshake(
    acceptor: &Acceptor,
    takes_plain: bool,
    stream: TcpStream,
) -> io::Result<Box<dyn Socket>> {
    set_up(&stream)?;
    if takes_plain && !speaks_tls(&stream).await? {
        return Ok(Box::new(stream));
    }
    Ok(Box::new(acceptor.accept(stream).await?))
}

/// Detects a TLS handshake record by its content type and version. Read as a frame length, these bytes would exceed 64
/// KiB, and a plaintext link starts with a short frame.
async fn speaks_tls(stream: &TcpStream) -> io::Result<bool> {
    let mut begin = [0; 3];
    loop {
        match stream.peek(&mut begin).await? {
            0 => return Ok(false),
            3 => return Ok(begin[..2] == [0x16, 3] && begin[2] > 0),
            _ if begin[0] != 0x16 => return Ok(false),
            _ => sleep(REST).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use time::Duration as Span;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::cert;

    /// Connects from a node with one TLS configuration to a node with another. Returns the response byte or the error.
    async fn dial(from: &Config, to: &Config) -> io::Result<u8> {
        let port = TcpListener::bind("127.0.0.1:0").await?;
        let address = port.local_addr()?.to_string();
        let mut listener = listener(&to.tls, acceptor(to).expect("files"), port);
        let serving = tokio::spawn(async move {
            let (mut socket, _) = listener.accept().await.expect("a connection");
            let mut reply_byte = [0; 4];
            socket
                .read_exact(&mut reply_byte)
                .await
                .expect("failed to read the request");
            socket
                .write_u8(reply_byte[0] + 1)
                .await
                .expect("failed to write the response");
            socket.flush().await.expect("failed to flush the response");
            // Keep the socket open until the client has read the response.
            _ = socket.read_u8().await;
        });
        let exchange = async {
            let net = net(from, TcpNet::default()).expect("files");
            let mut socket = net.connect(address).await?;
            socket.write_u8(0x16).await?;
            socket.flush().await?;
            // The first byte looks like a TLS handshake; only the following bytes rule that out.
            socket.write_all(&[0, 0, 0]).await?;
            socket.flush().await?;
            socket.read_u8().await
        };
        let received = exchange.await;
        serving.abort();
        received
    }

    fn settings(dir: &Path, peers: PeerTls) -> Config {
        let tls = Tls {
            peers,
            ..cert::of_nodes(dir)
        };
        Config {
            tls,
            ..Config::default()
        }
    }

    #[tokio::test]
    async fn peer_tls_can_be_enabled_by_rolling_restarts() {
        let dir = tempfile::tempdir().unwrap();
        cert::make(dir.path(), &[], "client", Span::DAY).unwrap();
        let of = |peers| settings(dir.path(), peers);
        let steps = [PeerTls::Off, PeerTls::Accept, PeerTls::Use, PeerTls::Only];
        for step in steps.windows(2) {
            for (from, to) in [(0, 1), (1, 0), (1, 1)] {
                let received = dial(&of(step[from]), &of(step[to])).await;
                assert_eq!(
                    received.unwrap(),
                    0x17,
                    "{:?} to {:?}",
                    step[from],
                    step[to]
                );
            }
        }
        // The plaintext client receives a TLS alert.
        let received = dial(&of(PeerTls::Off), &of(PeerTls::Only)).await;
        assert_ne!(received.ok(), Some(0x17));
        assert!(dial(&of(PeerTls::Only), &of(PeerTls::Off)).await.is_err());
    }

    #[tokio::test]
    async fn untrusted_or_expired_peer_certificates_are_rejected() {
        let (ours, theirs, old) = (
            tempfile::tempdir().unwrap(),
            tempfile::tempdir().unwrap(),
            tempfile::tempdir().unwrap(),
        );
        cert::make(ours.path(), &[], "client", Span::DAY).unwrap();
        cert::make(theirs.path(), &[], "client", Span::DAY).unwrap();
        cert::make(old.path(), &[], "client", -Span::HOUR).unwrap();
        let only = |dir: &tempfile::TempDir| settings(dir.path(), PeerTls::Only);
        let error = dial(&only(&theirs), &only(&ours)).await.unwrap_err();
        assert!(
            error.to_string().contains("not signed by a trusted CA"),
            "{error}"
        );
        let error = dial(&only(&old), &only(&old)).await.unwrap_err();
        assert!(error.to_string().contains("has expired"), "{error}");
        // The client trusts the server's CA, but the server does not trust the client's.
        let mut guest = only(&theirs);
        guest.tls.peer_ca = only(&ours).tls.peer_ca;
        assert!(dial(&guest, &only(&ours)).await.is_err());
    }

    #[tokio::test]
    async fn a_client_certificate_of_a_shared_ca_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        cert::make(dir.path(), &[], "client", Span::DAY).unwrap();
        let signed = |name: &str| {
            let mut config = settings(dir.path(), PeerTls::Only);
            config.tls.peer_ca = dir.path().join("ca.crt");
            config.tls.peer_cert = dir.path().join(format!("{name}.crt"));
            config.tls.peer_key = dir.path().join(format!("{name}.key"));
            config
        };
        assert_eq!(dial(&signed("node"), &signed("node")).await.unwrap(), 0x17);
        assert!(dial(&signed("client"), &signed("node")).await.is_err());
    }

    #[tokio::test]
    async fn an_open_cluster_adopts_a_secret_in_two_rolling_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let mut closed = Config::default();
        closed.security.secret_file = dir.path().join("secret");
        let secret = caucus_tls::Secret::generate().unwrap();
        std::fs::write(&closed.security.secret_file, secret.to_text()).unwrap();
        let mut adopting = closed.clone();
        (adopting.tls.peers, closed.tls.peers) = (PeerTls::Use, PeerTls::Only);
        let open = Config::default();
        for [from, to] in [
            [&open, &adopting],
            [&adopting, &closed],
            [&closed, &adopting],
            [&closed, &closed],
        ] {
            assert_eq!(dial(from, to).await.unwrap(), 0x17);
        }
        assert_ne!(dial(&open, &closed).await.ok(), Some(0x17));
    }
}
