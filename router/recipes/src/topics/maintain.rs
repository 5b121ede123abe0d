//! The task that trims or purges a topic. A router runs at most one for each topic.

use std::collections::HashMap;
use std::sync::MutexGuard;

use caucus_access::Accessor;
use caucus_metrics::BackgroundTask;
use caucus_sync::Mutex;
use tokio::time::Instant;

use super::trim::{TopicTrimmer, TrimProgress};
use super::{Error, delete};

/// Starts removing the messages beyond the retention policy, or all keys behind a tombstone.
pub(super) fn start(accessor: &Accessor, topic: &str) {
    let Some(turn) = TrimGuard::take(accessor, topic) else {
        return;
    };
    // The task runs as the system principal, regardless of the publisher's permissions.
    let (system, topic) = (accessor.as_system(), topic.to_owned());
    tokio::spawn(async move {
        let (mut reserved, mut trimmer) = (Some(turn), TopicTrimmer::default());
        while let Some(turn) = reserved {
            if let Err(error) = run(&system, &topic, &mut trimmer).await {
                BackgroundTask::TopicRetention.retries(format_args!("topic {topic:?}: {error}"));
            }
            reserved = turn.finish();
        }
    });
}

pub(super) async fn run(
    system: &Accessor,
    topic: &str,
    trimmer: &mut TopicTrimmer,
) -> Result<(), Error> {
    loop {
        let deadline = Instant::now() + system.options().timeout;
        match trimmer.step(system, topic, deadline).await? {
            TrimProgress::Partial => {}
            TrimProgress::Complete => return Ok(()),
            TrimProgress::Tombstone => return delete::purge(system, topic).await,
        }
    }
}

/// Returns the time until which a committed request waits for its cleanup. The rest remains for the response.
pub(super) fn halfway_to(deadline: Instant) -> Instant {
    let now = Instant::now();
    now + deadline.saturating_duration_since(now) / 2
}

/// The topics that this router is currently trimming, each with whether a later publication needs another run.
#[derive(Debug, Default)]
struct TrimmingTopics(Mutex<HashMap<String, bool>>);

/// Reserves the trimming of a topic until dropped. Concurrent runs would only duplicate work.
struct TrimGuard {
    accessor: Accessor,
    topic: String,
    is_released: bool,
}

impl TrimGuard {
    /// Returns `None` if the topic is already being trimmed, and requests another run in that case.
    fn take(accessor: &Accessor, topic: &str) -> Option<TrimGuard> {
        let mut topics = trimming(accessor);
        let is_running = topics.contains_key(topic);
        topics.insert(topic.to_owned(), is_running);
        (!is_running).then(|| TrimGuard {
            accessor: accessor.clone(),
            topic: topic.to_owned(),
            is_released: false,
        })
    }

    /// Ends a run. Keeps the reservation if another run was requested, and releases it atomically otherwise.
    fn finish(mut self) -> Option<TrimGuard> {
        let mut topics = trimming(&self.accessor);
        let repeats = topics.get_mut(&self.topic).is_some_and(std::mem::take);
        if !repeats {
            topics.remove(&self.topic);
        }
        drop(topics);
        self.is_released = !repeats;
        repeats.then_some(self)
    }
}

impl Drop for TrimGuard {
    fn drop(&mut self) {
        if !self.is_released {
            trimming(&self.accessor).remove(&self.topic);
        }
    }
}

fn trimming(accessor: &Accessor) -> MutexGuard<'_, HashMap<String, bool>> {
    let TrimmingTopics(topics) = accessor.extension();
    topics.lock().expect("the mutex is not poisoned")
}
