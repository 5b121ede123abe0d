//! `caucus elect`.

use std::time::Duration;

use caucus_sdk::{Leadership, encoded};

use super::held::{Ended, Held, acquire};
use super::request::{Request, Target};
use crate::fatal::Fatal;
use crate::json::value_of;

/// Options of `caucus elect`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The exit code is that of the command; 1: leadership is lost; 2: the command can't be started.
Signals are passed on to the command. If it has not ended 5 seconds later, it is killed.

Examples:
  caucus elect scheduler --value \"$(hostname)\" -- ./scheduler
  caucus elect scheduler --leader
  caucus elect scheduler --observe")]
pub struct Args {
    /// The election.
    name: String,

    /// What to run while it leads, with CAUCUS_ELECTION_KEY, CAUCUS_ELECTION_TOKEN and CAUCUS_ELECTION_LEASE in its
    /// environment; it is ended when leadership is lost. Without one it leads until this process is told to end.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,

    /// What is proclaimed: JSON if it is some, else text.
    #[arg(long, default_value = "")]
    value: String,

    /// How long it leads without a sign of life, in seconds.
    #[arg(long, default_value_t = 10, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    ttl: u64,

    /// Show who leads.
    #[arg(long, conflicts_with_all = ["command", "observe"])]
    leader: bool,

    /// Show who leads, as that changes.
    #[arg(long, conflicts_with = "command")]
    observe: bool,

    #[command(flatten)]
    target: Target,
}

/// The exit code: that of the command, or 1 if leadership was lost.
pub(super) async fn run(args: Args) -> Result<u8, Fatal> {
    let path = format!("/v1/elections/{}", encoded(&args.name));
    if args.leader {
        let request = Request::get(format!("{path}/leader"));
        args.target.ask(request).await?;
        return Ok(0);
    }
    if args.observe {
        args.target.follow(&format!("{path}/observe"), None).await?;
        return Ok(0);
    }
    let campaign = args.target.cluster.client()?.election(&args.name);
    let campaign = campaign
        .ttl(Duration::from_secs(args.ttl))
        .value_as_written(value_of(&args.value));
    let (leadership, signals) = acquire(campaign.lead(), Leadership::resign).await?;
    let held = Held {
        name: "ELECTION",
        key: leadership.key(),
        token: leadership.token(),
        lease: leadership.lease().id(),
    };
    let lost = leadership.lost();
    match held.run(&args.command, &args.target, signals, lost).await {
        Ok(Ended::Lost) => Err(Fatal::failed("leadership is lost")),
        Ok(Ended::Done(code)) => {
            leadership.resign().await?;
            Ok(code)
        }
        Err(error) => {
            _ = leadership.resign().await;
            Err(error)
        }
    }
}
