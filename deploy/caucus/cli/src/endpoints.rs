//! The command-line options for connecting to a cluster.

mod sign_in;
mod tls;

use std::sync::OnceLock;
use std::time::Duration;

pub use caucus_process::listed;
pub use caucus_sdk::{ApiRequest, Endpoints, Error, Problem};
use caucus_sdk::{ClientConfig, ClientFiles};
use clap::error::ErrorKind;
use clap::{ArgMatches, Args, Command, FromArgMatches};

pub use self::sign_in::SignIn;
pub use self::tls::{SourceTlsArgs, TlsArgs, secret_endpoints, tls_file};
pub(crate) use self::tls::{expand_home, read_secret};
use crate::context::ContextSelection;
use crate::fatal::Fatal;
use crate::terminal::escape_line;

/// The environment variable of an option, unless it is set and empty: an empty variable counts as unset.
pub fn variable(name: &'static str) -> Option<&'static str> {
    let is_empty = std::env::var_os(name).is_some_and(|value| value.is_empty());
    (!is_empty).then_some(name)
}

/// The connection options of a cluster.
#[derive(Debug, clap::Args)]
struct ConnectionArgs {
    // This field must come first: clap discards the source of an option when it fills the option's field.
    #[command(flatten)]
    context: ContextSelection,

    /// Comma-separated node URLs, `[SCHEME://]HOST:PORT`. TLS options require https, and imply it. The command fails over if
    /// a node is down or frozen.
    #[arg(
        long,
        env = variable("CAUCUS_ENDPOINTS"),
        hide_env_values = true,
        value_delimiter = ',',
        default_value = "127.0.0.1:7400",
        value_name = "URL"
    )]
    endpoints: Vec<String>,

    /// The timeout of one request.
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = crate::times::positive)]
    timeout: Duration,

    /// Wait for a cluster that is down when the command starts.
    #[arg(long)]
    wait_for_cluster: bool,

    /// The TLS options for `https://` endpoints.
    #[command(flatten)]
    tls: TlsArgs,

    /// The credentials.
    #[command(flatten)]
    sign_in: SignIn,
}

/// The connection settings of a cluster, from options, a context or the environment.
#[derive(Debug, Clone)]
pub struct Cluster {
    /// The node URLs.
    pub endpoints: Vec<String>,
    /// The timeout of one request.
    pub timeout: Duration,
    /// Whether the command line sets that timeout.
    pub has_explicit_timeout: bool,
    /// Whether the timeout applies only once a node has responded.
    pub waits_for_cluster: bool,
    /// The TLS files for `https://` endpoints.
    pub tls: TlsArgs,
    /// The credentials.
    pub sign_in: SignIn,
}

impl FromArgMatches for Cluster {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Cluster, clap::Error> {
        let args = ConnectionArgs::from_arg_matches(matches)?;
        let mut cluster = Cluster {
            endpoints: args.endpoints,
            timeout: args.timeout,
            has_explicit_timeout: args.context.has_option("timeout"),
            waits_for_cluster: args.wait_for_cluster,
            tls: args.tls,
            sign_in: args.sign_in,
        };
        let invalid = |fatal: Fatal| {
            clap::Error::raw(ErrorKind::InvalidValue, escape_line(&fatal.message) + "\n")
        };
        args.context.apply(&mut cluster).map_err(invalid)?;
        Ok(cluster)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Cluster::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for Cluster {
    fn augment_args(command: Command) -> Command {
        let has_own_key = command
            .get_arguments()
            .any(|it| it.get_long() == Some("key"));
        let command = ConnectionArgs::augment_args(command);
        match has_own_key {
            true => command.mut_arg("tls_key", |key| key.long("tls-key").alias(None)),
            false => command,
        }
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl Cluster {
    /// Returns the endpoints, ready to send requests. Connections are opened lazily.
    pub fn connect(&self) -> Result<Endpoints, Fatal> {
        let endpoints = connect(&self.endpoints, self.timeout, &self.tls.files())?;
        let mut endpoints =
            endpoints.on_failover(|error| crate::notice!("{error}; trying another node"));
        if self.waits_for_cluster {
            endpoints = endpoints.wait_for_cluster();
        }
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

    /// Returns an SDK client, for commands that keep leases alive and hold locks.
    pub(crate) fn client(&self) -> Result<caucus_sdk::Client, Fatal> {
        Ok(caucus_sdk::Client::of(self.connect()?))
    }
}

/// Returns the endpoints without credentials. TLS files require TLS.
pub fn connect(
    bases: &[String],
    timeout: Duration,
    files: &ClientFiles,
) -> Result<Endpoints, Fatal> {
    // A command that connects again must not fail on files that are being renewed, so it keeps its first configuration.
    static FIRST: OnceLock<(ClientFiles, ClientConfig)> = OnceLock::new();
    let config = || match FIRST.get() {
        Some((loaded, config)) if loaded == files => Ok(config.clone()),
        _ => files.reloading_config().inspect(|config| {
            FIRST.get_or_init(|| (files.clone(), config.clone()));
        }),
    };
    let endpoints = Endpoints::with_tls_loader(bases, timeout, files, &config);
    let endpoints = endpoints.map(|it| it.on_warning(|text| crate::notice!("warning: {text}")));
    // A TLS error names its file.
    endpoints.map_err(|bad| match bad.is_tls() {
        true => Fatal::setup(bad.to_string()),
        false => Fatal::setup(format!("--endpoints: {bad}")),
    })
}
