//! Tests of reads whose pin breaks before their first page.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use caucus_api::shard::{
    Followed, Item, OpResponse, Ranged, Record, Reply, Request, SessionProgress, TxnDone,
};
use caucus_api::{Failure, Groups, ReplyBody, ReplyTo, RequestBody, TxnOpResponse};
use caucus_frontend::Accessor;
use caucus_frontend::http::HttpOptions;
use caucus_node_client::AuthCache;
use caucus_recipes::Freshness;
use caucus_recipes::config::{self, ConfigWatch, Path, ReadPoint};
use caucus_recipes::services::{RegistryScan, ServiceWatch};
use caucus_recipes::topics::{self, StartOffset, TopicGeneration};
use caucus_ring::Revision;
use tokio::time::{Instant, timeout};

use crate::cancellations::router_with_oracle;
use crate::support::client::Client;
use crate::support::listen;

const LIMIT: Duration = Duration::from_secs(10);
/// The latest revision before and after the compaction.
const BEFORE: u64 = 5;
const AFTER: u64 = 15;
/// The position of the watches, whose history is compacted too, so that every stream ends.
const WATCH_POSITION: u64 = 1000;

/// Groups in which a physical compaction overtakes the first listing.
#[derive(Default)]
struct OvertakingGroups {
    /// The revision of each listing that names one, and whether the listing was pinned.
    listings: Mutex<BTreeSet<(u64, bool)>>,
    open: Mutex<Vec<ReplyTo>>,
}

impl OvertakingGroups {
    fn latest(&self) -> u64 {
        match self.listings.lock().unwrap().is_empty() {
            true => BEFORE,
            false => AFTER,
        }
    }

    /// Returns the view of a topic with one message.
    fn topic_view(&self) -> ReplyBody {
        let counter = Item {
            key: "n".into(),
            record: Some(Record {
                value: "1".into(),
                ..Record::default()
            }),
        };
        let responses = [vec![counter], Vec::new()].map(|items| OpResponse {
            response: Some(TxnOpResponse::Ranged(Ranged {
                items,
                ..Ranged::default()
            })),
        });
        ReplyBody::Txn(TxnDone {
            revision: self.latest(),
            path: vec![true],
            responses: responses.into(),
            ..TxnDone::default()
        })
    }
}

impl Groups for OvertakingGroups {
    fn submit(&self, request: Request, reply: ReplyTo) {
        let compacted = |revision: u64| ReplyBody::Error(Failure::Compacted { revision }.into());
        let body = match request.body.unwrap() {
            RequestBody::List(list) => {
                if list.revision > 0 {
                    let mut listings = self.listings.lock().unwrap();
                    listings.insert((list.revision, list.is_pinned));
                }
                match list.revision {
                    BEFORE => compacted(AFTER),
                    _ => ReplyBody::Listed(Default::default()),
                }
            }
            RequestBody::Write(_) => self.topic_view(),
            RequestBody::Follow(follow) if follow.partial => ReplyBody::Followed(Followed {
                position: WATCH_POSITION,
                ..Followed::default()
            }),
            RequestBody::Replay(_) => compacted(WATCH_POSITION),
            _ => {
                self.open.lock().unwrap().push(reply);
                return;
            }
        };
        reply(Reply {
            call: request.call,
            body: Some(body),
            ..Reply::default()
        });
    }

    fn progress(&self, _: SessionProgress) {}
}

/// Checks that a reader lists once before the compaction and once after it, both times with a pin.
async fn assert_restarts(name: &str, read: impl AsyncFnOnce(&Accessor)) {
    let groups = Arc::new(OvertakingGroups::default());
    let oracle = groups.clone();
    let router = router_with_oracle(groups.clone(), move || oracle.latest());
    let accessor = Accessor::new(router, AuthCache::without_users(), None);
    timeout(LIMIT, read(&accessor)).await.expect(name);
    let expected = BTreeSet::from([(BEFORE, true), (AFTER, true)]);
    assert_eq!(*groups.listings.lock().unwrap(), expected, "{name}");
}

#[tokio::test]
async fn a_read_that_has_sent_nothing_restarts_after_a_broken_pin() {
    let deadline = Instant::now() + LIMIT;
    let layers = [Path::parse("shop/").unwrap()];
    assert_restarts("a configuration watch", async |accessor: &Accessor| {
        let opened = ConfigWatch::open(accessor, &layers[0], Revision(BEFORE), deadline);
        let mut watch = opened.await.unwrap();
        let page = watch.page(None, deadline).await.unwrap();
        assert_eq!(page.revision, Revision(AFTER));
    })
    .await;
    assert_restarts("merged layers", async |accessor: &Accessor| {
        let merged = config::effective(accessor, &layers, ReadPoint::default(), deadline).await;
        assert_eq!(merged.unwrap().1, Revision(AFTER));
    })
    .await;
    assert_restarts("a registry scan", async |accessor: &Accessor| {
        let opened = RegistryScan::latest(accessor, None, deadline);
        let mut scan = opened.await.unwrap();
        scan.next(deadline).await.unwrap();
        assert_eq!(scan.revision(), Revision(AFTER));
    })
    .await;
    assert_restarts("a service watch", async |accessor: &Accessor| {
        ServiceWatch::open(accessor, "web", Freshness::Latest, deadline)
            .await
            .unwrap();
    })
    .await;
    assert_restarts("a topic page", async |accessor: &Accessor| {
        let (from, generation) = (StartOffset::First, TopicGeneration::ANY);
        let page = topics::page(accessor, "t", from, generation, (1, 1), deadline);
        assert_eq!(page.await.unwrap().next, 1);
    })
    .await;
    assert_restarts("an HTTP watch", async |accessor: &Accessor| {
        let (addr, stop, task) = listen(accessor, HttpOptions::default()).await;
        let mut client = Client::connect(&addr).await;
        let body = client.get("/v1/watch?key=/a&initial").await.body;
        let body = String::from_utf8_lossy(&body);
        let synced = format!(r#""event":"synced","revision":{AFTER},"#);
        assert!(body.contains(&synced), "{body}");
        drop(client);
        stop.cancel();
        task.await.unwrap();
    })
    .await;
}
