//! The periodic sweep, which completes interrupted purges and applies the age limits of idle topics.

use std::time::Duration;

use caucus_access::Accessor;
use caucus_api::placement::TimesQuery;
use caucus_metrics::BackgroundTask;
use caucus_ring::Revision;
use caucus_router::Listing;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::retain::{status_of, status_reads};
use super::trim::TopicTrimmer;
use super::{Error, KIND, delete, maintain, messages_at};
use crate::periodic::repair_periodically;
use crate::{Freshness, names};

const INTERVAL: Duration = Duration::from_secs(60);
/// The number of topics whose age one run checks. It bounds the cost of the sweep for any number of topics.
const TOPICS_MAX: usize = 500;
/// The number of seconds by which a node's clock may be ahead of the placement leader's.
const CLOCK_SKEW_S_MAX: u64 = 2;

/// Runs the sweep at once, and then at intervals. The first run ignores the age limits, because the clock of a machine that
/// has just started may not be synchronized yet.
pub async fn sweep_periodically(accessor: Accessor) {
    let (system, cursor) = (accessor.as_system(), Mutex::new(None));
    let start = Instant::now();
    let sweep = || async {
        let purged = delete::purge_all(&system).await;
        let trimmed = match start.elapsed() < INTERVAL {
            true => Ok(()),
            false => trim_next_topics(&system, &mut *cursor.lock().await).await,
        };
        purged.map_err(|error| error.to_string()).and(trimmed)
    };
    repair_periodically(&system, BackgroundTask::TopicRetention, INTERVAL, sweep).await;
}

/// Checks the topics after `cursor`, and advances it. A failed topic waits for the next pass, so it cannot block the others.
async fn trim_next_topics(system: &Accessor, cursor: &mut Option<String>) -> Result<(), String> {
    let (after, deadline) = (cursor.as_deref(), Instant::now() + system.options().timeout);
    let page = names::list(system, KIND, after, TOPICS_MAX, Freshness::Latest, deadline).await;
    let page = page.map_err(|error| error.to_string())?;
    for topic in page.names {
        // A restore may not have written all keys of the topic yet.
        if system.unfinished_restore_count() > 0 {
            return Ok(());
        }
        let topic = cursor.insert(topic);
        let trimmed = trim_if_too_old(system, topic).await;
        trimmed.map_err(|error| format!("topic {topic:?}: {error}"))?;
    }
    if !page.has_more {
        *cursor = None;
    }
    Ok(())
}

/// Trims a topic whose oldest message may exceed the age limit. The check reads no messages.
async fn trim_if_too_old(system: &Accessor, topic: &str) -> Result<(), Error> {
    let deadline = Instant::now() + system.options().timeout;
    let mut found = system.execute(status_reads(topic), None, deadline).await?;
    let (status, view) = status_of(system, topic, &mut found, deadline).await?;
    let (oldest_ms, now_ms) = (view.retention.first_time_ms, (system.options().unix_ms)());
    let second = status.first.saturating_add(1);
    if second >= status.next || !status.policy.is_too_old(oldest_ms, now_ms) {
        return Ok(());
    }
    // The newest publication always stays, so a removal needs a second one.
    let later = Listing {
        start: messages_at(topic, second),
        end: messages_at(topic, status.next),
        limit: 1,
        keys_only: true,
        ..Listing::default()
    };
    let later = system.list(&later, Revision(0), deadline).await?;
    if later.items.is_empty() {
        return Ok(());
    }
    // A clock that is ahead must not remove live messages, so the placement leader has to confirm it.
    let times = system.time_marks(TimesQuery::default(), deadline).await?;
    if now_ms / 1000 > times.now_s + CLOCK_SKEW_S_MAX {
        return Ok(());
    }
    maintain::run(system, topic, &mut TopicTrimmer::default()).await
}
