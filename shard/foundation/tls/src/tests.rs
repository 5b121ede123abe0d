mod renewal;
mod secret;
mod verification;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer,
    KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber, date_time_ymd,
};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

use crate::{Acceptor, ClientFiles, Connector, Identity, ServerFiles, Version, explain};

/// A test CA and the certificates that it has signed, stored in files.
struct TestCa {
    dir: TempDir,
    issuer: Issuer<'static, KeyPair>,
}

impl TestCa {
    fn new() -> TestCa {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params
            .distinguished_name
            .push(DnType::CommonName, "test CA");
        let key = KeyPair::generate().unwrap();
        let dir = tempfile::tempdir().unwrap();
        fs::write(
            dir.path().join("ca"),
            params.self_signed(&key).unwrap().pem(),
        )
        .unwrap();
        TestCa {
            issuer: Issuer::new(params, key),
            dir,
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Signs a certificate for `localhost` with a common name, using the name's length as the serial number.
    fn sign(&self, name: &str, until: i32) -> Identity {
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.serial_number = Some(SerialNumber::from(name.len() as u64));
        params.not_after = date_time_ymd(until, 1, 1);
        let key = KeyPair::generate().unwrap();
        let cert = params.signed_by(&key, &self.issuer).unwrap();
        let identity = Identity {
            cert: self.path(&format!("{name}.crt")),
            key: self.path(&format!("{name}.key")),
        };
        fs::write(&identity.cert, cert.pem()).unwrap();
        fs::write(&identity.key, key.serialize_pem()).unwrap();
        identity
    }

    /// Writes a CRL that revokes the certificates with these names.
    fn revoke(&self, names: &[&str]) -> PathBuf {
        let revoked = |name: &&str| RevokedCertParams {
            serial_number: SerialNumber::from(name.len() as u64),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(2200, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: names.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let file = self.path("revoked");
        fs::write(&file, list.signed_by(&self.issuer).unwrap().pem().unwrap()).unwrap();
        file
    }

    fn server(&self, identity: Identity) -> ServerFiles {
        ServerFiles {
            identity: Some(identity),
            issued: None,
            is_for_peers: false,
            client_ca: None,
            revoked: None,
            client_names: Vec::new(),
            oldest: Version::Tls12,
            protocols: Vec::new(),
        }
    }

    fn client(&self, identity: Option<Identity>) -> ClientFiles {
        ClientFiles {
            ca: Some(self.path("ca")),
            revoked: None,
            identity,
            issued: None,
        }
    }
}

/// Connects a client to a server. On failure, returns the server's and the client's error messages.
async fn connect_pair(
    server: &Acceptor,
    client: ClientFiles,
    host: &str,
) -> Result<(), (String, String)> {
    let client = Connector::open(client, Vec::new()).unwrap();
    let (here, there) = duplex(1 << 16);
    let serve = async {
        let mut stream = server.accept(here).await?;
        stream.write_all(b"hello").await?;
        stream.flush().await
    };
    let request = async {
        let mut stream = client.connect(host, there).await?;
        let mut reply_byte = [0; 5];
        stream.read_exact(&mut reply_byte).await.map(|_| ())
    };
    let word = |ended: std::io::Result<()>| match ended {
        Ok(()) => "fine".to_owned(),
        Err(error) => explain(&error).unwrap_or_else(|| error.to_string()),
    };
    match tokio::join!(serve, request) {
        (Ok(()), Ok(())) => Ok(()),
        (server, client) => Err((word(server), word(client))),
    }
}

#[tokio::test]
async fn valid_client_certificate_is_accepted_and_others_are_rejected() {
    let authority = TestCa::new();
    let node = authority.sign("node", 2100);
    let open = |files| Acceptor::open(files).unwrap();
    let server = open(authority.server(node.clone()));
    assert_eq!(
        connect_pair(&server, authority.client(None), "localhost:1").await,
        Ok(())
    );

    let wants = ServerFiles {
        client_ca: Some(authority.path("ca")),
        client_names: vec!["ann".to_owned()],
        revoked: Some(authority.revoke(&["revoked"])),
        ..authority.server(node)
    };
    let server = open(wants);
    let shows = |name: &str, until| authority.client(Some(authority.sign(name, until)));
    assert_eq!(
        connect_pair(&server, shows("ann", 2100), "localhost:1").await,
        Ok(())
    );
    let stranger = TestCa::new();
    let strange = ClientFiles {
        identity: Some(stranger.sign("ann", 2100)),
        ..authority.client(None)
    };
    for (client, message) in [
        (authority.client(None), "presented no certificate"),
        (shows("eve", 2100), "the allowed names are ann"),
        (shows("ann", 2001), "has expired"),
        (shows("revoked", 2100), "was revoked"),
        (strange, "not signed by a trusted CA"),
    ] {
        let (server, client) = connect_pair(&server, client, "localhost:1")
            .await
            .unwrap_err();
        assert!(server.contains(message), "{message}: {server}, {client}");
        assert_ne!(client, "fine", "{message}");
    }
}

#[tokio::test]
async fn client_rejects_invalid_server_certificates() {
    let authority = TestCa::new();
    let stranger = TestCa::new();
    let server = |identity| Acceptor::open(authority.server(identity)).unwrap();
    let good = server(authority.sign("node", 2100));
    let old = server(authority.sign("old", 2001));
    let revoked = ClientFiles {
        revoked: Some(authority.revoke(&["node"])),
        ..authority.client(None)
    };
    for (server, client, host, message) in [
        (
            &good,
            stranger.client(None),
            "localhost:1",
            "not signed by a trusted CA",
        ),
        (&good, authority.client(None), "elsewhere:1", "isn't valid"),
        (&old, authority.client(None), "localhost:1", "has expired"),
        (&good, revoked, "localhost:1", "was revoked"),
    ] {
        let (_, client) = connect_pair(server, client, host).await.unwrap_err();
        assert!(client.contains(message), "{message}: {client}");
    }
}

#[tokio::test(start_paused = true)]
async fn changed_files_apply_to_new_connections() {
    let (first, second) = (TestCa::new(), TestCa::new());
    let identity = first.sign("node", 2100);
    let server = Acceptor::open(first.server(identity.clone())).unwrap();
    let replace = |file: &Path, by: &Path| {
        let new = file.with_extension("new");
        fs::copy(by, &new)
            .and_then(|_| fs::rename(new, file))
            .unwrap();
    };
    let other = second.sign("node", 2100);
    // A partial update is ignored, because the certificate does not match the key.
    replace(&identity.cert, &other.cert);
    tokio::time::advance(Duration::from_secs(2)).await;
    assert_eq!(
        connect_pair(&server, first.client(None), "localhost:1").await,
        Ok(())
    );
    replace(&identity.key, &other.key);
    tokio::time::advance(Duration::from_secs(2)).await;
    assert_eq!(
        connect_pair(&server, second.client(None), "localhost:1").await,
        Ok(())
    );
}

#[tokio::test]
async fn certificate_files_may_use_any_common_encoding() {
    let authority = TestCa::new();
    let identity = authority.sign("node", 2100);
    let pem = fs::read_to_string(&identity.cert).unwrap();
    let ca = fs::read_to_string(authority.path("ca")).unwrap();
    let wide = format!("\u{feff}{pem}");
    let wide: Vec<u8> = wide.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let lines: String = pem
        .lines()
        .filter(|line| !line.starts_with("-----"))
        .collect();
    assert!(!lines.is_empty());
    for saved in [
        pem.replace('\n', "\r\n").into_bytes(),
        format!("\u{feff}subject: node\n{pem}").into_bytes(),
        wide,
        // The CA certificate comes first.
        format!("{ca}{pem}").into_bytes(),
    ] {
        fs::write(&identity.cert, saved).unwrap();
        let server = Acceptor::open(authority.server(identity.clone())).unwrap();
        assert_eq!(
            connect_pair(&server, authority.client(None), "localhost:1").await,
            Ok(())
        );
    }
}

#[test]
fn error_names_the_invalid_file() {
    let authority = TestCa::new();
    let (one, other) = (authority.sign("one", 2100), authority.sign("other", 2100));
    let refused = |cert: &Path, key: &Path| {
        let identity = Identity {
            cert: cert.to_owned(),
            key: key.to_owned(),
        };
        Acceptor::open(authority.server(identity))
            .unwrap_err()
            .to_string()
    };
    let locked = authority.path("locked");
    let begin =
        "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAA==\n-----END ENCRYPTED PRIVATE KEY-----\n";
    fs::write(&locked, begin).unwrap();
    for (message, file, why) in [
        (
            refused(&one.cert, &other.key),
            &other.key,
            "does not match the certificate",
        ),
        (
            refused(&one.key, &one.key),
            &one.key,
            "no certificate found",
        ),
        (
            refused(&one.cert, &one.cert),
            &one.cert,
            "no private key found",
        ),
        (refused(&one.cert, &locked), &locked, "the key is encrypted"),
        (
            refused(&authority.path("x"), &one.key),
            &authority.path("x"),
            "No such file",
        ),
    ] {
        let file = file.display().to_string();
        assert!(
            message.starts_with(&file) && message.contains(why),
            "{message}"
        );
    }
}

#[test]
fn all_certificates_of_a_concatenated_file_are_read() {
    let cas = [TestCa::new(), TestCa::new()];
    let [one, two] = cas
        .each_ref()
        .map(|ca| fs::read_to_string(ca.path("ca")).unwrap());
    let read = |bytes: &[u8]| crate::files::certificates(Path::new("ca"), &|_| Ok(bytes.to_vec()));
    let both = read(format!("{one}{two}").as_bytes()).unwrap();
    assert_eq!(both.len(), 2);
    let wide = |text: &str| {
        text.encode_utf16()
            .flat_map(u16::to_be_bytes)
            .collect::<Vec<_>>()
    };
    for saved in [
        format!("{}{two}", one.trim_end()).into_bytes(),
        format!("{} {two}", one.trim_end()).into_bytes(),
        format!("\u{feff}{one}\u{feff}{two}").into_bytes(),
        format!("{one}    {}", two.replace('\n', "\r\n    ")).into_bytes(),
        format!("{}\u{feff}{two}", one.trim_end()).into_bytes(),
        format!("subject: Zürich\n{one}\u{200b}{two}").into_bytes(),
        wide(&format!("\u{feff}{one}\u{feff}{two}")),
    ] {
        assert_eq!(read(&saved).unwrap(), both);
    }
    // A file that is not valid text yields none of its certificates.
    for saved in [
        wide(&format!("{one}{two}")),
        [one.clone().into_bytes(), wide(&format!("\u{feff}{two}"))].concat(),
        [b"subject: Z\xfcrich\n", one.as_bytes()].concat(),
    ] {
        let message = read(&saved).unwrap_err().to_string();
        assert!(message.starts_with("ca: "), "{message}");
        assert!(message.ends_with("convert the file to UTF-8"), "{message}");
    }
    let commented = format!("{one}# {}", two.replace('\n', "\n# "));
    assert_eq!(read(commented.as_bytes()).unwrap(), both[..1]);
    for container in [
        &b"-----BEGIN PKCS7-----\nAA==\n-----END PKCS7-----\n"[..],
        b"\x30\x82\x01\x00\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x02",
    ] {
        assert!(read(container).unwrap_err().to_string().contains("PKCS#7"));
    }
}

#[test]
fn an_endless_file_is_refused() {
    let files = ClientFiles {
        ca: Some("/dev/zero".into()),
        ..ClientFiles::default()
    };
    let error = files.config().unwrap_err().to_string();
    assert_eq!(error, "/dev/zero: the file is larger than 256 MiB");
}

#[test]
fn a_future_certificate_differs_from_an_expired_one() {
    let ca = TestCa::new();
    let identity = ca.sign("ann", 2100);
    let check = |year| identity.check_dates(date_time_ymd(year, 1, 1).unix_timestamp());
    assert!(
        check(1971)
            .unwrap_err()
            .to_string()
            .contains("not valid yet")
    );
    assert!(check(2030).is_ok());
    assert!(check(2101).unwrap_err().to_string().contains("has expired"));
}

#[test]
fn der_and_combined_files_yield_the_same_sections() {
    let ca = TestCa::new();
    let identity = ca.sign("ann", 2100);
    let sections = |cert: &Path, key: &Path| {
        let identity = Identity {
            cert: cert.to_owned(),
            key: key.to_owned(),
        };
        ca.client(Some(identity)).sections().unwrap()
    };
    let clean = sections(&identity.cert, &identity.key);
    assert_eq!(
        clean.each_ref().map(|it| (it.len(), it[0].0)),
        [(1, "CERTIFICATE"), (1, "CERTIFICATE"), (1, "PRIVATE KEY")]
    );
    let combined = ca.path("combined");
    let parts = [&identity.key, &identity.cert].map(|file| fs::read(file).unwrap());
    fs::write(&combined, parts.concat()).unwrap();
    assert_eq!(sections(&combined, &combined), clean);
    fs::write(&identity.cert, &clean[1][0].1).unwrap();
    fs::write(&identity.key, &clean[2][0].1).unwrap();
    assert_eq!(sections(&identity.cert, &identity.key), clean);
}

#[test]
fn pem_in_base64_is_named_and_never_quoted() {
    let encoded = "LS0tLS1CRUdJTiBQUklWQVRFIEtFWS0tLS0tCg==";
    let error = |name: &str| {
        let read = crate::files::certificates(Path::new(name), &|_| Ok(encoded.into()));
        read.unwrap_err().to_string()
    };
    assert!(error("ca").contains("`base64 -d FILE`"));
    assert!(!error(encoded).contains(encoded));
}
