//! Lists etcd's leases with their TTLs.

use std::collections::BTreeSet;
use std::time::Duration;

use caucus_etcd_wire::etcdserverpb::{
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use caucus_sync::watch;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::EtcdConnection;
use super::connection::BULK_TIMEOUT;
use super::head::{Barrier, SAME_MEMBER_ATTEMPTS};
use super::ttls::{CachedTtl, CachedTtls, ChangedKeys};
use crate::{SourceError, SourceLease};

/// The grant number of all leases of etcd, which has no such number.
pub(super) const LEASE_GRANT: u64 = 1;
/// The maximum number of concurrent requests for TTLs.
const REQUESTS_MAX: usize = 64;
/// The number of times that a TTL is requested for a lease that remains in the list.
const TTL_ATTEMPTS: usize = 5;
/// The time that the watch has to reach the fence, before all TTLs are read again.
const WATCH_WAIT_MAX: Duration = Duration::from_secs(3);

/// Reads the leases, and caches the TTLs of those in the last list.
#[derive(Default)]
pub(super) struct LeaseReader {
    ttls: Mutex<CachedTtls>,
    /// The watch records its changes here.
    pub(super) changed: watch::Sender<ChangedKeys>,
}

impl LeaseReader {
    pub(super) async fn read(
        &self,
        connection: &EtcdConnection,
    ) -> Result<Vec<SourceLease>, SourceError> {
        let mut ttls = self.ttls.lock().await;
        let (mut listed, revision) = list(connection).await?;
        ttls.retain(|id, _| listed.contains(id));
        self.changed
            .send_modify(|changed| changed.invalidate(&mut ttls, revision));
        for _ in 0..TTL_ATTEMPTS {
            let unknown = listed.iter().filter(|id| !ttls.contains_key(*id));
            let unknown: Vec<i64> = unknown.copied().collect();
            add_ttls(connection, unknown, &mut ttls).await?;
            // A lease without a TTL has been revoked since, or the leader has not yet applied its grant.
            if ttls.len() < listed.len() {
                let (remaining, _) = list(connection).await?;
                listed.retain(|id| ttls.contains_key(id) || remaining.contains(id));
            }
            if ttls.len() == listed.len() {
                let lease = |(id, ttl): (&i64, &CachedTtl)| SourceLease {
                    id: *id as u64,
                    grant: LEASE_GRANT,
                    ttl_s: ttl.ttl_s,
                    owner: String::new(),
                };
                return Ok(ttls.iter().map(lease).collect());
            }
        }
        let why = "etcd lists a lease that its leader does not have";
        Err(SourceError::Unavailable(why.to_owned()))
    }

    /// Makes the next read exact for an etcd that is fenced at a revision. Only the TTLs with a witness remain.
    pub(super) async fn forget_unproven(&self, revision: u64) {
        let mut changed = self.changed.subscribe();
        let reached = async { changed.wait_for(|it| it.through >= revision).await.is_ok() };
        let is_watched = timeout(WATCH_WAIT_MAX, reached).await == Ok(true);
        let mut ttls = self.ttls.lock().await;
        ttls.retain(|_, ttl| is_watched && ttl.has_witness());
    }
}

/// Lists the lease IDs linearizably, although a member responds from its local state. Also returns a revision
/// that precedes the list.
async fn list(connection: &EtcdConnection) -> Result<(BTreeSet<i64>, u64), Status> {
    for _ in 0..SAME_MEMBER_ATTEMPTS {
        let barrier = Barrier::pass(connection).await?;
        let path = "/etcdserverpb.Lease/LeaseLeases";
        let listed: LeaseLeasesResponse = connection
            .call_within(path, LeaseLeasesRequest {}, BULK_TIMEOUT)
            .await?;
        if barrier.covers(listed.header.as_ref()) {
            let ids = listed.leases.iter().map(|lease| lease.id);
            return Ok((ids.collect(), barrier.revision));
        }
    }
    Err(Status::unavailable(
        "consecutive requests reach different members of etcd",
    ))
}

async fn add_ttls(
    connection: &EtcdConnection,
    mut ids: Vec<i64>,
    ttls: &mut CachedTtls,
) -> Result<(), Status> {
    let mut requests = FuturesUnordered::new();
    loop {
        while requests.len() < REQUESTS_MAX
            && let Some(id) = ids.pop()
        {
            requests.push(describe(connection, id));
        }
        let Some((id, lease)) = requests.next().await.transpose()? else {
            return Ok(());
        };
        // A lease that has expired during the fence still exists, and keeps its granted TTL.
        if lease.granted_ttl > 0 {
            let key = lease.keys.first().map(|key| &key[..]);
            ttls.insert(id, CachedTtl::new(lease.granted_ttl as u64, key));
        }
    }
}

/// Returns a lease with its keys, unless they exceed the size of a message.
async fn describe(
    connection: &EtcdConnection,
    id: i64,
) -> Result<(i64, LeaseTimeToLiveResponse), Status> {
    let path = "/etcdserverpb.Lease/LeaseTimeToLive";
    let request = |keys| LeaseTimeToLiveRequest { id, keys };
    let lease = match connection.call(path, request(true)).await {
        Err(status) if status.code() == Code::ResourceExhausted => {
            connection.call(path, request(false)).await
        }
        lease => lease,
    };
    Ok((id, lease?))
}
