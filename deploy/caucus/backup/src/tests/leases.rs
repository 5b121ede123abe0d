//! The leases of a restore, on a paused clock.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::*;

/// A target whose leases expire.
#[derive(Default)]
struct ExpiringTarget(Mutex<ExpiringState>);

#[derive(Default)]
struct ExpiringState {
    /// The TTL and the last renewal of each lease.
    leases: BTreeMap<u64, (u64, Instant)>,
    /// The keys and their leases, in creation order.
    keys: Vec<(Bytes, u64)>,
    grants: u64,
    /// The lease that expires after the first write.
    expires: Option<u64>,
}

impl ExpiringTarget {
    fn request<T: Send + 'static>(
        &self,
        step: impl FnOnce(&mut ExpiringState) -> Result<T, String> + Send + 'static,
    ) -> BoxFuture<'_, Result<T, String>> {
        Box::pin(async move {
            sleep(Duration::from_millis(80)).await;
            let state = &mut *self.0.lock().unwrap();
            state
                .leases
                .retain(|_, (ttl_s, at)| at.elapsed().as_secs() < *ttl_s);
            state.keys.retain(|(_, id)| state.leases.contains_key(id));
            step(state)
        })
    }
}

impl RestoreTarget for ExpiringTarget {
    fn write(&self, entries: Bytes) -> BoxFuture<'_, Result<(), String>> {
        let mut entries = BytesMut::from(entries);
        self.request(move |state| {
            while let Some(entry) = caucus_api::backup::take(&mut entries).unwrap() {
                match entry.kind.unwrap() {
                    EntryKind::Key(item) => {
                        let id = item.record.unwrap().lease;
                        state.leases.get(&id).ok_or("lease_not_found")?;
                        state.keys.push((item.key, id));
                    }
                    EntryKind::Deleted(gone) => state.keys.retain(|(key, _)| *key != gone.key),
                    other => panic!("{other:?}"),
                }
            }
            if let Some(id) = state.expires.take() {
                state.leases.remove(&id);
            }
            Ok(())
        })
    }

    fn grant(&self, Lease { id, ttl_s, .. }: Lease) -> BoxFuture<'_, Result<u64, String>> {
        self.request(move |state| {
            state.grants += 1;
            state.leases.insert(id, (ttl_s, Instant::now()));
            Ok(id)
        })
    }

    fn keep_alive(&self, mut ids: Vec<u64>) -> BoxFuture<'_, Result<Vec<u64>, String>> {
        self.request(move |state| {
            for id in &ids {
                state
                    .leases
                    .entry(*id)
                    .and_modify(|(_, at)| *at = Instant::now());
            }
            ids.retain(|id| !state.leases.contains_key(id));
            Ok(ids)
        })
    }
}

fn lease(id: u64, ttl_s: u64) -> EntryKind {
    let owner = String::new();
    EntryKind::Lease(Lease { id, ttl_s, owner })
}

fn leased_key(id: u64) -> EntryKind {
    let record = Some(Record {
        lease: id,
        create_revision: id,
        mod_revision: id,
        ..Record::default()
    });
    let key = format!("/{id}").into();
    EntryKind::Key(Item { key, record })
}

async fn restore_entries(
    kinds: Vec<EntryKind>,
    until: u64,
    expires: Option<u64>,
) -> (Restored, ExpiringState) {
    let target = ExpiringTarget::default();
    target.0.lock().unwrap().expires = expires;
    let entries = futures::stream::iter([Ok(Vec::from_iter(kinds.into_iter().map(Entry::from)))]);
    let done = write((entries, until), &KeySelection::default(), &target).await;
    (done.unwrap(), target.0.into_inner().unwrap())
}

#[tokio::test(start_paused = true)]
async fn short_and_expired_leases_keep_their_keys_in_order() {
    // The grants take longer than the TTL. One lease expires after its key was written, or before.
    for expires in [None, Some(7), Some(300)] {
        let kinds = (1..=1000).flat_map(|id| [lease(id, 1), leased_key(id)]);
        let (_, state) = restore_entries(kinds.collect(), u64::MAX, expires).await;
        assert!(state.keys.iter().map(|(_, id)| *id).eq(1..=1000));
        assert_eq!(state.grants, 1000 + u64::from(expires.is_some()));
    }
}

#[tokio::test(start_paused = true)]
async fn leases_without_keys_are_restored_and_uncertain_ttls_are_reported() {
    let end = |revision| EntryKind::End(End { revision });
    // Between the backups, lease 2 ends, ID 3 is reused, lease 4 begins, and lease 6 begins and ends.
    let mut kinds = vec![
        lease(1, 10),
        lease(2, 20),
        lease(3, 30),
        leased_key(3),
        end(5),
    ];
    kinds.extend([
        lease(1, 10),
        lease(3, 5),
        lease(4, 40),
        leased_key(6),
        end(9),
    ]);
    for (until, ttls, uncertain) in [
        (7, vec![10, 30, 60], vec![3, 6]),
        (9, vec![10, 5, 40, 60], vec![6]),
    ] {
        let (done, state) = restore_entries(kinds.clone(), until, None).await;
        assert!(state.leases.values().map(|(ttl_s, _)| *ttl_s).eq(ttls));
        assert!(
            done.uncertain_leases
                .iter()
                .map(|lease| lease.id)
                .eq(uncertain)
        );
    }
}
