//! `caucus route`: routing rules, which select the part of a key that determines its group.

use caucus_http_types::ring::{RequestedRule, RouteSet};
use clap::{Subcommand, ValueEnum};

use super::print_response;
use crate::fatal::Fatal;
use crate::kv::encoded;
use crate::request::{Query, body, delete, get, put};
use crate::targeted::Targeted;

/// `caucus route`.
#[derive(Debug, Subcommand)]
pub enum RouteCommand {
    /// List the routing rules. A key without a rule is routed by the first two segments of its directory.
    List,
    /// Set the routing rule of a prefix. The change must not alter the routing of any existing key.
    #[command(after_help = "Examples:
  caucus route set /jobs/ key             spread the keys of a busy directory over all groups
  caucus route set /tenants/ segments 3   keep /tenants/NAME/REGION/ together, not all of /tenants/NAME/
  caucus route set /carts/ tag            keep keys with the same {tag} together")]
    Set {
        /// The key prefix, which must end with `/`.
        prefix: String,
        /// The part of a key that determines its group.
        #[arg(value_enum)]
        rule: Rule,
        /// For `segments`: the number of segments, counted from the start of the key.
        #[arg(required_if_eq("rule", "segments"))]
        segments: Option<u32>,
        /// The options of the change.
        #[command(flatten)]
        change: RouteChangeArgs,
    },
    /// Remove the routing rule of a prefix. The change must not alter the routing of any existing key.
    Remove {
        /// The key prefix, as `list` shows it.
        prefix: String,
        /// The options of the change.
        #[command(flatten)]
        change: RouteChangeArgs,
    },
}

/// The options that `set` and `remove` share.
#[derive(Debug, clap::Args)]
pub struct RouteChangeArgs {
    /// The version that the rules must have for the change to apply, as `list` shows it.
    #[arg(long)]
    if_version: Option<u64>,
}

/// The part of a key that is hashed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Rule {
    /// The first N segments of the path.
    Segments,
    /// The whole directory.
    Directory,
    /// The whole key, which spreads the keys of a directory over all groups.
    Key,
    /// The first `{...}` after the prefix.
    Tag,
}

pub(crate) async fn run(Targeted(command, target): Targeted<RouteCommand>) -> Result<(), Fatal> {
    let request = match command {
        RouteCommand::List => get("/v1/routes"),
        RouteCommand::Set {
            prefix,
            rule,
            segments,
            change,
        } => {
            let rule = match rule {
                Rule::Segments => RequestedRule::Segments,
                Rule::Directory => RequestedRule::Directory,
                Rule::Key => RequestedRule::Key,
                Rule::Tag => RequestedRule::Tag,
            };
            put(change.path(&prefix), body(&RouteSet { rule, segments }))
        }
        RouteCommand::Remove { prefix, change } => delete(change.path(&prefix)),
    };
    print_response(&target, &request.repeatable()).await
}

impl RouteChangeArgs {
    fn path(&self, prefix: &str) -> String {
        let path = Query(format!("/v1/routes?prefix={}", encoded(prefix)));
        path.with("if_version", self.if_version).0
    }
}
