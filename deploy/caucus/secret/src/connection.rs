//! The connection options of the commands that need the secret file. They always act as `root`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use caucus_cli::context::ContextSelection;
use caucus_cli::endpoints::{Cluster, SignIn, TlsArgs, tls_file, variable};
use caucus_cli::fatal::Fatal;
use caucus_cli::times;
use caucus_tls::Secret;

const NO_SECRET: &str = "this command needs the cluster's secret file: use --secret FILE, CAUCUS_SECRET, or a context that has the file";

/// The options that select a secret file.
#[derive(Debug, clap::Args)]
pub struct SecretSource {
    // This field must come first: clap discards the source of an option when it fills the option's field.
    #[command(flatten)]
    context: ContextSelection,

    /// The cluster's secret file [default: that of the context].
    #[arg(long, env = variable("CAUCUS_SECRET"), hide_env_values = true, value_name = "FILE", value_parser = tls_file())]
    secret: Option<PathBuf>,
}

impl SecretSource {
    pub(crate) fn file(&self) -> Result<PathBuf, Fatal> {
        let cluster = self.cluster(Vec::new(), None)?;
        cluster.tls.secret.ok_or_else(|| Fatal::setup(NO_SECRET))
    }

    fn cluster(&self, endpoints: Vec<String>, tls_ca: Option<PathBuf>) -> Result<Cluster, Fatal> {
        let mut cluster = Cluster {
            endpoints,
            timeout: Duration::ZERO,
            has_explicit_timeout: false,
            waits_for_cluster: false,
            tls: TlsArgs {
                tls_ca,
                secret: self.secret.clone(),
                ..TlsArgs::default()
            },
            sign_in: SignIn::default(),
        };
        self.context.apply(&mut cluster)?;
        (cluster.tls.tls_cert, cluster.tls.tls_key) = (None, None);
        cluster.sign_in = SignIn::default();
        Ok(cluster)
    }
}

/// The options that select a secret file and its cluster.
#[derive(Debug, clap::Args)]
pub struct RootConnection {
    #[command(flatten)]
    source: SecretSource,

    /// Comma-separated node URLs, `[https://]HOST:PORT` [default: those of the secret file or the context].
    #[arg(
        long,
        env = variable("CAUCUS_ENDPOINTS"),
        hide_env_values = true,
        value_delimiter = ',',
        default_value = "127.0.0.1:7400",
        hide_default_value = true,
        value_name = "URL"
    )]
    endpoints: Vec<String>,

    /// The timeout of one request.
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = times::positive)]
    timeout: Duration,

    /// Wait for a cluster that is down when the command starts.
    #[arg(long)]
    wait_for_cluster: bool,

    /// The CA certificates that verify nodes with certificates of your own.
    #[arg(long = "cacert", env = variable("CAUCUS_CACERT"), value_name = "FILE", value_parser = tls_file())]
    tls_ca: Option<PathBuf>,
}

/// A secret, and the settings that reach its cluster.
pub(crate) struct SecuredCluster {
    pub(crate) cluster: Cluster,
    pub(crate) file: PathBuf,
    pub(crate) secret: Secret,
}

impl RootConnection {
    pub(crate) fn resolve(self) -> Result<SecuredCluster, Fatal> {
        let mut cluster = self.source.cluster(self.endpoints, self.tls_ca)?;
        cluster.timeout = self.timeout;
        cluster.waits_for_cluster = self.wait_for_cluster;
        let file = cluster
            .tls
            .secret
            .clone()
            .ok_or_else(|| Fatal::setup(NO_SECRET))?;
        let secret = read(&file)?;
        Ok(SecuredCluster {
            cluster,
            file,
            secret,
        })
    }
}

pub(crate) fn read(file: &Path) -> Result<Secret, Fatal> {
    Secret::read(file).map_err(Fatal::setup)
}
