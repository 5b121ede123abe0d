//! Publishes messages.

use caucus_access::{Accessor, ExecutedTxn};
use caucus_api::ProblemKind;
use caucus_api::shard::{Put, Sequence};
use caucus_api::txn::TxnBuilder;
use caucus_ring::Revision;
use caucus_router::IdempotencyKey;
use prost::Message as _;
use tokio::time::Instant;

use super::batch::{Batch, CONTENT_TYPE, Message};
use super::retain::{self, Policy, RetentionState};
use super::{Error, TopicGeneration, delete, inside, maintain};

/// The result of a publication.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Published {
    /// The offset of the first message.
    pub first: u64,
    /// The offset of the last message.
    pub last: u64,
    /// The revision of the publication.
    pub revision: Revision,
}

/// Publishes one or more messages at consecutive offsets, at most once per idempotency key.
pub async fn publish(
    accessor: &Accessor,
    topic: &str,
    messages: Vec<Message>,
    name: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<Published, Error> {
    let count = messages.len() as u64;
    let time_ms = (accessor.options().unix_ms)();
    let batch = Batch { messages, time_ms }.encode_to_vec();
    let bytes = batch.len();
    let steps = TxnBuilder::new()
        .sequence(Sequence {
            counter: inside(topic, "n"),
            prefix: inside(topic, "m/"),
            count,
            put: Some(Put {
                value: batch.into(),
                content_type: CONTENT_TYPE.to_owned(),
                ..Put::default()
            }),
        })
        .add(&inside(topic, "b"), bytes as i64)
        .read(&inside(topic, "p"))
        .read(&inside(topic, "r"));
    let mut done = append(accessor, topic, &steps, name, deadline).await?;
    let sequenced = done.sequenced(0);
    let published = Published {
        first: sequenced.first,
        last: sequenced.first + count - 1,
        revision: done.revision,
    };
    let (retention, total) = (done.record(3), done.changed(1).record);
    let trimmed_at = retention.as_ref().map_or(0, |record| record.mod_revision);
    // The first publication creates both counters.
    let generation = TopicGeneration::of(total.as_ref());
    // The publication has committed, so a malformed record only suspends the retention. Reads of the topic report it.
    if let Ok(policy) = Policy::read(done.record(2).as_ref())
        && let Ok(removed) = RetentionState::read(retention.as_ref())
        && let Ok(bytes) = retain::number(total.as_ref())
        && (removed.may_be_stale(trimmed_at, generation, published.last + 1)
            || policy
                .is_some_and(|it| it.is_exceeded(published.last + 1, bytes, time_ms, &removed)))
    {
        maintain::start(accessor, topic);
    }
    Ok(published)
}

/// Executes a publication, after the purge if it meets a tombstone. That refusal does not consume the idempotency key.
async fn append(
    accessor: &Accessor,
    topic: &str,
    steps: &TxnBuilder,
    name: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<ExecutedTxn, Error> {
    let mut unexplained = 0;
    loop {
        let done = accessor.execute(steps.clone(), name, deadline).await?;
        // A purge can end before the wait begins. If that seems to happen twice, a counter is malformed.
        if done.problem.map(|it| it.kind()) != Some(ProblemKind::NotAnInteger) || unexplained == 2 {
            return Ok(done.possible()?);
        }
        if !Box::pin(delete::wait_for_purge(accessor, topic, deadline)).await? {
            unexplained += 1;
        }
    }
}
