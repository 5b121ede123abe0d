//! The text that tells a new user what to try with a development cluster.

use super::Args;
use crate::config::Engine;

/// Returns the text for a cluster that is ready at `url`.
pub(super) fn next_steps(args: &Args, url: &str) -> String {
    let curl = match args.tls {
        true => {
            let ca = args.data_dir.join("ca.crt").display().to_string();
            format!("curl --cacert '{}'", ca.replace('\'', r"'\''"))
        }
        false => "curl".to_owned(),
    };
    let data = match args.engine {
        Engine::RocksDb => format!("its data stays in {}", args.data_dir.display()),
        Engine::Memory => "its data is lost".to_owned(),
    };
    format!(
        "
Try:
  {curl} -X PUT {url}/v1/kv//greeting -H 'content-type: text/plain' -d hello
  {curl} {url}/v1/kv//greeting

`caucus dev --add-node` adds a node.
The web console is at {url}. Ctrl-C stops the cluster; {data}.
"
    )
}
