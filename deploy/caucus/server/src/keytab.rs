//! Selects the Kerberos keytab of the process.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use caucus_process::fatal::Fatal;

use crate::config::{NodeRole, ValidatedConfig};

/// The variable from which the GSSAPI library reads the name of the keytab.
const VARIABLE: &str = "KRB5_KTNAME";

/// Checks `zookeeper.kerberos_keytab` and makes it the keytab of this process, if the node serves ZooKeeper clients.
///
/// Safe Rust cannot change the environment of a running process. If the variable names another keytab, the process
/// therefore executes itself again with the same ID and arguments. The node must not have started any work yet.
pub(crate) fn select(config: &ValidatedConfig) -> Result<(), Fatal> {
    let path = &config.zookeeper.kerberos_keytab;
    let is_served = config.zookeeper().is_some() && config.has(NodeRole::Router);
    if path.as_os_str().is_empty() || !is_served {
        return Ok(());
    }
    let refusal = |problem: String| {
        let path = path.display();
        Fatal::setup(format!(
            "zookeeper.kerberos_keytab: cannot use {path}: {problem}"
        ))
    };
    std::fs::File::open(path).map_err(|error| refusal(error.to_string()))?;
    let mut name = OsString::from("FILE:");
    name.push(path);
    if std::env::var_os(VARIABLE).as_ref() == Some(&name) {
        return caucus_frontend::zookeeper::check_keytab().map_err(refusal);
    }
    let error = std::env::current_exe().map(|program| {
        let mut command = Command::new(program);
        command.args(std::env::args_os().skip(1));
        command.env(VARIABLE, name).exec()
    });
    let (Ok(error) | Err(error)) = error;
    Err(refusal(format!(
        "failed to restart with {VARIABLE}: {error}"
    )))
}
