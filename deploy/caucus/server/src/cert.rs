//! `caucus cert`: certificates for development and testing, signed by CAs in the same directory.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use caucus_process::fatal::Fatal;
use caucus_process::stderr;
use caucus_process::stdout::print_bytes;
use caucus_tls::{Identity, is_ca, names_issuer};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use time::{Duration, OffsetDateTime};

use crate::config::{PeerTls, Tls, is_host};

/// The validity of the CA, which must outlast the certificates that it signs.
const CA_VALIDITY_DAYS: i64 = 3650;
/// The time by which certificates are backdated to allow for clock skew.
const BACKDATE: Duration = Duration::DAY;

/// Generate certificates for development and testing, and CAs to sign them if none exist.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Writes ca.crt and ca.key (the signing key: keep it secret); node.crt and node.key, for the client port;\n\
 client.crt and client.key, for mutual TLS; and peer.crt and peer.key for the peer port, with their own CA in peer-ca.crt.\nA \
 cluster from `caucus init` needs none of these files.\n\nExamples:\n  caucus cert --host \
 db1.example.org,10.0.0.1 --dir certs\n  caucus server --set tls.cert=certs/node.crt --set \
 tls.key=certs/node.key\n  caucus --endpoints https://db1.example.org:7400 --cacert certs/ca.crt kv list /"
)]
pub struct Args {
    /// The directory for the certificates and keys.
    #[arg(long, default_value = "./caucus-certs", value_name = "DIR")]
    dir: PathBuf,

    /// The host names and IP addresses of the nodes, in addition to localhost and the loopback addresses.
    #[arg(long, value_delimiter = ',', value_name = "HOST")]
    host: Vec<String>,

    /// The common name of the client certificate.
    #[arg(long, default_value = "client", value_name = "NAME")]
    client: String,

    /// The validity period in days.
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
}

/// Generates the certificates and prints their paths.
pub fn run(args: &Args) -> Result<(), Fatal> {
    let valid = Duration::days(i64::from(args.days));
    make(&args.dir, &host_names(&args.host)?, &args.client, valid)?;
    let dir = args.dir.display();
    let paths =
        format!("{dir}/ca.crt {dir}/node.crt {dir}/node.key {dir}/client.crt {dir}/client.key\n");
    print_bytes(paths.as_bytes())
}

/// Checks the values of `--host`. A name with a port or a scheme would never match a host.
fn host_names(given: &[String]) -> Result<Vec<String>, Fatal> {
    let checked = |host: &String| {
        let name = host.trim_matches(['[', ']']);
        match is_host(name) {
            true => Ok(name.to_owned()),
            false => Err(Fatal::setup(format!(
                "--host: `{host}` is not a host name or an IP address; omit any scheme and port"
            ))),
        }
    };
    caucus_process::listed(given).iter().map(checked).collect()
}

/// Returns a node configuration with TLS on both ports, using the certificates in a directory.
pub(crate) fn of_nodes(dir: &Path) -> Tls {
    Tls {
        cert: dir.join("node.crt"),
        key: dir.join("node.key"),
        peers: PeerTls::Only,
        peer_cert: dir.join("peer.crt"),
        peer_key: dir.join("peer.key"),
        peer_ca: dir.join("peer-ca.crt"),
        ..crate::config::Config::default().tls
    }
}

/// Generates the certificates of a node and of a client, signed by the CAs in the directory.
pub(crate) fn make(
    dir: &Path,
    hosts: &[String],
    client: &str,
    valid: Duration,
) -> Result<(), Fatal> {
    fs::create_dir_all(dir).map_err(|error| failed(dir, error))?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now = now.map_or(0, |since| since.as_secs() as i64);
    let now = OffsetDateTime::from_unix_timestamp(now).map_err(Fatal::failed)?;
    let peer_issuer = ca_issuer(dir, "peer-ca", now)?;
    let ca_issuer = ca_issuer(dir, "ca", now)?;
    let until = now + valid;

    let mut names: Vec<String> = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).into();
    names.extend(
        hosts
            .iter()
            .filter(|host| !names.contains(host))
            .cloned()
            .collect::<Vec<_>>(),
    );
    let mut node = signed("node", names, (now, until))?;
    // A node is a server for clients and for nodes, and a client of other nodes.
    node.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    write(dir, "node", &node, &ca_issuer)?;
    write(dir, "peer", &node, &peer_issuer)?;
    let mut user = signed(client, Vec::new(), (now, until))?;
    user.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    write(dir, "client", &user, &ca_issuer)
}

fn ca_issuer(
    dir: &Path,
    name: &str,
    now: OffsetDateTime,
) -> Result<Issuer<'static, KeyPair>, Fatal> {
    let (cert, key) = (
        dir.join(format!("{name}.crt")),
        dir.join(format!("{name}.key")),
    );
    if cert.exists() || key.exists() {
        return existing_issuer(&Identity { cert, key });
    }
    let until = now + Duration::days(CA_VALIDITY_DAYS);
    let mut params = signed(
        &format!("Caucus laboratory {name}"),
        Vec::new(),
        (now, until),
    )?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let pair = KeyPair::generate().map_err(Fatal::failed)?;
    let made = params.self_signed(&pair).map_err(Fatal::failed)?;
    write_atomically(&key, &pair.serialize_pem(), true)?;
    write_atomically(&cert, &made.pem(), false)?;
    Ok(Issuer::new(params, pair))
}

fn existing_issuer(files: &Identity) -> Result<Issuer<'static, KeyPair>, Fatal> {
    let (cert, key) = files.read_ca().map_err(Fatal::setup)?;
    // Caucus trusts any certificate that it is given as a CA, so the result may still serve its purpose.
    if !is_ca(&cert) {
        stderr::write_line(&format!(
            "warning: {} is not marked as a CA (basicConstraints CA:TRUE); other TLS clients may reject the certificates that it signs",
            files.cert.display()
        ));
    }
    let pair = KeyPair::try_from(&key).map_err(|error| failed(&files.key, error))?;
    let issuer = Issuer::from_ca_cert_der(&cert, pair);
    let issuer = issuer.map_err(|error| failed(&files.cert, error))?;
    // rcgen keeps one value of each attribute of the CA's name.
    let sample = CertificateParams::default().signed_by(issuer.key(), &issuer);
    match names_issuer(sample.map_err(Fatal::failed)?.der(), &cert) {
        true => Ok(issuer),
        false => Err(failed(
            &files.cert,
            "a CA whose subject repeats an attribute, such as DC or OU, is not supported; sign with `openssl x509 -req`",
        )),
    }
}

fn signed(
    name: &str,
    hosts: Vec<String>,
    (from, until): (OffsetDateTime, OffsetDateTime),
) -> Result<CertificateParams, Fatal> {
    let mut params = CertificateParams::new(hosts).map_err(|error| {
        Fatal::setup(format!("--host: invalid host name or IP address: {error}"))
    })?;
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = (from - BACKDATE, until);
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

fn write(
    dir: &Path,
    name: &str,
    params: &CertificateParams,
    ca_issuer: &Issuer<'static, KeyPair>,
) -> Result<(), Fatal> {
    let pair = KeyPair::generate().map_err(Fatal::failed)?;
    let made: Certificate = params.signed_by(&pair, ca_issuer).map_err(Fatal::failed)?;
    write_atomically(
        &dir.join(format!("{name}.key")),
        &pair.serialize_pem(),
        true,
    )?;
    write_atomically(&dir.join(format!("{name}.crt")), &made.pem(), false)
}

/// Writes a file atomically, because nodes may be reading it.
fn write_atomically(file: &Path, text: &str, is_secret: bool) -> Result<(), Fatal> {
    // A leftover file keeps its mode, so keys and certificates must not share a temporary name.
    let new = file.with_extension(if is_secret { "key.new" } else { "new" });
    let mode = if is_secret { 0o600 } else { 0o644 };
    let mut options = fs::OpenOptions::new();
    let options = options.write(true).create(true).truncate(true).mode(mode);
    let written = options.open(&new).and_then(|mut opened| {
        opened.write_all(text.as_bytes())?;
        fs::rename(&new, file)
    });
    written.map_err(|error| failed(file, error))
}

fn failed(file: &Path, error: impl std::fmt::Display) -> Fatal {
    Fatal::setup(format!("{}: {error}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn generate(dir: &Path) -> Result<(), String> {
        make(dir, &[], "client", Duration::DAY).map_err(|fatal| fatal.message)
    }

    #[test]
    fn a_key_is_private_after_an_interrupted_run() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().unwrap();
        let leftover = dir.path().join("node.new");
        fs::write(&leftover, "").unwrap();
        fs::set_permissions(&leftover, fs::Permissions::from_mode(0o644)).unwrap();
        generate(dir.path()).unwrap();
        let key = fs::metadata(dir.path().join("node.key")).unwrap();
        assert_eq!(key.permissions().mode() & 0o077, 0);
    }

    #[test]
    fn hosts_are_trimmed_and_have_no_port() {
        let names = |list: &str| host_names(&Vec::from_iter(list.split(',').map(str::to_owned)));
        assert_eq!(
            names("a.example, *.b,[::2],10.0.0.1,").unwrap(),
            ["a.example", "*.b", "::2", "10.0.0.1"]
        );
        for host in ["10.0.0.1:7400", "[::2]:7400", "https://a", "a b"] {
            assert!(names(host).unwrap_err().message.contains(host), "{host}");
        }
    }

    #[test]
    fn an_existing_ca_is_the_certificate_of_its_key() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [ours, other] = dirs.each_ref().map(|dir| {
            generate(dir.path()).unwrap();
            fs::read(dir.path().join("ca.crt")).unwrap()
        });
        let dir = dirs[0].path();
        let files = Identity {
            cert: dir.join("ca.crt"),
            key: dir.join("ca.key"),
        };
        let (cert, key) = files.read_ca().unwrap();
        fs::write(&files.key, key.secret_der()).unwrap();
        for saved in [cert.to_vec(), [other.clone(), ours].concat()] {
            fs::write(&files.cert, saved).unwrap();
            assert_eq!(files.read_ca().unwrap().0, cert);
            assert_eq!(generate(dir), Ok(()));
        }
        fs::write(&files.cert, other).unwrap();
        assert!(generate(dir).unwrap_err().contains("does not match"));
    }

    #[test]
    fn a_ca_with_a_repeated_attribute_is_rejected() {
        let (dir, pair) = (tempfile::tempdir().unwrap(), KeyPair::generate().unwrap());
        let mut params = CertificateParams::default();
        // The custom type is another common name.
        let repeated = DnType::CustomDnType(vec![2, 5, 4, 3]);
        params.distinguished_name.push(DnType::CommonName, "one");
        params.distinguished_name.push(repeated, "two");
        let cert = params.self_signed(&pair).unwrap();
        fs::write(dir.path().join("ca.crt"), cert.pem()).unwrap();
        fs::write(dir.path().join("ca.key"), pair.serialize_pem()).unwrap();
        let error = generate(dir.path()).unwrap_err();
        assert!(error.contains("repeats an attribute"), "{error}");
    }
}
