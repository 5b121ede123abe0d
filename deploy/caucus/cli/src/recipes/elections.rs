//! `caucus elect`.

use std::time::Duration;

use caucus_http_types::names::ElectionNames;
use caucus_sdk::{Leadership, encoded};

use super::held::{HeldResource, acquire, delay_for, finish, hint_at_list};
use super::request::RecipeArgs;
use crate::fatal::Fatal;
use crate::json::checked_value_of;
use crate::request::get;

/// Options of `caucus elect`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "The exit code is that of the command, 1 if leadership is lost, or 2 if the command cannot be \
 started.\nSignals are forwarded to the command. After a stop signal or a loss, the command and its \
 descendants have 5 seconds to exit before they are killed.\n\nExamples:\n  caucus elect scheduler --value \"$(hostname)\" -- ./scheduler\n  caucus elect \
 scheduler --leader\n  caucus elect scheduler --observe\n  caucus elect --list"
)]
pub struct Args {
    /// The name of the election.
    #[arg(required_unless_present = "list")]
    name: Option<String>,

    /// The command to run as the leader, with CAUCUS_ELECTION_KEY, CAUCUS_ELECTION_TOKEN and CAUCUS_ELECTION_LEASE in
    /// its environment. The command is terminated if leadership is lost. Without a command, leadership is held until
    /// this process receives a stop signal.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,

    /// The value that the leader proclaims: JSON if it is valid JSON, and text otherwise.
    #[arg(long, default_value = "")]
    value: String,

    /// The TTL of the leader's lease. With a command, the lease lasts 6 seconds longer, so that the command ends first.
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = crate::times::positive_seconds)]
    ttl: u64,

    /// List the elections that have a candidate.
    #[arg(long, conflicts_with_all = ["name", "command", "leader", "observe"])]
    list: bool,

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
    let Some(name) = &args.name else {
        return args
            .target
            .print_names::<ElectionNames>("/v1/elections")
            .await;
    };
    let path = format!("/v1/elections/{}", encoded(name));
    if args.leader {
        let request = get(format!("{path}/leader"));
        return args.target.send_and_print(request).await;
    }
    if args.observe {
        return args.target.follow(&format!("{path}/observe"), false).await;
    }
    hint_at_list("elect", name, &args.command);
    let campaign = args.target.cluster.client()?.election(name);
    let campaign = campaign
        .ttl(Duration::from_secs(args.ttl))
        .delay(delay_for(&args.command))
        .monitored()
        .value_as_written(checked_value_of(&args.value).map_err(Fatal::setup)?);
    let (leadership, signals) = acquire(campaign.lead(), Leadership::resign).await?;
    let held = HeldResource {
        name: "ELECTION",
        key: leadership.key(),
        token: leadership.token(),
        lease: leadership.lease(),
    };
    let end = held.run(&args.command, &args.target, signals);
    finish(end.await, "leadership is lost", leadership.resign()).await
}
