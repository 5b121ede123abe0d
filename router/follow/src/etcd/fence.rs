//! Stops and resumes etcd's writes.
//!
//! An attempt takes the claim key with a compare-and-swap, raises a CORRUPT alarm, and succeeds if it then still has the
//! claim. The alarm freezes the key, so at most one attempt succeeds at a time.
//!
//! The claim has a lease, which cannot expire during the alarm. Otherwise it does expire: after a crash of the follower,
//! in the promoted cluster, and in any etcd that is restored from a snapshot. A claim without a lease is void.

use std::time::Duration;

use bytes::Bytes;
use caucus_api::forks::REVISIONS_SKIPPED;
use caucus_etcd_wire::etcdserverpb::alarm_request::AlarmAction;
use caucus_etcd_wire::etcdserverpb::compare::{CompareTarget, TargetUnion};
use caucus_etcd_wire::etcdserverpb::{
    AlarmRequest, AlarmType, Compare, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RequestOp,
    TxnRequest,
};
use caucus_etcd_wire::{OpRequest, Refusal};
use tokio::time::timeout;
use tonic::Status;
use xxhash_rust::xxh3::xxh3_64;

use super::EtcdConnection;
use super::errors::is_fenced;
use super::head::Barrier;
use crate::{SourceError, Ticket};

/// The key has no leading slash, so it lies outside every prefix of Kubernetes.
pub(super) const CLAIM_KEY: &str = "caucus-follow-claim";
const CLAIM_TTL_S: i64 = 60;
const ATTEMPT_MASK: u64 = u32::MAX as u64;
/// The time after which a replaced etcd counts as stopped.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the member ID of an attempt's alarm, which is also the ID of its lease: 31 bits for the follower, and 32 for
/// the attempt. Later releases must recognize these IDs.
pub(super) fn fence_id(follower: u64, attempt: u64) -> u64 {
    let tag = (xxh3_64(&follower.to_be_bytes()) >> 33).max(1);
    (tag << 32) | (attempt & ATTEMPT_MASK)
}

/// Returns the attempt that an ID stands for, if the ID is this follower's.
pub(super) fn attempt_of(id: u64, follower: u64) -> Option<u64> {
    (id & !ATTEMPT_MASK == fence_id(follower, 0)).then_some(id & ATTEMPT_MASK)
}

/// Describes the claim of another follower.
pub(super) fn foreign_claim() -> String {
    format!(
        "another follower is being promoted or has taken over: etcd has its claim in the key `{CLAIM_KEY}`, which \
         expires within {CLAIM_TTL_S} s unless etcd is fenced"
    )
}

/// Fences etcd, and returns its last revision.
pub(super) async fn raise(
    connection: &EtcdConnection,
    ticket: &Ticket,
) -> Result<u64, SourceError> {
    let id = fence_id(ticket.follower, ticket.attempt);
    let (before, alarms) = Barrier::with_alarms(connection).await?;
    if before.id != ticket.source_id {
        let (found, expected) = (&before.id, &ticket.source_id);
        let why = format!("the source is another cluster: its ID is {found}, and was {expected}");
        return Err(SourceError::Refused(why));
    }
    if before.claim != 0 && attempt_of(before.claim, ticket.follower).is_none() {
        return Err(SourceError::Refused(foreign_claim()));
    }
    if !alarms.contains(&(id, AlarmType::Corrupt)) {
        // A follower begins an attempt only after it has aborted all earlier ones.
        for attempt in before.fences(&alarms, ticket.follower) {
            if attempt < ticket.attempt {
                lift(connection, ticket.follower, attempt).await?;
            }
        }
        match claim(connection, ticket).await {
            Err(status) if !is_fenced(&status) => return Err(status.into()),
            // The alarm may be a competitor's, or that of a delayed request of this attempt. The claim decides.
            Ok(()) | Err(_) => check_claim(connection, id).await?,
        };
        set_alarm(connection, id, AlarmAction::Activate).await?;
    }
    check_claim(connection, id).await
}

/// Whether etcd has the alarm of an attempt. The claim outlasts `etcdctl alarm disarm`, so it proves nothing.
pub(super) async fn is_raised(
    connection: &EtcdConnection,
    ticket: &Ticket,
) -> Result<bool, SourceError> {
    let (_, alarms) = Barrier::with_alarms(connection).await?;
    Ok(alarms.contains(&(
        fence_id(ticket.follower, ticket.attempt),
        AlarmType::Corrupt,
    )))
}

/// Fails if an operator has lifted the fence after the commit point, while this cluster was down.
async fn confirm(connection: &EtcdConnection, ticket: &Ticket) -> Result<(), SourceError> {
    match timeout(CONFIRM_TIMEOUT, Barrier::with_alarms(connection)).await {
        Ok(Ok((barrier, alarms))) if barrier.id == ticket.source_id && alarms.is_empty() => {
            let why = "etcd's fence was lifted after the promotion, so both stores accept writes: stop one of them";
            Err(SourceError::Refused(why.to_owned()))
        }
        // Operators stop etcd after a promotion.
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Writes the claim, unless the key has a lease.
async fn claim(connection: &EtcdConnection, ticket: &Ticket) -> Result<(), Status> {
    let id = fence_id(ticket.follower, ticket.attempt) as i64;
    let grant = LeaseGrantRequest {
        ttl: CLAIM_TTL_S,
        id,
    };
    match connection
        .call("/etcdserverpb.Lease/LeaseGrant", grant)
        .await
    {
        Err(status) if !Refusal::LeaseExists.matches(&status) => return Err(status),
        Ok(()) | Err(_) => {}
    }
    let key = Bytes::from_static(CLAIM_KEY.as_bytes());
    let put = PutRequest {
        key: key.clone(),
        value: format!(
            "follower {:016x}, attempt {}",
            ticket.follower, ticket.attempt
        )
        .into(),
        lease: id,
        ..PutRequest::default()
    };
    let txn = TxnRequest {
        compare: vec![Compare {
            key,
            target: CompareTarget::Lease as i32,
            target_union: Some(TargetUnion::Lease(0)),
            ..Compare::default()
        }],
        success: vec![RequestOp {
            request: Some(OpRequest::RequestPut(put)),
        }],
        failure: Vec::new(),
    };
    connection.call("/etcdserverpb.KV/Txn", txn).await
}

/// Returns the linearizable revision, if the attempt with this ID has the claim.
async fn check_claim(connection: &EtcdConnection, id: u64) -> Result<u64, SourceError> {
    let barrier = Barrier::pass(connection).await?;
    match barrier.claim {
        claim if claim == id => Ok(barrier.revision),
        0 => Err(SourceError::Refused(format!(
            "etcd has not kept the claim in the key `{CLAIM_KEY}`: check `etcdctl alarm list`, and promote again"
        ))),
        _ => Err(SourceError::Refused(foreign_claim())),
    }
}

/// Clears the alarm of an attempt, and revokes its lease, which deletes only that attempt's claim.
pub(super) async fn lift(
    connection: &EtcdConnection,
    follower: u64,
    attempt: u64,
) -> Result<(), SourceError> {
    let id = fence_id(follower, attempt);
    set_alarm(connection, id, AlarmAction::Deactivate).await?;
    let revoke = LeaseRevokeRequest { id: id as i64 };
    match connection
        .call("/etcdserverpb.Lease/LeaseRevoke", revoke)
        .await
    {
        // During another alarm, the lease remains, and expires afterwards.
        Err(status) if !Refusal::LeaseNotFound.matches(&status) && !is_fenced(&status) => {
            Err(status.into())
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Fences the etcd that a forced promotion has replaced. After a planned promotion, its fence is already in place.
pub(super) async fn depose(
    connection: &EtcdConnection,
    ticket: &Ticket,
) -> Result<(), SourceError> {
    if ticket.diverged_at == 0 {
        return confirm(connection, ticket).await;
    }
    let barrier = Barrier::pass(connection).await?;
    // An etcd that is restored from the promoted cluster may have the old ID, but has the new revisions.
    if barrier.id == ticket.source_id && barrier.revision < ticket.diverged_at + REVISIONS_SKIPPED {
        let id = fence_id(ticket.follower, ticket.attempt);
        set_alarm(connection, id, AlarmAction::Activate).await?;
    }
    Ok(())
}

async fn set_alarm(
    connection: &EtcdConnection,
    member_id: u64,
    action: AlarmAction,
) -> Result<(), Status> {
    let request = AlarmRequest {
        action: action as i32,
        member_id,
        alarm: AlarmType::Corrupt as i32,
    };
    connection
        .call("/etcdserverpb.Maintenance/Alarm", request)
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fence_ids_are_valid_lease_ids_that_name_follower_and_attempt() {
        for follower in [0, 1, 2, u64::MAX] {
            for attempt in [0, 1, 2, ATTEMPT_MASK] {
                let id = fence_id(follower, attempt);
                assert!(id as i64 > 0);
                assert_eq!(attempt_of(id, follower), Some(attempt));
                assert_eq!(attempt_of(id, follower ^ 1), None);
            }
            assert_eq!(attempt_of(0, follower), None);
        }
    }
}
