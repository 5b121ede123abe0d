//! The text that tells a new user what to try with a development cluster.

use std::path::Path;

use super::{Args, DEFAULT_DATA_DIR};
use crate::config::Engine;

/// Quotes a path for a shell.
fn quoted(path: &Path) -> String {
    format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"))
}

/// Returns the text for a cluster that is ready at `url`.
pub(super) fn next_steps(args: &Args, url: &str) -> String {
    let curl = match args.tls {
        true => format!("curl --cacert {}", quoted(&args.data_dir.join("ca.crt"))),
        false => "curl".to_owned(),
    };
    let dir = match args.data_dir == Path::new(DEFAULT_DATA_DIR) {
        true => String::new(),
        false => format!(" --data-dir {}", quoted(&args.data_dir)),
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

`caucus dev --add-node{dir}` adds a node.
The web console is at {url}. Ctrl-C stops the cluster; {data}.
"
    )
}
