//! The waiters scenario: many clients contend for one lock. Each acquires it, releases it immediately and queues again.

use std::sync::Arc;
use std::time::Instant;

use caucus_etcd_wire::v3lockpb::lock_client::LockClient;
use caucus_etcd_wire::v3lockpb::{LockRequest, UnlockRequest};
use tokio::task::JoinSet;
use tonic::transport::Channel;

use super::{ScenarioRun, connect, grant};
use crate::args::Args;
use crate::driver::BenchOutcome;
use crate::error::Error;
use crate::etcd_grpc::LEASE_TTL_S;

/// Runs the scenario. Each acquisition is one operation, and its latency is the client's wait time.
pub(super) async fn drive(args: &Args) -> Result<BenchOutcome, Error> {
    let channels = connect(args).await?;
    let mut leases = Vec::new();
    for (_, channel) in (0..args.clients).zip(channels.iter().cycle()) {
        leases.push((grant(channel, LEASE_TTL_S).await?, channel.clone()));
    }
    let load = ScenarioRun::begin(args.warmup, args.duration);
    let mut waiters = JoinSet::new();
    for (lease, channel) in leases {
        waiters.spawn(wait(channel, lease, Arc::clone(&load)));
    }
    let used = load.measure(args).await?;
    waiters.shutdown().await;
    Ok(BenchOutcome {
        tally: load.take(),
        used,
        figures: Vec::new(),
    })
}

async fn wait(channel: Channel, lease: i64, load: Arc<ScenarioRun>) {
    let mut client = LockClient::new(channel);
    while !load.has_ended() {
        let began = Instant::now();
        let lock = LockRequest {
            name: "/bench/waiters".into(),
            lease,
        };
        let key = match client.lock(lock).await {
            Ok(locked) => locked.into_inner().key,
            Err(status) => {
                load.failed(&status);
                continue;
            }
        };
        load.succeeded(began);
        if let Err(status) = client.unlock(UnlockRequest { key }).await {
            load.failed(&status);
        }
    }
}
