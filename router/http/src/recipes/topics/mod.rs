//! The HTTP API of topics, at `/v1/topics`.
//!
//! ```text
//!  GET    /v1/topics                            the topic names
//!  GET    …/{topic}                             the offsets and the retention policy
//!  PUT    …/{topic}                             {"retention": {"messages_max", "bytes_max", "age_seconds_max"}}
//!  DELETE …/{topic}
//!  POST   …/{topic}/messages                    {"messages": [{"key", "value"|"value64", "content_type"}]}
//!  POST   …/{topic}/message                     publishes the body as one message; ?key=
//!  GET    …/{topic}/messages                    a page: ?from=first|last|OFFSET, ?limit, ?key
//!  GET    …/{topic}/subscribe                   a stream; Last-Event-ID is the last offset received
//!  GET    …/{topic}/consumers                   durable consumers
//!  PUT    …/{topic}/consumers/{name}            {"from", "shared"}
//!  GET, DELETE
//!  GET    …/consumers/{name}/messages           a page from the first unacknowledged offset; also …/subscribe
//!  POST   …/consumers/{name}/ack                {"offset"}; for a shared consumer also {"from", "to"}
//!  POST   …/consumers/{name}/seek               {"offset"}
//!  POST   …/consumers/{name}/fetch              {"member", "count", "visible", "wait"}
//! ```

mod consumers;
mod described;
mod messages;
mod stream;

use caucus_recipes::topics::{self, Error, Policy, StartOffset};
use http::{Method, Response};

use crate::body::or_default;
use crate::call::{self, HttpCall, TIMEOUT};
use crate::json::ObjectWriter;
use crate::params::{Params, impossible};
use crate::problem::{Code, Problem, invalid};
use crate::recipes::listing;
use crate::reply::{self, Answer};

pub(crate) use self::described::operations;

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "TopicSet")]
struct TopicBody {
    #[serde(default, deserialize_with = "or_default")]
    retention: Policy,
}

pub(crate) async fn handle(call: HttpCall<'_>) -> Result<Response<reply::Body>, Problem> {
    let segments = call.segments();
    let Some(topic) = segments.first() else {
        return listing::names(call, "topic", "topics")
            .await
            .map(reply::whole);
    };
    let topic = call::name(topic)?;
    let answer = match segments[1..] {
        [] => one(call, &topic).await,
        ["messages"] if call.method() == Method::GET => messages::page(call, &topic).await,
        ["messages"] => messages::publish_many(call, &topic).await,
        ["message"] => messages::publish_one(call, &topic).await,
        ["subscribe"] => return stream::begin_at(call, &topic).await,
        ["consumers"] => consumers::list(call, &topic).await,
        ["consumers", name] => consumers::one(call, &topic, &call::name(name)?).await,
        ["consumers", name, "subscribe"] => {
            return stream::begin_as(call, &topic, &call::name(name)?).await;
        }
        ["consumers", name, what] => consumers::work(call, &topic, &call::name(name)?, what).await,
        _ => Err(call.no_route()),
    };
    answer.map(reply::whole)
}

async fn one(mut call: HttpCall<'_>, topic: &str) -> Result<Answer, Problem> {
    let deadline = call.deadline(&call.params(TIMEOUT)?)?;
    let frontend = call.frontend;
    match *call.method() {
        Method::GET => {}
        Method::PUT => {
            let (requested, _) = call.json::<TopicBody>().await?;
            topics::set_policy(frontend, topic, &requested.retention, deadline).await?;
        }
        Method::DELETE => {
            let revision = topics::remove(frontend, topic, deadline).await?;
            return Ok(reply::done_at(revision));
        }
        _ => return Err(Problem::method_not_allowed("GET, PUT, DELETE")),
    }
    let status = topics::show(frontend, topic, deadline).await?;
    Ok(reply::object_at(frontend.highest(), |object| {
        object.text("topic", topic);
        object.number("first", status.first);
        object.number("next", status.next);
        object.number("bytes", status.bytes);
        let mut retention = ObjectWriter::begin(object.field("retention"));
        let policy = status.policy;
        for (name, limit) in [
            ("messages_max", policy.messages_max),
            ("bytes_max", policy.bytes_max),
            ("age_seconds_max", policy.age_seconds_max),
        ] {
            if let Some(limit) = limit {
                retention.number(name, limit);
            }
        }
        retention.end();
    }))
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

impl From<Error> for Problem {
    fn from(error: Error) -> Problem {
        let code = match error {
            Error::Store(error) => return error.into(),
            Error::Gone { .. } => Code::OffsetGone,
            Error::Beyond { .. } => Code::BeyondEnd,
            Error::Behind { .. } => Code::Acknowledged,
            Error::NoConsumer => Code::NoConsumer,
            Error::Exists => Code::Exists,
            Error::Kind(why) => return invalid(why),
            Error::Full => Code::Busy,
            Error::Contended => Code::Conflict,
        };
        Problem::new(code, error.to_string())
    }
}
