//! `caucus hold`: history holds.

use caucus_http_types::holds::{HoldBody, HoldSettings};

use crate::fatal::Fatal;
use crate::kv::encoded;
use crate::request::{body, delete, get, put};
use crate::targeted::Targeted;

/// `caucus hold`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List the holds, the floor and the oldest retained revision.
    List,
    /// Create, move or renew a hold.
    #[command(after_help = "Example:
  caucus hold take before-migration --ttl 12h")]
    Take {
        /// The name of the hold.
        name: String,
        /// The oldest revision to keep; the current one by default.
        #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
        revision: Option<u64>,
        /// The time after which the hold expires, such as 90s, 1h30m or 7d; at most 30d.
        #[arg(long, default_value = "1h", value_name = "DURATION", value_parser = crate::times::age)]
        ttl: u64,
    },
    /// Release a hold.
    Release {
        /// The name of the hold.
        name: String,
    },
    /// Let holds and the retention period keep history that etcd clients have compacted. This needs more disk space.
    Enable,
    /// Release all holds, and let the compactions of etcd clients remove history at once.
    Disable,
}

pub(crate) async fn run(Targeted(command, target): Targeted<Command>) -> Result<(), Fatal> {
    let path = |name: &str| format!("/v1/holds/{}", encoded(name));
    let request = match command {
        Command::List => get("/v1/holds"),
        Command::Take {
            name,
            revision,
            ttl,
        } => {
            // The server names the limit.
            let ttl = Some(u32::try_from(ttl).unwrap_or(u32::MAX));
            put(path(&name), body(&HoldBody { revision, ttl }))
        }
        Command::Release { name } => delete(path(&name)),
        Command::Enable => put("/v1/holds", body(&HoldSettings { enabled: true })),
        Command::Disable => put("/v1/holds", body(&HoldSettings { enabled: false })),
    };
    target.print(&request.repeatable()).await
}
