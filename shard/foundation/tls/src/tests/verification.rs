//! Revocation, session resumption, self-signed certificates, and errors that must not quote a key.

use std::sync::Arc;

use rcgen::ExtendedKeyUsagePurpose;
use rustls::HandshakeKind;
use rustls::client::Resumption;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use tokio_rustls::TlsConnector;

use super::*;

const HOST: &str = "localhost:1";

impl TestCa {
    /// A server that requires client certificates.
    fn mutual(&self, revoked: Option<PathBuf>) -> ServerFiles {
        ServerFiles {
            client_ca: Some(self.path("ca")),
            revoked,
            ..self.server(self.sign("node", 2100))
        }
    }

    /// An intermediate CA whose serial number is the length of its name.
    fn intermediate(&self, name: &str) -> TestCa {
        let mut params = ca_params(name);
        params.serial_number = Some(SerialNumber::from(name.len() as u64));
        let (key, dir) = (KeyPair::generate().unwrap(), tempfile::tempdir().unwrap());
        let cert = params.signed_by(&key, &self.issuer).unwrap();
        fs::write(dir.path().join("ca"), cert.pem()).unwrap();
        let issuer = Issuer::new(params, key);
        TestCa { dir, issuer }
    }

    fn save(&self, name: &str, cert: &rcgen::Certificate, key: &KeyPair) -> Identity {
        let identity = Identity {
            cert: self.path(&format!("{name}.crt")),
            key: self.path(&format!("{name}.key")),
        };
        fs::write(&identity.cert, cert.pem()).unwrap();
        fs::write(&identity.key, key.serialize_pem()).unwrap();
        identity
    }
}

fn ca_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn append(file: &Path, other: &Path) {
    fs::write(
        file,
        [fs::read(file).unwrap(), fs::read(other).unwrap()].concat(),
    )
    .unwrap();
}

/// The server's error for a client, or "fine".
async fn verdict(server: ServerFiles, client: ClientFiles) -> String {
    let met = connect_pair(&Acceptor::open(server).unwrap(), client, HOST).await;
    met.err().map_or("fine".to_owned(), |(server, _)| server)
}

#[tokio::test]
async fn a_revoked_intermediate_revokes_its_certificates() {
    let root = TestCa::new();
    let middle = root.intermediate("middle");
    let (chain, leaf) = (middle.sign("ann", 2100), middle.sign("carol", 2100));
    append(&chain.cert, &middle.path("ca"));
    let client = |identity: &Identity| root.client(Some(identity.clone()));
    assert_eq!(verdict(root.mutual(None), client(&chain)).await, "fine");

    let crl = root.revoke(&["middle"]);
    let error = verdict(root.mutual(Some(crl.clone())), client(&chain)).await;
    assert!(error.contains("was revoked"), "{error}");
    let trusting = ClientFiles {
        revoked: Some(crl.clone()),
        ..root.client(None)
    };
    let server = Acceptor::open(root.server(chain)).unwrap();
    let (_, error) = connect_pair(&server, trusting, HOST).await.unwrap_err();
    assert!(error.contains("was revoked"), "{error}");

    // The CA file may contain the intermediate, with or without the root.
    append(&root.path("ca"), &middle.path("ca"));
    for ca in [root.path("ca"), middle.path("ca")] {
        let server = |revoked| ServerFiles {
            client_ca: Some(ca.clone()),
            ..root.mutual(revoked)
        };
        assert_eq!(verdict(server(None), client(&leaf)).await, "fine");
        assert_ne!(
            verdict(server(Some(crl.clone())), client(&leaf)).await,
            "fine"
        );
    }
}

#[tokio::test]
async fn a_revoked_ca_revokes_its_subordinate_cas_in_the_ca_file() {
    let root = TestCa::new();
    let (middle, other) = (root.intermediate("middle"), root.intermediate("other"));
    let regional = middle.intermediate("regional");
    let issuing = regional.intermediate("issuing");
    for ca in [&issuing, &regional, &middle, &other] {
        append(&root.path("ca"), &ca.path("ca"));
    }
    let crl = root.revoke(&["middle"]);
    for (ca, is_accepted) in [(&issuing, false), (&other, true)] {
        let client = root.client(Some(ca.sign("ann", 2100)));
        assert_eq!(verdict(root.mutual(None), client.clone()).await, "fine");
        let found = verdict(root.mutual(Some(crl.clone())), client).await;
        assert_eq!(found == "fine", is_accepted, "{found}");
    }
}

#[tokio::test]
async fn all_revocation_lists_of_a_ca_are_applied() {
    let ca = TestCa::new();
    let both = ca.path("both");
    fs::copy(ca.revoke(&["ann"]), &both).unwrap();
    append(&both, &ca.revoke(&["carol"]));
    for (name, expected) in [
        ("ann", "was revoked"),
        ("carol", "was revoked"),
        ("jo", "fine"),
    ] {
        let client = ca.client(Some(ca.sign(name, 2100)));
        let found = verdict(ca.mutual(Some(both.clone())), client).await;
        assert!(found.contains(expected), "{name}: {found}");
    }
}

#[tokio::test]
async fn mutual_tls_never_resumes_a_session() {
    let ca = TestCa::new();
    let one_way = ca.server(ca.sign("plain", 2100));
    for (server, expected) in [
        (one_way, HandshakeKind::Resumed),
        (ca.mutual(None), HandshakeKind::Full),
    ] {
        let server = Acceptor::open(server).unwrap();
        let mut config = ca.client(Some(ca.sign("ann", 2100))).config().unwrap();
        config.resumption = Resumption::default();
        let connector = TlsConnector::from(Arc::new(config));
        let mut kind = None;
        for _ in 0..2 {
            let (here, there) = duplex(1 << 16);
            let connect = connector.connect("localhost".try_into().unwrap(), there);
            let (accepted, connected) = tokio::join!(server.accept(here), connect);
            let (mut accepted, mut connected) = (accepted.unwrap(), connected.unwrap());
            // Session tickets arrive with the first read.
            accepted.write_u8(1).await.unwrap();
            accepted.flush().await.unwrap();
            connected.read_u8().await.unwrap();
            kind = connected.get_ref().1.handshake_kind();
        }
        assert_eq!(kind, Some(expected));
    }
}

#[tokio::test]
async fn a_self_signed_ca_certificate_is_accepted_if_it_is_trusted() {
    let files = TestCa::new();
    let self_signed = |name: &str, until| {
        let (mut params, key) = (ca_params(name), KeyPair::generate().unwrap());
        params.not_after = date_time_ymd(until, 1, 1);
        files.save(name, &params.self_signed(&key).unwrap(), &key)
    };
    let (good, expired) = (self_signed("good", 2100), self_signed("old", 2001));
    for (presented, trusted, host, expected) in [
        (&good, &good, HOST, "fine"),
        (
            &good,
            &good,
            "elsewhere:1",
            "does not include `elsewhere`; it has localhost",
        ),
        (&expired, &expired, HOST, "has expired"),
        (
            &good,
            &expired,
            HOST,
            "is a CA certificate that is not in the CA file",
        ),
    ] {
        let server = ServerFiles {
            client_ca: Some(good.cert.clone()),
            ..files.server(presented.clone())
        };
        let client = ClientFiles {
            ca: Some(trusted.cert.clone()),
            ..files.client(Some(good.clone()))
        };
        let met = connect_pair(&Acceptor::open(server).unwrap(), client, host).await;
        let found = met.err().map_or("fine".to_owned(), |(_, client)| client);
        assert!(found.contains(expected), "{expected}: {found}");
    }
}

#[tokio::test]
async fn a_name_of_the_wrong_type_is_explained() {
    let ca = TestCa::new();
    let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
    params.subject_alt_names = vec![
        rcgen::SanType::DnsName("127.0.0.1".try_into().unwrap()),
        rcgen::SanType::URI("localhost".try_into().unwrap()),
    ];
    let identity = ca.save("node", &params.signed_by(&key, &ca.issuer).unwrap(), &key);
    let server = Acceptor::open(ca.server(identity)).unwrap();
    for (host, expected) in [
        (
            "127.0.0.1:1",
            "as a DNS name; reissue it with `IP:127.0.0.1`",
        ),
        (HOST, "reissue it with `DNS:localhost`"),
    ] {
        let (_, error) = connect_pair(&server, ca.client(None), host)
            .await
            .unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn both_sides_name_a_missing_extended_key_usage() {
    let ca = TestCa::new();
    let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let identity = ca.save("ann", &params.signed_by(&key, &ca.issuer).unwrap(), &key);
    let server = Acceptor::open(ca.mutual(None)).unwrap();
    let (server, client) = connect_pair(&server, ca.client(Some(identity)), HOST)
        .await
        .unwrap_err();
    assert!(
        server.contains("clientAuth") && client.contains("clientAuth"),
        "{server}, {client}"
    );
}

#[test]
fn errors_never_quote_a_private_key() {
    let ca = TestCa::new();
    let good = ca.sign("node", 2100);
    let pem = fs::read_to_string(&good.key).unwrap();
    let body = pem.lines().nth(1).unwrap();
    let file = ca.path("mangled");
    for (text, expected) in [
        (pem.replace('\n', "\\n"), "real line breaks"),
        (pem.replace('\n', " "), "line breaks"),
        (pem.replace("-----END", "END"), "PEM section"),
        (pem[..pem.find("-----END").unwrap()].to_owned(), "truncated"),
    ] {
        fs::write(&file, text).unwrap();
        // A combined file is also read as the certificate.
        for (cert, key) in [(&good.cert, &file), (&file, &good.key)] {
            let (cert, key) = (cert.clone(), key.clone());
            let error = ca
                .client(Some(Identity { cert, key }))
                .config()
                .unwrap_err()
                .to_string();
            let is_described = error.contains(expected) || error.contains("truncated");
            assert!(
                error.starts_with(file.to_str().unwrap()) && is_described,
                "{error}"
            );
            assert!(
                !error.contains(&body[..20]) && !error.contains("45, 45"),
                "{error}"
            );
        }
    }
    let inline = Identity {
        key: pem.clone().into(),
        ..good
    };
    let error = ca.client(Some(inline)).config().unwrap_err().to_string();
    assert!(
        error.contains("PEM data") && !error.contains(&body[..20]),
        "{error}"
    );
}

#[test]
fn short_der_files_are_read_and_a_bad_file_is_named() {
    let ca = TestCa::new();
    let (identity, crl) = (ca.sign("ann", 2100), ca.revoke(&[]));
    let key = PrivateKeyDer::from_pem_file(&identity.key).unwrap();
    let list = CertificateRevocationListDer::from_pem_file(&crl).unwrap();
    assert!(key.secret_der().len() < 256 && list.len() < 256);
    fs::write(&identity.key, key.secret_der()).unwrap();
    fs::write(&crl, &list).unwrap();
    let files = ClientFiles {
        revoked: Some(crl.clone()),
        ..ca.client(Some(identity.clone()))
    };
    files.config().unwrap();

    let cert = CertificateDer::from_pem_file(&identity.cert).unwrap();
    for (file, broken) in [(&identity.cert, &cert[..99]), (&crl, &list[..99])] {
        fs::write(file, broken).unwrap();
        let error = files.config().unwrap_err().to_string();
        assert!(
            error.starts_with(file.to_str().unwrap()) && error.contains("X.509"),
            "{error}"
        );
    }
}
