//! Addresses of the cluster, as the command line says them.

mod sign_in;

use std::path::PathBuf;
use std::time::Duration;

pub use caucus_sdk::{Ask, Endpoints, Error, Problem};
use caucus_sdk::{ClientFiles, Identity};

pub use self::sign_in::SignIn;
use crate::fatal::Fatal;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The environment variable of an option, unless it is set and empty: an empty variable counts as unset.
pub fn variable(name: &'static str) -> Option<&'static str> {
    let is_empty = std::env::var_os(name).is_some_and(|value| value.is_empty());
    (!is_empty).then_some(name)
}

/// The addresses of the cluster.
#[derive(Debug, Clone, clap::Args)]
pub struct Cluster {
    /// Nodes of the cluster, `http://HOST:PORT`, separated by commas. The command fails over if a node is down or frozen.
    #[arg(
        long,
        env = variable("CAUCUS_ENDPOINTS"),
        hide_env_values = true,
        value_delimiter = ',',
        default_value = "http://127.0.0.1:7400",
        value_name = "URL"
    )]
    pub endpoints: Vec<String>,

    /// Time for one request, in seconds.
    #[arg(long, default_value_t = 10, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    pub timeout: u64,

    /// For `https://`.
    #[command(flatten)]
    pub tls: TlsArgs,

    /// Who asks.
    #[command(flatten)]
    pub sign_in: SignIn,
}

/// Files for endpoints that speak TLS.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct TlsArgs {
    /// For https: the authorities that may have signed the nodes' certificates [default: those that this machine trusts].
    #[arg(long = "cacert", env = variable("CAUCUS_CACERT"), value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,

    /// For https: the certificate to show to nodes that want one.
    #[arg(
        long = "cert",
        env = variable("CAUCUS_CERT"),
        value_name = "FILE",
        requires = "tls_key"
    )]
    pub tls_cert: Option<PathBuf>,

    /// For https: the private key of --cert.
    #[arg(
        long = "key",
        env = variable("CAUCUS_KEY"),
        hide_env_values = true,
        value_name = "FILE",
        requires = "tls_cert"
    )]
    pub tls_key: Option<PathBuf>,
}

impl TlsArgs {
    /// The same for a client.
    pub fn files(&self) -> ClientFiles {
        client_files([&self.tls_ca, &self.tls_cert, &self.tls_key])
    }
}

/// What three options name: authorities, a certificate and its key.
pub fn client_files([ca, cert, key]: [&Option<PathBuf>; 3]) -> ClientFiles {
    let identity = cert.clone().zip(key.clone());
    ClientFiles {
        ca: ca.clone(),
        revoked: None,
        identity: identity.map(|(cert, key)| Identity { cert, key }),
    }
}

impl Cluster {
    /// Ready to send; nothing is connected yet.
    pub fn connect(&self) -> Result<Endpoints, Fatal> {
        let timeout = Duration::from_secs(self.timeout);
        let endpoints = connect(&self.endpoints, timeout, &self.tls.files())?;
        Ok(match self.credentials(&endpoints)? {
            Some((user, password)) => endpoints.signed_in(&user, &password),
            None => endpoints,
        })
    }

    /// The user name and password from the options, the URLs of `endpoints` or the environment.
    pub fn credentials(&self, endpoints: &Endpoints) -> Result<Option<(String, String)>, Fatal> {
        let credentials = self.sign_in.resolve(endpoints.url_credentials())?;
        Ok(credentials.map(|(user, password)| (user.to_owned(), password.to_owned())))
    }

    /// The same for what keeps leases alive and holds locks.
    pub(crate) fn client(&self) -> Result<caucus_sdk::Client, Fatal> {
        Ok(caucus_sdk::Client::of(self.connect()?))
    }
}

/// Endpoints as people list them: with spaces, and a comma at the end.
pub fn listed(endpoints: &[String]) -> Vec<String> {
    let endpoints = endpoints.iter().map(|endpoint| endpoint.trim());
    let endpoints = endpoints.filter(|endpoint| !endpoint.is_empty());
    endpoints.map(str::to_owned).collect()
}

fn connect(bases: &[String], timeout: Duration, files: &ClientFiles) -> Result<Endpoints, Fatal> {
    let endpoints = Endpoints::with_tls(bases, timeout, files);
    // A TLS error names its file.
    endpoints.map_err(|bad| match bad.is_tls() {
        true => Fatal::setup(bad.to_string()),
        false => Fatal::setup(format!("--endpoints: {bad}")),
    })
}

/// The nodes of a development cluster.
pub fn of_dev(urls: impl Iterator<Item = String>, files: &ClientFiles) -> Result<Endpoints, Fatal> {
    connect(&urls.collect::<Vec<_>>(), PROBE_TIMEOUT, files)
}

impl From<Error> for Fatal {
    fn from(error: Error) -> Self {
        Fatal::failed(error)
    }
}

impl From<caucus_sdk::BadHeader> for Fatal {
    fn from(bad: caucus_sdk::BadHeader) -> Self {
        Fatal::setup(bad.to_string())
    }
}
