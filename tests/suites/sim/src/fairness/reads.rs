//! Probes that read the keys of the load. None of them writes to a participant of its transactions.

use bytes::{Bytes, BytesMut};
use caucus_access::BackupSelection;
use caucus_api::backup::{self, Kind};
use caucus_api::limits::PAGE_KEYS_MAX;
use caucus_api::shard::{RangeRead, ReadMode};
use caucus_api::txn::{TxnBuilder, below};
use caucus_ring::Revision;
use caucus_router::Listing;
use caucus_router::watch::{WatchSpec, WatchUpdate, Watches};
use futures::StreamExt as _;

use super::prober::{HOT, ProbeScript, Prober, ROOT, describe, probe, require};

pub(super) const SCRIPTS: &[ProbeScript] = &[
    |client| Box::pin(gets(client)),
    |client| Box::pin(replica_reads(client)),
    |client| Box::pin(serializable_reads(client)),
    |client| Box::pin(listings(client)),
    |client| Box::pin(snapshot_reads(client)),
    |client| Box::pin(read_only_txns(client)),
    |client| Box::pin(lease_reads(client)),
    |client| Box::pin(watches(client)),
    |client| Box::pin(backups(client)),
];

pub(super) fn listing(prefix: Bytes) -> Listing {
    let span = below(&prefix);
    Listing {
        start: span.start,
        end: span.end,
        limit: PAGE_KEYS_MAX,
        ..Listing::default()
    }
}

async fn gets(client: Prober) -> Option<()> {
    let key = client.key(1, HOT);
    probe!(client.get(key.clone(), false, Revision(0)));
    probe!(client.get_global(key.clone(), false));
    probe!(client.history(key, 0, 10)).map(drop)
}

async fn replica_reads(client: Prober) -> Option<()> {
    for mode in [ReadMode::Local, ReadMode::Sequential] {
        let keys = (client.key(1, "sibling"), client.key(1, HOT));
        probe!(client.get_with_sibling(keys, mode, Revision(0)));
        let mut local = listing(client.key(1, ""));
        local.mode = mode;
        probe!(client.list(&local, Revision(0)), "replica");
    }
    Some(())
}

async fn serializable_reads(client: Prober) -> Option<()> {
    let spans = [below(&ROOT.into())];
    probe!(client.lowest_revision(&spans));
    let (revision, is_near) = probe!(client.common_revision(&spans))?;
    probe!(client.get_local(client.key(1, HOT), false, (revision, false)));
    let mut all = listing(ROOT.into());
    (all.revision, all.prefers_local) = (Some(revision), is_near);
    probe!(client.list(&all, Revision(0)), "serializable").map(drop)
}

async fn listings(client: Prober) -> Option<()> {
    let (directory, mut all) = (listing(client.key(1, "")), listing(ROOT.into()));
    probe!(client.list(&directory, Revision(0)), "one group");
    probe!(client.list(&all, Revision(0)));
    (all.count, all.count_only) = (true, true);
    probe!(client.list(&all, Revision(0)), "count").map(drop)
}

async fn snapshot_reads(client: Prober) -> Option<()> {
    let revision = client.write_unrelated_key().await?;
    let mut all = listing(ROOT.into());
    all.revision = Some(revision);
    probe!(client.list(&all, Revision(0)), "snapshot");
    let revision = probe!(client.granted())?;
    probe!(client.get_at(client.key(1, HOT), false, Some(revision), Revision(0)));
    probe!(client.check_granted(revision))
}

async fn read_only_txns(client: Prober) -> Option<()> {
    for prefix in [client.key(1, ""), Bytes::from(ROOT)] {
        let txn = TxnBuilder::new().range(RangeRead {
            span: Some(below(&prefix)),
            ..RangeRead::default()
        });
        client.transact("Router::txn read-only", txn).await;
    }
    Some(())
}

async fn lease_reads(client: Prober) -> Option<()> {
    probe!(client.leases());
    probe!(client.leases_by_id(&[client.lease]));
    let status = probe!(client.lease(client.lease))?;
    probe!(client.lease_keys(&status)).map(drop)
}

/// A watch over all groups receives a new event, and then another watch receives it from history.
async fn watches(client: Prober) -> Option<()> {
    let mut live = open_watch(&client, None).await?;
    let revision = client.write_unrelated_key().await?;
    client
        .request("Watches::next", receive(&mut live, revision))
        .await;
    drop(live);
    let mut resumed = open_watch(&client, Some(Revision(revision.0 - 1))).await?;
    client
        .request("Watches::next resumed", receive(&mut resumed, revision))
        .await
}

async fn open_watch(client: &Prober, from: Option<Revision>) -> Option<Watches> {
    let span = below(&ROOT.into());
    let spec = WatchSpec {
        start: span.start,
        end: Some(span.end),
        from,
        ..WatchSpec::default()
    };
    let mut watches = client.router.watches();
    let opening = watches.open(1, &spec, client.deadline());
    client.request("Watches::open", opening).await?;
    Some(watches)
}

async fn receive(watches: &mut Watches, revision: Revision) -> Result<(), String> {
    loop {
        let events = match watches.next().await.update {
            WatchUpdate::Events { events, .. } => events,
            WatchUpdate::Ended(end) => return Err(describe(end)),
        };
        if events.iter().any(|event| event.revision == revision.0) {
            return Ok(());
        }
    }
}

async fn backups(client: Prober) -> Option<()> {
    let after = client.write_unrelated_key().await?;
    client.request("backup", back_up(&client, None)).await;
    client.write_unrelated_key().await?;
    client
        .request("backup incremental", back_up(&client, Some(after)))
        .await
}

async fn back_up(client: &Prober, after: Option<Revision>) -> Result<(), String> {
    let wanted = BackupSelection {
        after,
        ..BackupSelection::default()
    };
    let contents = client.accessor.contents(wanted, client.deadline());
    let (_, mut contents) = contents.await.map_err(describe)?;
    let mut arrived = BytesMut::new();
    while let Some(chunk) = contents.next().await {
        arrived.extend_from_slice(&chunk);
    }
    let mut last = None;
    while let Some(entry) = backup::take(&mut arrived).map_err(describe)? {
        last = entry.kind;
    }
    require(matches!(last, Some(Kind::End(_))), last)
}
