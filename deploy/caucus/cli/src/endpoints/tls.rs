//! The options that name certificate and key files.

use std::path::{Path, PathBuf};
use std::sync::Once;

use caucus_sdk::{ClientFiles, Identity};
use caucus_tls::{CertificateHolder, Issued, Secret};
use clap::builder::{PathBufValueParser, TypedValueParser};

use super::variable;
use crate::clock::unix_ms;
use crate::fatal::Fatal;

/// The certificate and key files for TLS endpoints.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct TlsArgs {
    /// The cluster's secret file, which has its CA and its default endpoints. Without --user or --cert, act as root.
    #[arg(long, env = variable("CAUCUS_SECRET"), hide_env_values = true, value_name = "FILE", value_parser = tls_file())]
    pub secret: Option<PathBuf>,

    /// For https: the CA certificates that verify the nodes [default: the system's trust store].
    #[arg(long = "cacert", env = variable("CAUCUS_CACERT"), value_name = "FILE", value_parser = tls_file())]
    pub tls_ca: Option<PathBuf>,

    /// For https: the client certificate for mutual TLS.
    #[arg(
        long = "cert",
        env = variable("CAUCUS_CERT"),
        value_name = "FILE",
        value_parser = tls_file(),
        requires = "tls_key"
    )]
    pub tls_cert: Option<PathBuf>,

    /// For https: the private key of --cert.
    #[arg(
        long = "key",
        alias = "tls-key",
        env = variable("CAUCUS_KEY"),
        hide_env_values = true,
        value_name = "FILE",
        value_parser = tls_file(),
        requires = "tls_cert"
    )]
    pub tls_key: Option<PathBuf>,
}

impl TlsArgs {
    /// Returns the files in the form that the TLS client takes.
    pub fn files(&self) -> ClientFiles {
        // A node ignores the certificate of a request that has a password.
        let holder = CertificateHolder::Root;
        ClientFiles {
            issued: self.secret.clone().map(|secret| Issued { secret, holder }),
            ..client_files([&self.tls_ca, &self.tls_cert, &self.tls_key])
        }
    }
}

pub(crate) fn read_secret(file: &Path) -> Result<Secret, Fatal> {
    Secret::read(file).map_err(Fatal::setup)
}

/// Returns the URLs of a secret file's initial nodes.
pub fn secret_endpoints(secret: &Secret) -> Vec<String> {
    let nodes = secret.nodes.iter();
    Vec::from_iter(nodes.map(|node| format!("https://{}", node.client)))
}

/// The certificate and key files for the store that `--from` names.
#[derive(Debug, clap::Args)]
pub struct SourceTlsArgs {
    /// For https in --from: the CA certificates that verify the source [default: the system's trust store].
    #[arg(long, value_name = "FILE", value_parser = tls_file())]
    from_cacert: Option<PathBuf>,

    /// For https in --from: the client certificate for mutual TLS.
    #[arg(long, value_name = "FILE", value_parser = tls_file(), requires = "from_key")]
    from_cert: Option<PathBuf>,

    /// The private key of --from-cert.
    #[arg(long, value_name = "FILE", value_parser = tls_file(), requires = "from_cert")]
    from_key: Option<PathBuf>,
}

impl SourceTlsArgs {
    /// Returns the files in the form that the TLS client takes.
    pub fn files(&self) -> ClientFiles {
        client_files([&self.from_cacert, &self.from_cert, &self.from_key])
    }
}

/// Builds the client's TLS files from three options: the CA, a certificate and its key. Warns if the certificate is
/// outside its validity period, because a server's alert does not say on which side.
fn client_files([ca, cert, key]: [&Option<PathBuf>; 3]) -> ClientFiles {
    static WARNING: Once = Once::new();
    let identity = cert.clone().zip(key.clone());
    let identity = identity.map(|(cert, key)| Identity { cert, key });
    let now_s = (unix_ms() / 1000) as i64;
    if let Some(Err(error)) = identity.as_ref().map(|it| it.check_dates(now_s)) {
        WARNING.call_once(|| crate::notice!("warning: {error}"));
    }
    ClientFiles {
        ca: ca.clone(),
        revoked: None,
        identity,
        issued: None,
    }
}

/// Returns the parser of a file name. A shell does not expand `~` after `--cacert=` or within quotes.
pub fn tls_file() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().map(|file| expand_home(&file))
}

/// Replaces a leading `~` with the home directory.
pub(crate) fn expand_home(file: &Path) -> PathBuf {
    match (file.strip_prefix("~"), std::env::home_dir()) {
        (Ok(rest), Some(home)) => home.join(rest),
        _ => file.to_owned(),
    }
}
