//! The cases of watches and streams. A client drops a stream, or cancels its `next` and reads on.

use caucus_access::Watches;
use caucus_cancellation::{SETTLE, TrialError, TrialResult};
use caucus_recipes::Freshness;
use caucus_recipes::config::ConfigWatch;
use caucus_recipes::elections::{self, Observer};
use caucus_recipes::members::MemberWatch;
use caucus_recipes::services::ServiceWatch;
use caucus_recipes::topics::{StartOffset, Subscription, TopicDelivery};
use caucus_ring::Revision;
use caucus_router::watch::{WatchSpec, WatchUpdate};
use futures::future::join;
use tokio::time::{sleep, timeout};

use super::client::{TrialClient, ensure, succeeded};
use super::{queues, recipes};
use crate::scene::deadline;

cases![
    drop_watches,
    drop_observer,
    drop_subscription,
    resume_watch,
    resume_observer,
    resume_member_watch,
    resume_service_watch,
    resume_config_watch,
    resume_subscription,
];

/// Returns the item that a concurrent write causes. The write's wakeups add await points, so the cancellations of `next`
/// spread over its duration.
macro_rules! resumed {
    ($client:ident, $next:expr, $write:expr) => {{
        let reading = async {
            let first = $client.trial.abandon($next).await;
            match first {
                Some(item) => item,
                None => $next.await,
            }
        };
        let writing = async {
            sleep(SETTLE * 2).await;
            $write.await
        };
        let (item, written) = join(reading, writing).await;
        written?;
        item?
    }};
}

/// Opens a watch across both groups.
async fn watch(client: &TrialClient, from: Option<Revision>) -> TrialResult<Watches> {
    let spec = WatchSpec {
        start: "/k/".into(),
        end: Some("/k0".into()),
        from,
        strict: true,
        ..WatchSpec::default()
    };
    let mut watches = client.accessor.watches();
    watches.open(0, &spec, deadline()).await?;
    Ok(watches)
}

/// Waits for events, and returns their number.
async fn next_events(watches: &mut Watches) -> TrialResult<usize> {
    loop {
        match watches.next().await.update {
            WatchUpdate::Events { events, .. } if events.is_empty() => {}
            WatchUpdate::Events { events, .. } => return Ok(events.len()),
            WatchUpdate::Ended(end) => return Err(TrialError(format!("the watch ended: {end:?}"))),
        }
    }
}

async fn drop_watches(client: TrialClient) -> TrialResult {
    let from = client.put_both(0).await?;
    let request = async {
        let _live = watch(&client, None).await?;
        let mut replaying = watch(&client, Some(from)).await?;
        next_events(&mut replaying).await
    };
    succeeded(client.trial.abandon(request).await)
}

async fn drop_observer(client: TrialClient) -> TrialResult {
    let (accessor, name) = client.object();
    let queue = elections::queue(name);
    let request = Observer::begin(accessor, &queue, deadline());
    succeeded(client.trial.abandon(request).await)
}

async fn drop_subscription(client: TrialClient) -> TrialResult {
    let (accessor, name) = client.object();
    recipes::publish(&client).await?;
    let request = async {
        let opened = Subscription::open(accessor, name, StartOffset::First, deadline());
        let mut stream = opened.await?;
        stream.next().await?;
        let is_idle = timeout(SETTLE, stream.next()).await.is_err();
        ensure(is_idle, "a message was repeated")
    };
    succeeded(client.trial.abandon(request).await)
}

async fn resume_watch(client: TrialClient) -> TrialResult {
    let (mut watches, [key, _]) = (watch(&client, None).await?, client.keys());
    let events = resumed!(client, next_events(&mut watches), client.put(&key, 0));
    ensure(events == 1, "an event was repeated")
}

async fn resume_observer(client: TrialClient) -> TrialResult {
    let (accessor, name) = client.object();
    let mut stream = Observer::begin(accessor, &elections::queue(name), deadline()).await?;
    let (_, leader) = resumed!(client, stream.next(), queues::campaign(&client));
    ensure(leader.is_some(), "the leader is missing")
}

async fn resume_member_watch(client: TrialClient) -> TrialResult {
    let (accessor, name) = client.object();
    let mut stream = MemberWatch::open(accessor, name, deadline()).await?;
    let events = resumed!(client, stream.next(), recipes::join(&client));
    ensure(events.len() == 1, "the member is missing")
}

async fn resume_service_watch(client: TrialClient) -> TrialResult {
    let (accessor, name) = client.object();
    let mut stream = ServiceWatch::open(accessor, name, Freshness::Latest, deadline()).await?;
    resumed!(
        client,
        stream.changed(),
        recipes::register(&client, recipes::PLAIN_INSTANCE)
    );
    ensure(stream.instances().0.len() == 1, "the instance is missing")
}

async fn resume_config_watch(client: TrialClient) -> TrialResult {
    let (accessor, path) = (&client.accessor, recipes::config_path(&client));
    let mut stream = ConfigWatch::open(accessor, &path, accessor.highest(), deadline()).await?;
    let (changes, _) = resumed!(client, stream.next(), recipes::set_config(&client));
    ensure(changes.contains_key(&path), "the publication is missing")
}

/// The first message comes from a listing, and the second from the watch.
async fn resume_subscription(client: TrialClient) -> TrialResult {
    let (accessor, name) = client.object();
    recipes::publish(&client).await?;
    let mut stream = Subscription::open(accessor, name, StartOffset::First, deadline()).await?;
    let mut offsets = Vec::new();
    resumed!(
        client,
        read_two(&mut stream, &mut offsets),
        recipes::publish(&client)
    );
    ensure(offsets == [0, 1], "a message was lost or repeated")
}

async fn read_two(stream: &mut Subscription, offsets: &mut Vec<u64>) -> TrialResult {
    while offsets.len() < 2 {
        let TopicDelivery::Messages(messages) = stream.next().await? else {
            return ensure(false, "the subscription reported a gap");
        };
        offsets.extend(messages.iter().map(|message| message.offset));
    }
    Ok(())
}
