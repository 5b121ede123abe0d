//! The preStop hook. Kubernetes does not check the other pods before a rollout or a deletion stops this one.

use std::path::PathBuf;
use std::time::Duration;

use caucus_http_types::cluster::{NodeInfo, NodeState, SafeToStop, StopReservationRequest};
use tokio::time::{Instant, sleep};

use crate::client::{HookConnection, send};
use crate::identity::RegisteredNode;
use crate::shutdown;
use caucus_cli::endpoints::{Endpoints, Error};
use caucus_cli::fatal::Fatal;
use caucus_cli::notice;
use caucus_cli::request::{body, get, post};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// After this many consecutive checks without a verdict, the node is isolated or the whole cluster is stopping, and a wait
/// protects nothing.
const INCONCLUSIVE_CHECKS_MAX: u32 = 10;
const RESERVATION_SECONDS: u32 = 60;

/// Options of `caucus hook pre-stop`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The node's data directory.
    #[arg(long, env = "CAUCUS_NODE_DATA_DIR", value_name = "DIR")]
    data_dir: PathBuf,

    /// The longest wait for a quorum without the node.
    #[arg(long, value_name = "DURATION", value_parser = caucus_cli::times::duration)]
    quorum_wait: Duration,

    /// The longest wait for a stopped node to return while all other nodes are waiting to stop.
    #[arg(long, default_value = "120s", value_name = "DURATION", value_parser = caucus_cli::times::duration)]
    shutdown_wait: Duration,

    /// The final delay, in which the Services stop routing to the pod.
    #[arg(long, default_value = "5s", value_name = "DURATION", value_parser = caucus_cli::times::duration)]
    delay: Duration,

    #[command(flatten)]
    connection: HookConnection,
}

/// The result of one check.
enum StopCheck {
    Safe,
    Unsafe(String),
    Inconclusive(String),
}

pub(crate) async fn run(args: Args) -> Result<(), Fatal> {
    let waited = wait_for_quorum(&args).await;
    sleep(args.delay).await;
    waited
}

async fn wait_for_quorum(args: &Args) -> Result<(), Fatal> {
    let Some(RegisteredNode { node, .. }) = RegisteredNode::read(&args.data_dir) else {
        let dir = args.data_dir.display();
        notice!("{dir} has no readable IDENTITY of a registered node; skipping the quorum check");
        return Ok(());
    };
    let (begun, mut inconclusive) = (Instant::now(), 0);
    let mut shutdown_since: Option<Instant> = None;
    let endpoints = args.connection.connect()?;
    while begun.elapsed() < args.quorum_wait && inconclusive < INCONCLUSIVE_CHECKS_MAX {
        let checked = check(&endpoints, node).await;
        match checked.unwrap_or_else(|error| StopCheck::Inconclusive(error.to_string())) {
            StopCheck::Safe => {
                notice!("node {node} is safe to stop");
                return Ok(());
            }
            StopCheck::Unsafe(reasons) => {
                notice!("node {node} is not safe to stop: {reasons}");
                inconclusive = 0;
                let announced = shutdown::announce(&endpoints, node).await;
                let is_shutdown = announced.unwrap_or_else(|error| {
                    notice!("the check for a shutdown of the cluster failed: {error}");
                    false
                });
                shutdown_since = is_shutdown.then(|| shutdown_since.unwrap_or_else(Instant::now));
                if shutdown_since.is_some_and(|since| since.elapsed() >= args.shutdown_wait) {
                    notice!(
                        "all running nodes are waiting to stop, and no other node has returned"
                    );
                    break;
                }
            }
            StopCheck::Inconclusive(cause) => {
                notice!("the check of node {node} has no verdict: {cause}");
                inconclusive += 1;
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
    notice!("the wait for a quorum without node {node} has ended");
    Ok(())
}

/// Checks whether the node can stop, and if so reserves the stop.
async fn check(endpoints: &Endpoints, node: u32) -> Result<StopCheck, Error> {
    let path = format!("/v1/nodes/{node}/safe-to-stop");
    let (verdict, described) = tokio::join!(
        send::<SafeToStop>(endpoints, get(&path)),
        send::<NodeInfo>(endpoints, get(format!("/v1/nodes/{node}")))
    );
    let mut verdict = match verdict {
        // A scale-down has removed the node.
        Err(error) if error.code() == Some("node_not_found") => return Ok(StopCheck::Safe),
        verdict => verdict?,
    };
    if verdict.safe {
        let seconds = RESERVATION_SECONDS;
        let reservation = post(path, body(&StopReservationRequest { seconds }));
        match send(endpoints, reservation).await {
            // A reservation requires a higher privilege than the check.
            Err(error) if matches!(error.code(), Some("not_signed_in" | "permission_denied")) => {
                notice!("the stop is not reserved: {error}")
            }
            reserved => verdict = reserved?,
        }
    }
    // Without a placement leader, no node has a known state.
    let lacks_reports = described.is_ok_and(|node| node.state == NodeState::Unknown);
    let reasons = verdict.reasons.join("; ");
    Ok(match verdict.safe {
        true => StopCheck::Safe,
        false if lacks_reports => StopCheck::Inconclusive(reasons),
        false => StopCheck::Unsafe(reasons),
    })
}
