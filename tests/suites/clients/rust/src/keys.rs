//! Keys, transactions, watches and compaction. Each key has its own directory, so the keys span groups.

use etcd_client::{
    Client, Compare, CompareOp, DeleteOptions, EventType, GetOptions, PutOptions, SortOrder,
    SortTarget, Txn, TxnOp, TxnOpResponse, WatchOptions,
};

use crate::{Checked, assert_fails};

/// Writes a key and returns the revision.
async fn put(client: &mut Client, key: &str, value: &str) -> Result<i64, etcd_client::Error> {
    let response = client.put(key, value, None).await?;
    Ok(response.header().expect("a header").revision())
}

pub async fn ranges(client: &mut Client) -> Checked {
    let mut revision = 0;
    for n in 0..10 {
        revision = put(client, &format!("/kv/{n}/k"), &n.to_string()).await?;
    }
    let options = PutOptions::new().with_prev_key();
    let replaced = client.put("/kv/9/k", "new", Some(options)).await?;
    assert_eq!(replaced.prev_key().map(|kv| kv.value()), Some(&b"9"[..]));
    let prefix = GetOptions::new().with_prefix().with_revision(revision);
    let last = prefix.with_sort(SortTarget::Key, SortOrder::Descend);
    let page = client.get("/kv/", Some(last.with_limit(2))).await?;
    let values: Vec<&[u8]> = page.kvs().iter().map(|kv| kv.value()).collect();
    assert_eq!(values, [b"9", b"8"]);
    assert_eq!((page.count(), page.more()), (10, true));
    let options = DeleteOptions::new().with_prefix().with_prev_key();
    let deleted = client.delete("/kv/", Some(options)).await?;
    assert_eq!((deleted.deleted(), deleted.prev_kvs().len()), (10, 10));
    Ok(())
}

pub async fn transactions(client: &mut Client) -> Checked {
    let puts = (0..5).map(|n| TxnOp::put(format!("/txn/{n}/k"), "v", None));
    let create = Txn::new()
        .when([Compare::version("/txn/0/k", CompareOp::Equal, 0)])
        .and_then(puts.collect::<Vec<_>>())
        .or_else([TxnOp::get("/txn/", Some(GetOptions::new().with_prefix()))]);
    let first = client.txn(create.clone()).await?;
    let second = client.txn(create).await?;
    assert!(first.succeeded() && !second.succeeded());
    let [TxnOpResponse::Get(read)] = &second.op_responses()[..] else {
        return Err(format!("unexpected response: {second:?}").into());
    };
    let revisions: Vec<i64> = read.kvs().iter().map(|kv| kv.mod_revision()).collect();
    assert_eq!(
        revisions,
        [first.header().ok_or("no header")?.revision(); 5]
    );
    Ok(())
}

pub async fn watches(client: &mut Client) -> Checked {
    let start = put(client, "/watch/a/k", "1").await?;
    let options = WatchOptions::new().with_prefix().with_prev_key();
    let options = options.with_start_revision(start);
    let mut watch = client.watch("/watch/", Some(options)).await?;
    let created = watch.message().await?.ok_or("the watch ended")?;
    assert!(created.created());
    put(client, "/watch/b/k", "2").await?;
    client.delete("/watch/a/k", None).await?;
    let mut events = Vec::new();
    while events.len() < 3 {
        let response = watch.message().await?.ok_or("the watch ended")?;
        for event in response.events() {
            let kv = event.prev_kv().or(event.kv()).ok_or("no key")?;
            events.push((event.event_type(), kv.value_str()?.parse::<u8>()?));
        }
    }
    let (put, delete) = (EventType::Put, EventType::Delete);
    assert_eq!(events, [(put, 1), (put, 2), (delete, 1)]);
    watch.cancel(created.watch_id()).await?;
    assert!(watch.message().await?.is_some_and(|it| it.canceled()));
    Ok(())
}

pub async fn compaction(client: &mut Client) -> Checked {
    let old = put(client, "/compact/k", "1").await?;
    put(client, "/compact/k", "2").await?;
    let new = put(client, "/compact/k", "3").await?;
    client.compact(new, None).await?;
    let read = client.get("/compact/k", Some(GetOptions::new().with_revision(old)));
    assert_fails(read.await, "required revision has been compacted");
    let options = WatchOptions::new().with_start_revision(old);
    let mut watch = client.watch("/compact/k", Some(options)).await?;
    loop {
        let response = watch.message().await?.ok_or("the watch ended")?;
        if response.canceled() {
            assert_eq!(response.compact_revision(), new);
            return Ok(());
        }
    }
}
