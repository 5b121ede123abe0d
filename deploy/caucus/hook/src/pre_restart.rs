//! The check of the Debian package. It runs the new binary while the previous one still serves.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use caucus_cli::fatal::Fatal;
use caucus_cli::notice;
use caucus_server::server::ConfigArgs;

use crate::client_port::ClientPort;
use crate::environment_file;

/// Options of `caucus hook pre-restart`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The unit's `EnvironmentFile=`, which is applied if it exists.
    #[arg(long, require_equals = true, value_name = "FILE")]
    environment_file: Option<PathBuf>,

    #[command(flatten)]
    config: ConfigArgs,
}

pub(crate) async fn run(args: Args) -> Result<(), Fatal> {
    if let Some(file) = args.environment_file.filter(|file| file.exists()) {
        // The settings come from the environment of the process, so the hook starts again with the file's variables.
        let variables = environment_file::parse(&caucus_process::text::read(&file)?);
        let arguments = std::env::args_os().skip(1);
        let arguments =
            arguments.filter(|word| !word.as_encoded_bytes().starts_with(b"--environment-file="));
        let mut hook = Command::new(std::env::current_exe().map_err(Fatal::failed)?);
        return Err(Fatal::failed(hook.args(arguments).envs(variables).exec()));
    }
    args.config.clone().check()?;
    let settings = args.config.machine_settings(None)?;
    let settings = settings.ok_or_else(|| Fatal::setup("the hook requires --config"))?;
    if !settings.requires_credentials {
        return Ok(());
    }
    match ClientPort::examine(&[format!("https://{}", local(settings.client))]).await? {
        Some(port) if !port.has_auth => Err(Fatal::setup(
            "authentication is disabled in this cluster, so the node would not start; run `caucus auth enable`, or keep the \
             client port open with this line in /etc/caucus/environment:\nCAUCUS_SECURITY_OPEN=clients,peers",
        )),
        Some(_) => Ok(()),
        None => {
            notice!(
                "the node does not say whether authentication is enabled; it starts only if it is"
            );
            Ok(())
        }
    }
}

/// Returns the address at which a listener is reachable from its own machine.
fn local(mut address: SocketAddr) -> SocketAddr {
    match address {
        _ if !address.ip().is_unspecified() => {}
        SocketAddr::V4(_) => address.set_ip(Ipv4Addr::LOCALHOST.into()),
        SocketAddr::V6(_) => address.set_ip(Ipv6Addr::LOCALHOST.into()),
    }
    address
}
