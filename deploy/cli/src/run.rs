//! A blocking entry point for each command.
//!
//! An `async fn` is compiled in the crate that polls it. These functions keep that code out of the binary's crate, which is
//! rebuilt after every change.

pub use caucus_process::block_on_main_thread;

use crate::fatal::Fatal;
use crate::{access, backup, cluster, compact, endpoints, kv, ready, recipes, txn, watch};

/// Runs `caucus kv`.
pub fn kv(command: kv::Command) -> Result<(), Fatal> {
    block_on_main_thread(kv::run(command))
}

/// Runs `caucus txn`.
pub fn txn(args: txn::Args) -> Result<(), Fatal> {
    block_on_main_thread(txn::run(args))
}

/// Runs `caucus watch`.
pub fn watch(args: watch::Args) -> Result<(), Fatal> {
    block_on_main_thread(watch::run(args))
}

/// Runs `caucus compact`.
pub fn compact(args: compact::Args) -> Result<(), Fatal> {
    block_on_main_thread(compact::run(args))
}

/// Runs `caucus backup`.
pub fn backup(command: backup::Command) -> Result<(), Fatal> {
    block_on_main_thread(backup::run(command))
}

/// Runs `caucus restore`.
pub fn restore(args: backup::RestoreArgs) -> Result<(), Fatal> {
    block_on_main_thread(backup::restore(args))
}

/// Runs `caucus ready`.
pub fn ready(cluster: endpoints::Cluster) -> Result<(), Fatal> {
    block_on_main_thread(ready::run(cluster))
}

/// Runs `caucus cluster`.
pub fn cluster(args: cluster::Args) -> Result<(), Fatal> {
    block_on_main_thread(cluster::run(args))
}

/// Runs `caucus node`.
pub fn node(command: cluster::NodeCommand) -> Result<(), Fatal> {
    block_on_main_thread(cluster::node(command))
}

/// Runs `caucus group`.
pub fn group(command: cluster::GroupCommand) -> Result<(), Fatal> {
    block_on_main_thread(cluster::group(command))
}

/// Runs `caucus vnode`.
pub fn vnode(command: cluster::Vnode) -> Result<(), Fatal> {
    block_on_main_thread(cluster::vnode(command))
}

/// Runs `caucus ring`.
pub fn ring(command: cluster::Ring) -> Result<(), Fatal> {
    block_on_main_thread(cluster::ring(command))
}

/// Runs `caucus route`.
pub fn route(command: cluster::route::Route) -> Result<(), Fatal> {
    block_on_main_thread(cluster::route::run(command))
}

/// Runs `caucus rebalance`.
pub fn rebalance(args: cluster::rebalance::Rebalance) -> Result<(), Fatal> {
    block_on_main_thread(cluster::rebalance::rebalance(args))
}

/// Runs `caucus split`.
pub fn split(args: cluster::split::SplitArgs) -> Result<(), Fatal> {
    block_on_main_thread(cluster::split::split(args))
}

/// Runs `caucus merge`.
pub fn merge(args: cluster::split::MergeArgs) -> Result<(), Fatal> {
    block_on_main_thread(cluster::split::merge(args))
}

/// Runs `caucus pin`.
pub fn pin(args: cluster::split::PinArgs) -> Result<(), Fatal> {
    block_on_main_thread(cluster::split::pin(args))
}

/// Runs `caucus top`.
pub fn top(args: cluster::top::Top) -> Result<(), Fatal> {
    block_on_main_thread(cluster::top::run(args))
}

/// Runs `caucus events`.
pub fn events(args: cluster::events::EventsArgs) -> Result<(), Fatal> {
    block_on_main_thread(cluster::events::run(args))
}

/// Runs `caucus auth`.
pub fn auth(command: access::Auth) -> Result<(), Fatal> {
    block_on_main_thread(access::auth(command))
}

/// Runs `caucus user`.
pub fn user(command: access::User) -> Result<(), Fatal> {
    block_on_main_thread(access::user(command))
}

/// Runs `caucus role`.
pub fn role(command: access::Role) -> Result<(), Fatal> {
    block_on_main_thread(access::role(command))
}

/// Runs `caucus quota`.
pub fn quota(command: access::Quota) -> Result<(), Fatal> {
    block_on_main_thread(access::quota(command))
}

/// Runs a subcommand of `caucus config` that reads or publishes values.
pub fn config(command: recipes::config::Command) -> Result<(), Fatal> {
    block_on_main_thread(recipes::config::run(command))
}

/// Runs the command of any other recipe.
pub fn recipe(command: recipes::Command) -> Result<(), Fatal> {
    exit_code(block_on_main_thread(recipes::run(command))?)
}

/// Propagates the exit code of a child command.
fn exit_code(code: u8) -> Result<(), Fatal> {
    let message = String::new();
    match code {
        0 => Ok(()),
        code => Err(Fatal { code, message }),
    }
}
