//! `caucus lock`.

use std::time::Duration;

use caucus_http_types::locks::{LockHeld, LockQueue};
use caucus_http_types::names::LockNames;
use caucus_sdk::{Lock, encoded};

use super::held::{HeldResource, acquire, delay_for, finish, hint_at_list};
use super::request::RecipeArgs;
use crate::fatal::Fatal;
use crate::request::{body, delete, get, post};

/// Options of `caucus lock`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "The exit code is that of the command, 1 if the lock was not acquired or is lost, or 2 if the command \
 cannot be started.\nSignals are forwarded to the command. After a stop signal or a loss, the command and its \
 descendants have 5 seconds to exit before they are killed.\n\nExamples:\n  caucus lock backup -- ./backup.sh\n  caucus lock backup --wait 0 -- \
 ./backup.sh       only if the lock is free\n  caucus lock workers --permits 3 -- ./worker      at most \
 three at a time\n  caucus lock backup --show\n  caucus lock --list"
)]
pub struct Args {
    /// The name of the lock.
    #[arg(required_unless_present = "list")]
    name: Option<String>,

    /// The command to run while the lock is held, with CAUCUS_LOCK_KEY, CAUCUS_LOCK_TOKEN and CAUCUS_LOCK_LEASE in its
    /// environment. The command is terminated if the lock is lost. Without a command, the lock is held until this
    /// process receives a stop signal.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,

    /// The TTL of the holder's lease. With a command, the lease lasts 6 seconds longer, so that the command ends first.
    #[arg(long, default_value = "30s", value_name = "DURATION", value_parser = crate::times::positive_seconds)]
    ttl: u64,

    /// The maximum time to wait for the lock; 0 does not wait.
    #[arg(long, default_value = "1h", value_name = "DURATION", value_parser = crate::times::duration)]
    wait: Duration,

    /// Acquire a read lock, which is shared with other readers.
    #[arg(long, conflicts_with_all = ["write", "permits"])]
    read: bool,

    /// Acquire a write lock, which excludes readers and other writers.
    #[arg(long, conflicts_with = "permits")]
    write: bool,

    /// The number of permits, to use the lock as a semaphore.
    #[arg(long, value_name = "N")]
    permits: Option<u32>,

    /// A note that identifies the holder.
    #[arg(long, default_value = "")]
    owner: String,

    /// List the locks that have a holder or a waiter.
    #[arg(long, conflicts_with_all = ["name", "command", "show", "force"])]
    list: bool,

    /// Show the holders and waiters of the lock.
    #[arg(long, conflicts_with_all = ["command", "force"])]
    show: bool,

    /// The lease of a holder whose lock to release by force; `--show` lists the leases.
    #[arg(long, value_name = "LEASE", conflicts_with = "command")]
    force: Option<String>,

    #[command(flatten)]
    target: RecipeArgs,
}

/// Runs `caucus lock`. The exit code is that of the command, or 1 if the lock was lost.
pub(super) async fn run(args: Args) -> Result<(), Fatal> {
    let Some(name) = &args.name else {
        return args.target.print_names::<LockNames>("/v1/locks").await;
    };
    let path = format!("/v1/locks/{}", encoded(name));
    if args.show {
        return args.target.send_and_print(get(path)).await;
    }
    if let Some(lease) = &args.force {
        return force(&path, lease, &args.target).await;
    }
    hint_at_list("lock", name, &args.command);
    let mut request = args.target.cluster.client()?.lock(name);
    request = request
        .ttl(Duration::from_secs(args.ttl))
        .delay(delay_for(&args.command))
        .monitored()
        .wait(args.wait)
        .owner(&args.owner);
    request = match (args.read, args.write, args.permits) {
        (true, _, _) => request.read(),
        (_, true, _) => request.write(),
        (_, _, Some(permits)) => request.semaphore(permits),
        (_, _, None) => request,
    };
    let (lock, signals) = acquire(request.acquire(), Lock::release).await?;
    let held = HeldResource {
        name: "LOCK",
        key: lock.key(),
        token: lock.token(),
        lease: lock.lease(),
    };
    let end = held.run(&args.command, &args.target, signals);
    finish(end.await, "the lock is lost", lock.release()).await
}

/// Releases a lease's entry by its fencing token, so that a retry cannot release a successor. A `DELETE` with an
/// idempotency key would also need the group that records its response.
async fn force(path: &str, lease: &str, target: &RecipeArgs) -> Result<(), Fatal> {
    let client = target.cluster.client()?;
    let lock = client.endpoints().send_for(&get(path)).await?;
    if let Some(held) = release_body(&lock, lease) {
        client
            .once(post(format!("{path}/release"), body(&held)))
            .await?;
    } else {
        // The server reports a malformed ID or a missing entry.
        let request = delete(format!("{path}/holders/{}", encoded(lease)));
        client.endpoints().send(&request).await?;
    }
    target.output.print(&())
}

/// Returns the key and the token of the first holder or waiter with this lease.
fn release_body(lock: &LockQueue, lease: &str) -> Option<LockHeld> {
    let id = format!("{lease:0>16}").to_ascii_lowercase();
    let mut entries = lock.holders.iter().chain(&lock.waiters);
    let entry = entries.find(|it| it.lease == id)?;
    Some(LockHeld {
        key: entry.key.key.clone()?,
        token: entry.token,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_forced_release_names_the_token_of_its_lease() {
        let entry = |id: u64| json!({"lease": format!("{id:016x}"), "key": "k", "token": id});
        let lock = json!({"holders": [entry(7)], "waiters": [entry(10)]});
        let lock: LockQueue = serde_json::from_value(lock).unwrap();
        for (lease, token) in [("7", Some(7)), ("0A", Some(10)), ("8", None), ("+7", None)] {
            let held = release_body(&lock, lease).map(|held| (held.key, held.token));
            assert_eq!(held, token.map(|it| ("k".to_owned(), it)), "{lease}");
        }
    }
}
