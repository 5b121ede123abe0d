//! Health reports and readiness agree with what the cluster does, and the documented rolling restart is safe.

mod disks;
mod overload;
mod probes;
mod rolling_restart;
mod states;
mod surfaces;
mod watch_lag;

use std::path::{Path, PathBuf};

/// Returns a path relative to the repository root.
fn repository(path: &str) -> PathBuf {
    let top = Path::new(env!("CARGO_MANIFEST_DIR")).parent();
    top.expect("the crate is in the repository").join(path)
}
