//! `caucus route`: routing rules, which select the part of a key that determines its group.

use clap::{Subcommand, ValueEnum};
use serde_json::json;

use super::{print, print_response};
use crate::client_args::ClientArgs;
use crate::fatal::Fatal;
use crate::kv::encoded;
use crate::request::{Query, delete, put};

/// `caucus route`.
#[derive(Debug, Subcommand)]
pub enum Route {
    /// List the routing rules. A key without a rule is routed by the first two segments of its directory.
    List(ClientArgs),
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
    #[command(flatten)]
    target: ClientArgs,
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

/// Runs `caucus route`.
pub(crate) async fn run(command: Route) -> Result<(), Fatal> {
    match command {
        Route::List(target) => print(target, "/v1/routes".to_owned()).await,
        Route::Set {
            prefix,
            rule,
            segments,
            change,
        } => {
            let word = rule.to_possible_value();
            let word = word.as_ref().map(|word| word.get_name());
            let mut body = json!({ "rule": word });
            if let Some(segments) = segments {
                body["segments"] = segments.into();
            }
            let request = put(change.path(&prefix), body).repeatable();
            print_response(&change.target, &request).await
        }
        Route::Remove { prefix, change } => {
            print_response(&change.target, &delete(change.path(&prefix)).repeatable()).await
        }
    }
}

impl RouteChangeArgs {
    fn path(&self, prefix: &str) -> String {
        let path = Query(format!("/v1/routes?prefix={}", encoded(prefix)));
        path.with("if_version", self.if_version).0
    }
}
