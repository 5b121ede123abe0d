//! `caucus credentials`: an application's user, role and files.
//!
//! Every check precedes the first change. A password is stored before the cluster learns it, so a repeated command
//! completes an interrupted one.

mod account;
mod directory;

use std::path::PathBuf;
use std::time::Duration;

use caucus_cli::access::RoleOptions;
use caucus_cli::endpoints::{listed, tls_file};
use caucus_cli::fatal::Fatal;
use caucus_cli::output::print_bytes;
use caucus_cli::run::block_on_main_thread;
use caucus_http_types::cluster::{NodeInfo, NodeState};
use rustix::rand::{GetRandomFlags, getrandom};

use self::account::AccountPlan;
pub(crate) use self::directory::quoted;
use self::directory::{Credential, CredentialDirectory, trusted_cas};
use crate::connection::{RootConnection, SecuredCluster};
use crate::files::StagedFile;
use crate::status::{SecretStatus, nodes};

const PASSWORD_BYTES: usize = 20;

/// Options of `caucus credentials`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  caucus credentials app --readwrite /app/
  caucus credentials reports --read /app/ --password
  caucus credentials app                     issues a new certificate, and keeps the permissions
  set -a; . app-credentials/env; set +a      makes commands act as that user

The directory receives ca.crt, client.crt and client.key (or password), and env. The role options define the role NAME, as
`caucus role set` does. The user never loses a role. `caucus user delete` ends the user's access.")]
pub struct Args {
    /// The name of the user, and of its role.
    name: String,

    #[command(flatten)]
    role: RoleOptions,

    /// Existing roles to add to the user, separated by commas.
    #[arg(long, value_delimiter = ',', value_name = "ROLE")]
    roles: Vec<String>,

    /// Generate a password instead of a certificate. A password in the directory is reused.
    #[arg(long)]
    password: bool,

    /// The validity of the certificate in days.
    #[arg(
        long,
        default_value_t = 3650,
        value_name = "COUNT",
        conflicts_with = "password",
        value_parser = clap::value_parser!(u32).range(1..=36_500)
    )]
    days: u32,

    /// The directory for the files [default: NAME-credentials].
    #[arg(long, value_name = "DIR", value_parser = tls_file())]
    dir: Option<PathBuf>,

    /// Allow a colon in the name, as in the common name `system:apiserver`.
    #[arg(long, conflicts_with = "password")]
    allow_colon: bool,

    /// Write the files during a rotation, even if a node may lack the new CAs.
    #[arg(long)]
    force: bool,

    #[command(flatten)]
    connection: RootConnection,
}

/// Runs `caucus credentials`.
pub fn run(args: Args) -> Result<(), Fatal> {
    block_on_main_thread(issue(args))
}

async fn issue(args: Args) -> Result<(), Fatal> {
    let name = &args.name;
    check_name(name, args.allow_colon)?;
    let directory = CredentialDirectory::open(name, args.dir)?;
    let target = args.connection.resolve()?;
    let cas = trusted_cas(&target.secret, target.cluster.tls.tls_ca.as_deref())?;
    let client = caucus_sdk::Client::of(target.cluster.connect()?);
    let nodes = nodes(client.endpoints()).await?;
    if !args.force {
        check_rotation(&target, &nodes).await?;
    }
    let mut account = AccountPlan::new(&client, name, args.role, listed(&args.roles)).await?;
    let credential = if args.password {
        let password = directory.password()?;
        account
            .check_password(
                &target.cluster,
                password.as_deref(),
                &directory.password_file(),
            )
            .await?;
        let password = password.map_or_else(random_password, Ok)?;
        directory.save_password(&password)?;
        account.set_first_password(&password);
        Credential::Password(password)
    } else {
        let validity = Duration::from_hours(24) * args.days;
        Credential::Certificate(
            target
                .secret
                .issue_user(name, validity)
                .map_err(Fatal::setup)?,
        )
    };
    let files = directory.stage(&cas, &credential, &router_urls(&nodes))?;
    let roles = account.apply(&client).await?;
    StagedFile::replace_all(files)?;
    print_bytes(directory.summary(&credential, &roles).as_bytes())
}

fn check_name(name: &str, allow_colon: bool) -> Result<(), Fatal> {
    if name.is_empty() || name.contains(char::is_control) {
        return Err(Fatal::setup(
            "the name must not be empty, or contain control characters",
        ));
    }
    if name.contains(':') && !allow_colon {
        // The message omits the name, which may be `NAME:PASSWORD`.
        return Err(Fatal::setup(
            "the name contains a colon, which only a user with a certificate can have; add --allow-colon if it is part of the name",
        ));
    }
    Ok(())
}

/// The files trust only the new CA, so they do not work with a node that lacks it.
async fn check_rotation(target: &SecuredCluster, nodes: &[NodeInfo]) -> Result<(), Fatal> {
    if !target.secret.is_rotating() {
        return Ok(());
    }
    match SecretStatus::of(target, nodes).await?.lacking_cas() {
        None => Ok(()),
        Some(lacking) => Err(Fatal::failed(format!(
            "a rotation is in progress, and new credentials would not work on every node: {lacking}; copy {} to them, \
             or skip this check with --force",
            target.file.display()
        ))),
    }
}

fn router_urls(nodes: &[NodeInfo]) -> Vec<String> {
    let routers = nodes
        .iter()
        .filter(|node| node.roles.router && node.state != NodeState::Leaving);
    routers
        .map(|node| format!("https://{}", node.client_address))
        .collect()
}

fn random_password() -> Result<String, Fatal> {
    let mut bytes = [0; PASSWORD_BYTES];
    // The kernel never shortens a request of at most 256 bytes.
    getrandom(&mut bytes, GetRandomFlags::empty()).map_err(Fatal::failed)?;
    Ok(bytes.map(|byte| format!("{byte:02x}")).concat())
}
