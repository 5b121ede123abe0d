//! The HTTP API of topics.

mod consumers;
mod described;
mod messages;
mod stream;

use caucus_http_types::topics::{Topic, TopicLimits, TopicSet};
use caucus_recipes::topics::{self, Policy, StartOffset, TopicGeneration};

use crate::call::HttpCall;
use crate::condition;
use crate::idempotency::GENERATION;
use crate::params::{Params, impossible};
use crate::problem::Problem;
use crate::reply::{self, FullResponse, Reply};

pub(crate) use self::described::operations;

async fn set(mut call: HttpCall<'_>, topic: &str) -> Result<Reply<Topic>, Problem> {
    let (TopicSet { retention }, _) = call.json().await?;
    let must_exist = condition::required_existence(condition::of_write(&call.parts.headers)?)?;
    let policy = &Policy {
        messages_max: retention.messages_max,
        bytes_max: retention.bytes_max,
        age_seconds_max: retention.age_seconds_max,
    };
    let set = topics::set_policy(call.accessor, topic, policy, must_exist, call.deadline).await?;
    set.ok_or_else(|| condition::wrong_existence(must_exist == Some(false)))?;
    caucus_access::changes::record();
    show(call, topic).await
}

async fn remove(call: HttpCall<'_>, topic: &str) -> Result<FullResponse, Problem> {
    let revision = topics::remove(call.accessor, topic, call.deadline).await?;
    Ok(reply::done_at(revision))
}

async fn show(call: HttpCall<'_>, topic: &str) -> Result<Reply<Topic>, Problem> {
    let status = topics::show(call.accessor, topic, call.deadline).await?;
    let shown = Topic {
        topic: topic.to_owned(),
        generation: status.generation.0,
        first: status.first,
        next: status.next,
        bytes: status.bytes,
        retention: TopicLimits {
            messages_max: status.policy.messages_max,
            bytes_max: status.policy.bytes_max,
            age_seconds_max: status.policy.age_seconds_max,
        },
    };
    Ok(Reply::at(call.accessor.highest(), &shown))
}

/// Returns the generation to which the request's offsets belong, if the client names one.
fn generation(call: &HttpCall<'_>) -> Result<Option<TopicGeneration>, Problem> {
    let Some(value) = call.parts.headers.get(GENERATION) else {
        return Ok(None);
    };
    let number = value.to_str().ok().and_then(|text| text.parse().ok());
    let number = number.ok_or_else(|| impossible("Caucus-Generation", "a topic's generation"))?;
    Ok(Some(TopicGeneration(number)))
}

/// Parses the start position from the `from` parameter.
fn begin(params: &Params<'_>) -> Result<Option<StartOffset>, Problem> {
    params.get("from").map(begin_of).transpose()
}

fn begin_of(text: &[u8]) -> Result<StartOffset, Problem> {
    match text {
        b"first" => Ok(StartOffset::First),
        b"last" => Ok(StartOffset::Last),
        digits => {
            let digits = std::str::from_utf8(digits).ok();
            let offset = digits.and_then(|digits| digits.parse().ok());
            let offset = offset.map(StartOffset::Offset);
            offset.ok_or_else(|| impossible("from", "`first`, `last` or an offset"))
        }
    }
}
