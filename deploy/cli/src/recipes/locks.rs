//! `caucus lock`.

use std::time::Duration;

use caucus_sdk::{Lock, encoded};
use hyper::Method;

use super::held::{Ended, Held, acquire};
use super::request::{Request, Target};
use crate::fatal::Fatal;

/// Options of `caucus lock`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The exit code is that of the command; 1: the lock was not acquired or is lost; 2: the command can't be started.
Signals are passed on to the command. If it has not ended 5 seconds later, it is killed.

Examples:
  caucus lock backup -- ./backup.sh
  caucus lock backup --wait 0 -- ./backup.sh       only if nobody else holds it
  caucus lock workers --permits 3 -- ./worker      at most three at a time
  caucus lock backup --show")]
pub struct Args {
    /// The lock.
    name: String,

    /// What to run while it is held, with CAUCUS_LOCK_KEY, CAUCUS_LOCK_TOKEN and CAUCUS_LOCK_LEASE in its environment;
    /// it is ended if the lock is lost. Without one it is held until this process is told to end.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,

    /// How long it is held without a sign of life, in seconds.
    #[arg(long, default_value_t = 30, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    ttl: u64,

    /// How long to wait for it, in seconds; 0: not at all.
    #[arg(long, default_value_t = 3600.0, value_name = "SECONDS")]
    wait: f64,

    /// Together with other readers.
    #[arg(long, conflicts_with_all = ["write", "permits"])]
    read: bool,

    /// Without readers and other writers.
    #[arg(long, conflicts_with = "permits")]
    write: bool,

    /// As one of so many.
    #[arg(long, value_name = "N")]
    permits: Option<u32>,

    /// A note about who holds it.
    #[arg(long, default_value = "")]
    owner: String,

    /// Show who holds it and who waits.
    #[arg(long, conflicts_with_all = ["command", "force"])]
    show: bool,

    /// Take it from the holder with this lease; `--show` says which.
    #[arg(long, value_name = "LEASE", conflicts_with = "command")]
    force: Option<String>,

    #[command(flatten)]
    target: Target,
}

/// The exit code: that of the command, or 1 if the lock was lost.
pub(super) async fn run(args: Args) -> Result<u8, Fatal> {
    let path = format!("/v1/locks/{}", encoded(&args.name));
    if args.show {
        args.target.ask(Request::get(path)).await?;
        return Ok(0);
    }
    if let Some(lease) = &args.force {
        let path = format!("{path}/holders/{}", encoded(lease));
        let request = Request::new(Method::DELETE, path);
        args.target.ask(request).await?;
        return Ok(0);
    }
    let wait = Duration::try_from_secs_f64(args.wait);
    let wait = wait.map_err(|_| Fatal::setup("--wait is a number of seconds from 0"))?;
    let mut request = args.target.cluster.client()?.lock(&args.name);
    request = request
        .ttl(Duration::from_secs(args.ttl))
        .wait(wait)
        .owner(&args.owner);
    request = match (args.read, args.write, args.permits) {
        (true, _, _) => request.read(),
        (_, true, _) => request.write(),
        (_, _, Some(permits)) => request.semaphore(permits),
        (_, _, None) => request,
    };
    let (lock, signals) = acquire(request.acquire(), Lock::release).await?;
    let held = Held {
        name: "LOCK",
        key: lock.key(),
        token: lock.token(),
        lease: lock.lease().id(),
    };
    let lost = lock.lost();
    match held.run(&args.command, &args.target, signals, lost).await {
        Ok(Ended::Lost) => Err(Fatal::failed("the lock is lost")),
        Ok(Ended::Done(code)) => {
            lock.release().await?;
            Ok(code)
        }
        // Nobody would hold it until its time is over.
        Err(error) => {
            _ = lock.release().await;
            Err(error)
        }
    }
}
