//! The index of the instances that have a health check. It exists only below format level 14, for the checker of release 0.5.
//!
//! At format level 13, an entry changes in the same transaction as its instance. Earlier levels write it separately, so their
//! data and backups can lack an entry or have a stale one. The routers therefore reconcile the index with the registry.
//! A standby of release 0.5 rebuilds the index in the same way when it is promoted.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use caucus_access::Frontend;
use caucus_api::shard::Put;
use caucus_api::txn::TxnBuilder;
use caucus_metrics::BackgroundTask;
use caucus_ring::{FormatLevel, Revision};
use caucus_router::Error;
use tokio::time::Instant;

use super::check::poll_until;
use super::{Instance, InstanceUpdate, RegistryScan, instance_key};
use crate::mirror::scan_prefix;
use crate::periodic::repair_periodically;
use crate::{directory, key_in};

/// The `kind` segment of the index's directory.
pub(super) const KIND: &str = "checks";
/// The name of the index and of the checker election.
pub(super) const NAME: &str = "all";
const RECONCILE_INTERVAL: Duration = Duration::from_secs(600);
/// The number of entries that one transaction removes.
const REMOVAL_BATCH: usize = 100;

/// Whether registrations write the index.
pub(super) fn is_maintained(frontend: &Frontend) -> bool {
    !frontend.supports(FormatLevel::Release0_6)
}

/// Returns an instance's key in the index. The separator is a zero byte, which names cannot contain.
fn index_key(service: &str, id: &str) -> Bytes {
    key_in(KIND, NAME, &[service, "\0", id])
}

fn parse_index_key(key: &[u8]) -> Option<(String, String)> {
    let rest = key.strip_prefix(&directory(KIND, NAME)[..])?;
    let (service, id) = std::str::from_utf8(rest).ok()?.split_once('\0')?;
    Some((service.to_owned(), id.to_owned()))
}

/// Returns the operation that writes an entry under the lease of its instance, which may be 0. `None` removes the entry.
pub(super) fn update(service: &str, id: &str, lease: Option<u64>) -> TxnBuilder {
    let key = index_key(service, id);
    let Some(lease) = lease else {
        return TxnBuilder::new().remove(&key);
    };
    let put = Put {
        lease,
        ..Put::default()
    };
    TxnBuilder::new().put(&key, put)
}

/// Reconciles the index at once, after each promotion or restore, and at intervals. From format level 14, it removes the
/// entries that an upgrade or a restore has left.
pub(super) async fn repair_index_periodically(system: &Frontend) {
    let schedule = (RECONCILE_INTERVAL, FormatLevel::Release0_5);
    let repair = || async {
        match is_maintained(system) {
            true => reconcile(system).await,
            false => remove_all(system).await,
        }
    };
    // The copied instances can come from a cluster that keeps no index, and their leases expire long before an interval ends.
    let is_copying = || system.check_primary().is_err() || system.unfinished_restore_count() > 0;
    loop {
        tokio::select! {
            biased;
            () = repair_periodically(system, BackgroundTask::HealthCheck, schedule, &repair) => {}
            () = async {
                poll_until(is_copying).await;
                poll_until(|| !is_copying()).await;
            } => {}
        }
    }
}

async fn remove_all(system: &Frontend) -> Result<(), Error> {
    let deadline = || Instant::now() + system.options().timeout;
    let (prefix, mut keys) = (directory(KIND, NAME), Vec::new());
    scan_prefix(system, &prefix, deadline(), |item| keys.push(item.key)).await?;
    for keys in keys.chunks(REMOVAL_BATCH) {
        // A restore would take the removal for the write of another client, and fail.
        if system.unfinished_restore_count() > 0 {
            break;
        }
        let steps = keys.iter().fold(TxnBuilder::new(), TxnBuilder::remove);
        system.execute(steps, None, deadline()).await?;
    }
    Ok(())
}

async fn reconcile(system: &Frontend) -> Result<(), Error> {
    let deadline = || Instant::now() + system.options().timeout;
    let (prefix, mut indexed) = (directory(KIND, NAME), BTreeSet::new());
    scan_prefix(system, &prefix, deadline(), |item| {
        indexed.extend(parse_index_key(&item.key));
    })
    .await?;
    let mut scan = RegistryScan::latest(system, None, deadline()).await?;
    // A refused repair must not prevent the later ones.
    let mut repaired = Ok(());
    while let Some(changes) = scan.next(deadline()).await? {
        for change in changes {
            let has_check = matches!(
                &change.update,
                InstanceUpdate::Registration(Some(instance)) if instance.check.is_some()
            );
            let name = (change.service, change.id);
            if has_check && !indexed.remove(&name) {
                repaired = repair(system, name, deadline()).await.and(repaired);
            }
        }
    }
    for stale in indexed {
        repaired = repair(system, stale, deadline()).await.and(repaired);
    }
    repaired
}

/// Makes an entry match its instance. If the instance changes or expires meanwhile, nothing is written.
async fn repair(
    system: &Frontend,
    (service, id): (String, String),
    deadline: Instant,
) -> Result<(), Error> {
    // A restore writes the index before the instances.
    if system.unfinished_restore_count() > 0 {
        return Ok(());
    }
    let key = instance_key(&service, &id);
    let found = system.get(key.clone(), false, Revision(0), deadline);
    let record = found.await?.record.unwrap_or_default();
    let check = Instance::read(&record).and_then(|instance| instance.check);
    let steps = update(&service, &id, check.map(|_| record.lease));
    let steps = steps.if_changed(&key, record.mod_revision);
    let system = system.exempt_from_quotas();
    system.execute(steps, None, deadline).await.map(drop)
}

#[cfg(test)]
mod tests {
    use caucus_api::registry::is_index_key;

    use super::*;

    #[test]
    fn lease_authorization_recognizes_index_keys() {
        assert!(is_index_key(&index_key("web", "1")));
        assert!(!is_index_key(&instance_key("web", "1")));
    }
}
