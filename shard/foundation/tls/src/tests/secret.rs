//! Certificates from a secret file, and the end of connections whose certificates lose their trust.

use tokio::io::DuplexStream;
use tokio_rustls::TlsStream;

use super::*;
use crate::{CertificateHolder, Issued, Revocable, Secret};

const HOST: &str = "localhost:1";

struct SecretFile(TempDir);

impl SecretFile {
    fn new(secret: &Secret) -> SecretFile {
        let file = SecretFile(tempfile::tempdir().unwrap());
        file.replace(secret);
        file
    }

    fn path(&self) -> PathBuf {
        self.0.path().join("cluster.secret")
    }

    fn replace(&self, secret: &Secret) {
        let new = self.0.path().join("new");
        fs::write(&new, secret.to_text()).unwrap();
        fs::rename(new, self.path()).unwrap();
    }

    fn client(&self, holder: CertificateHolder) -> ClientFiles {
        let secret = self.path();
        ClientFiles {
            issued: Some(Issued { secret, holder }),
            ..ClientFiles::default()
        }
    }

    fn server(&self, holder: CertificateHolder) -> Acceptor {
        let files = ServerFiles {
            identity: None,
            is_for_peers: holder == peer(),
            issued: self.client(holder).issued,
            client_ca: None,
            revoked: None,
            client_names: Vec::new(),
            oldest: Version::Tls12,
            protocols: Vec::new(),
        };
        Acceptor::open(files).unwrap()
    }

    /// Writes the files of an application.
    fn application(&self) -> ClientFiles {
        let secret = Secret::read(&self.path()).unwrap();
        let pem = secret.issue_user("app", Duration::from_hours(1)).unwrap();
        let [ca, cert, key] = ["ca", "cert", "key"].map(|name| self.0.path().join(name));
        fs::write(&ca, secret.client_ca()).unwrap();
        fs::write(&cert, pem.chain).unwrap();
        fs::write(&key, pem.key).unwrap();
        ClientFiles {
            ca: Some(ca),
            identity: Some(Identity { cert, key }),
            ..ClientFiles::default()
        }
    }
}

fn peer() -> CertificateHolder {
    CertificateHolder::Peer(vec!["localhost".to_owned()])
}

fn server() -> CertificateHolder {
    CertificateHolder::Server(vec!["localhost".to_owned()])
}

/// Returns a secret before, during and after a rotation.
fn rotation() -> [Secret; 3] {
    let before = Secret::generate().unwrap();
    let mut during = before.clone();
    during.start_rotation().unwrap();
    let mut after = during.clone();
    after.finish_rotation();
    [before, during, after]
}

type ConnectionEnd = Revocable<TlsStream<DuplexStream>>;

async fn open(acceptor: &Acceptor, connector: &Connector) -> (ConnectionEnd, ConnectionEnd) {
    let (here, there) = duplex(1 << 16);
    tokio::try_join!(
        acceptor.accept(here),
        connector.connect_revocable(HOST, there)
    )
    .unwrap()
}

/// Whether a waiting read fails within ten seconds of the paused clock.
async fn is_closed(end: &mut ConnectionEnd, enforcer: impl Future<Output = ()>) -> bool {
    tokio::select! {
        read = end.read_u8() => read.is_err(),
        _ = tokio::time::timeout(Duration::from_secs(10), enforcer) => false,
    }
}

#[tokio::test]
async fn only_adjacent_steps_of_a_rotation_accept_each_other() {
    let files = rotation().map(|secret| SecretFile::new(&secret));
    for (from, client) in files.iter().enumerate() {
        for (to, node) in files.iter().enumerate() {
            let application = client.application();
            // An application that follows the rotation trusts only the new CA.
            let is_adjacent = from.abs_diff(to) < 2;
            for (holder, client, expected) in [
                (peer(), client.client(peer()), is_adjacent),
                (
                    server(),
                    client.client(CertificateHolder::Root),
                    is_adjacent,
                ),
                (server(), application, is_adjacent && (from, to) != (1, 0)),
            ] {
                let result = connect_pair(&node.server(holder.clone()), client, HOST).await;
                assert_eq!(
                    result.is_ok(),
                    expected,
                    "{from} to {to}, {holder:?}: {result:?}"
                );
            }
        }
    }
}

#[tokio::test]
async fn clusters_with_one_client_ca_share_applications_but_no_nodes() {
    let [primary, rotating, _] = rotation();
    let mut standby = Secret::generate().unwrap();
    assert!(!rotating.succeeds(&standby));
    standby.share_client_ca(&primary);
    assert!(rotating.succeeds(&standby) && !primary.succeeds(&standby));
    let (primary, standby) = (SecretFile::new(&primary), SecretFile::new(&standby));
    let (clients, peers) = (standby.server(server()), standby.server(peer()));
    assert!(
        connect_pair(&clients, primary.application(), HOST)
            .await
            .is_ok()
    );
    assert!(
        connect_pair(&peers, primary.client(peer()), HOST)
            .await
            .is_err()
    );
}

#[tokio::test]
async fn only_nodes_reach_the_peer_port() {
    let file = SecretFile::new(&Secret::generate().unwrap());
    let port = file.server(peer());
    let trusting = |identity| ClientFiles {
        identity,
        ..file.client(peer())
    };
    assert!(connect_pair(&port, trusting(None), HOST).await.is_ok());
    let application = trusting(file.application().identity);
    assert!(connect_pair(&port, application, HOST).await.is_err());

    let anonymous = Connector::unverified(Vec::new()).unwrap();
    for (port, is_accepted) in [(port, false), (file.server(server()), true)] {
        let (here, there) = duplex(1 << 16);
        let (accepted, _) = tokio::join!(port.accept(here), anonymous.connect(HOST, there));
        assert_eq!(accepted.is_ok(), is_accepted);
    }
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_rotation_closes_both_ends_of_old_connections() {
    let [before, during, after] = rotation();
    let (old, node) = (SecretFile::new(&before), SecretFile::new(&before));
    let connector = |file: &SecretFile| Connector::open(file.client(peer()), Vec::new()).unwrap();
    let (acceptor, dialer) = (node.server(peer()), connector(&node));
    let (mut inbound, _old_client) = open(&acceptor, &connector(&old)).await;
    let (_old_server, mut outbound) = open(&old.server(peer()), &dialer).await;

    node.replace(&during);
    assert!(!is_closed(&mut inbound, acceptor.enforce_revocations()).await);
    assert!(!is_closed(&mut outbound, dialer.enforce_revocations()).await);
    assert!(acceptor.secret().unwrap().is_rotating);
    let (mut current, _client) = open(&acceptor, &dialer).await;

    node.replace(&after);
    assert!(is_closed(&mut inbound, acceptor.enforce_revocations()).await);
    assert!(is_closed(&mut outbound, dialer.enforce_revocations()).await);
    assert!(inbound.write_u8(1).await.is_err());
    assert!(!is_closed(&mut current, acceptor.enforce_revocations()).await);
}

#[tokio::test(start_paused = true)]
async fn a_revocation_closes_only_the_connections_of_that_certificate() {
    let ca = TestCa::new();
    let files = ServerFiles {
        client_ca: Some(ca.path("ca")),
        revoked: Some(ca.revoke(&[])),
        ..ca.server(ca.sign("server", 2200))
    };
    let acceptor = Acceptor::open(files).unwrap();
    let connector =
        |name| Connector::open(ca.client(Some(ca.sign(name, 2200))), Vec::new()).unwrap();
    let (mut revoked, _ann) = open(&acceptor, &connector("ann")).await;
    let (mut kept, _bert) = open(&acceptor, &connector("bert")).await;
    ca.revoke(&["ann"]);
    assert!(is_closed(&mut revoked, acceptor.enforce_revocations()).await);
    assert!(!is_closed(&mut kept, acceptor.enforce_revocations()).await);
}

#[tokio::test(start_paused = true)]
async fn a_node_renews_its_certificate() {
    let file = SecretFile::new(&Secret::generate().unwrap());
    let acceptor = file.server(server());
    let connector = Connector::open(file.client(CertificateHolder::Root), Vec::new()).unwrap();
    let mut leaves = Vec::new();
    for minutes in [0, 1, 10] {
        tokio::time::advance(Duration::from_mins(minutes)).await;
        let (_, client) = open(&acceptor, &connector).await;
        leaves.push(client.get_ref().1.peer_certificates().unwrap()[0].clone());
    }
    assert!(leaves[0] == leaves[1] && leaves[1] != leaves[2]);
}

#[test]
fn a_damaged_file_is_refused_without_a_quotation() {
    let [_, secret, _] = rotation();
    let (file, text) = (SecretFile::new(&secret), secret.to_text());
    let lines = Vec::from_iter(text.lines());
    let truncated = (0..lines.len()).map(|count| lines[..count].join("\n"));
    for damaged in truncated.chain([text.replace("key = ", ""), text.replace("MIG", "M!G")]) {
        fs::write(file.path(), damaged).unwrap();
        let error = Secret::read(&file.path()).unwrap_err().to_string();
        assert!(
            error.contains("caucus init") && !error.contains("MIG"),
            "{error}"
        );
    }
    fs::write(
        file.path(),
        format!("\u{feff}{}", text.replace('\n', "\r\n")),
    )
    .unwrap();
    let read = Secret::read(&file.path()).unwrap();
    assert_eq!(read.fingerprint().unwrap(), secret.fingerprint().unwrap());
}
