//! `caucus elect`.

use std::time::Duration;

use caucus_sdk::{Leadership, encoded};

use super::held::{HeldResource, acquire, finish};
use super::request::RecipeArgs;
use crate::fatal::Fatal;
use crate::json::value_of;
use crate::request::get;

/// Options of `caucus elect`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "The exit code is that of the command, 1 if leadership is lost, or 2 if the command cannot be \
 started.\nSignals are forwarded to the command, which is killed if it has not exited 5 seconds \
 later.\n\nExamples:\n  caucus elect scheduler --value \"$(hostname)\" -- ./scheduler\n  caucus elect \
 scheduler --leader\n  caucus elect scheduler --observe"
)]
pub struct Args {
    /// The name of the election.
    name: String,

    /// The command to run as the leader, with CAUCUS_ELECTION_KEY, CAUCUS_ELECTION_TOKEN and CAUCUS_ELECTION_LEASE in
    /// its environment. The command is terminated if leadership is lost. Without a command, leadership is held until
    /// this process receives a stop signal.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,

    /// The value that the leader proclaims: JSON if it is valid JSON, and text otherwise.
    #[arg(long, default_value = "")]
    value: String,

    /// The TTL of the leader's lease, in seconds.
    #[arg(long, default_value_t = 10, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    ttl: u64,

    /// Show the current leader.
    #[arg(long, conflicts_with_all = ["command", "observe"])]
    leader: bool,

    /// Show the current leader and each leader change.
    #[arg(long, conflicts_with = "command")]
    observe: bool,

    #[command(flatten)]
    target: RecipeArgs,
}

/// Runs `caucus elect`. The exit code is that of the command, or 1 if leadership was lost.
pub(super) async fn run(args: Args) -> Result<(), Fatal> {
    let path = format!("/v1/elections/{}", encoded(&args.name));
    if args.leader {
        let request = get(format!("{path}/leader"));
        return args.target.send_and_print(request).await;
    }
    if args.observe {
        return args.target.follow(&format!("{path}/observe"), None).await;
    }
    let campaign = args.target.cluster.client()?.election(&args.name);
    let campaign = campaign
        .ttl(Duration::from_secs(args.ttl))
        .value_as_written(value_of(&args.value));
    let (leadership, signals) = acquire(campaign.lead(), Leadership::resign).await?;
    let held = HeldResource {
        name: "ELECTION",
        key: leadership.key(),
        token: leadership.token(),
        lease: leadership.lease().id(),
    };
    let end = held.run(&args.command, &args.target, signals, leadership.lost());
    finish(end.await, "leadership is lost", leadership.resign()).await
}
