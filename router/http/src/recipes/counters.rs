//! The HTTP API of counters and sequences.

use caucus_recipes::counters::{self, Count};

use crate::call::{HttpCall, TIMEOUT, check_count};
use crate::condition;
use crate::json::ObjectWriter;
use crate::openapi::{self, Operation, fields, integer};
use crate::problem::{Code, Problem};
use crate::reply::{self, Answer};

/// The maximum number of sequence numbers per request.
const BLOCK_MAX: i64 = 1 << 32;

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "CounterSet")]
struct SetBody {
    value: i64,
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "CounterAdd")]
struct AddBody {
    /// The amount to add. Defaults to 1.
    #[serde(default)]
    by: Option<i64>,
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "CounterNext")]
struct NextBody {
    /// The number of sequence numbers to allocate. Defaults to 1.
    #[serde(default)]
    count: Option<i64>,
}

pub(crate) fn operations() -> Vec<Operation> {
    const COUNTER: &str = "/v1/counters/{counter}";
    let (add, next) = ("/v1/counters/{counter}/add", "/v1/counters/{counter}/next");
    let value = || {
        fields()
            .has("value", integer())
            .numbers("revision")
            .named("Counter")
    };
    let block = fields().has("first last", integer()).numbers("revision");
    let operations = [
        openapi::get(
            "get_counter",
            COUNTER,
            "Returns a counter's value, or 0 if it was never set",
        )
        .handler(read)
        .gives(200, value()),
        openapi::put("set_counter", COUNTER, "Sets a counter's value")
            .conditional()
            .handler(set)
            .takes::<SetBody>()
            .named()
            .gives(200, value()),
        openapi::delete("delete_counter", COUNTER, "Removes a counter")
            .conditional()
            .handler(remove)
            .named()
            .done(),
        openapi::post(
            "add_to_counter",
            add,
            "Adds to a counter and returns the new value",
        )
        .conditional()
        .handler(self::add)
        .takes::<AddBody>()
        .named()
        .gives(200, value()),
        openapi::post(
            "next_of_counter",
            next,
            "Allocates the next number or block of a sequence",
        )
        .conditional()
        .handler(self::next)
        .takes::<NextBody>()
        .named()
        .gives(200, block),
    ];
    let operations = operations.into_iter();
    let impossible = &[Code::Impossible];
    operations
        .map(|it| it.query(TIMEOUT).fails(impossible))
        .collect()
}

async fn read(call: HttpCall<'_>, counter: &str) -> Result<Answer, Problem> {
    let count = counters::read(call.frontend, counter, call.deadline).await?;
    Ok(shown(&count))
}

async fn set(mut call: HttpCall<'_>, counter: &str) -> Result<Answer, Problem> {
    let (SetBody { value }, body) = call.json().await?;
    let condition = condition::of_write(&call.parts.headers)?;
    let name = call.idempotency_key(&body)?;
    let count = counters::set(
        call.frontend,
        counter,
        value,
        condition,
        name,
        call.deadline,
    )
    .await?;
    Ok(shown(&count))
}

async fn remove(call: HttpCall<'_>, counter: &str) -> Result<Answer, Problem> {
    let condition = condition::of_write(&call.parts.headers)?;
    let name = call.idempotency_key(b"")?;
    let revision = counters::remove(call.frontend, counter, condition, name, call.deadline).await?;
    Ok(reply::done_at(revision))
}

async fn add(mut call: HttpCall<'_>, counter: &str) -> Result<Answer, Problem> {
    let (requested, body) = call.json::<AddBody>().await?;
    let condition = condition::of_write(&call.parts.headers)?;
    let name = call.idempotency_key(&body)?;
    let by = requested.by.unwrap_or(1);
    let count = counters::add(call.frontend, counter, by, condition, name, call.deadline).await?;
    Ok(shown(&count))
}

async fn next(mut call: HttpCall<'_>, counter: &str) -> Result<Answer, Problem> {
    let (requested, body) = call.json::<NextBody>().await?;
    let taken = requested.count.unwrap_or(1);
    check_count("count", taken, BLOCK_MAX)?;
    let condition = condition::of_write(&call.parts.headers)?;
    let name = call.idempotency_key(&body)?;
    let count = counters::allocate(
        call.frontend,
        counter,
        taken,
        condition,
        name,
        call.deadline,
    )
    .await?;
    Ok(answer(&count, |object| {
        // The addition did not overflow, so this cannot either.
        object.integer("first", count.value - (taken - 1));
        object.integer("last", count.value);
    }))
}

fn shown(count: &Count) -> Answer {
    answer(count, |object| object.integer("value", count.value))
}

fn answer(count: &Count, fields: impl FnOnce(&mut ObjectWriter<'_>)) -> Answer {
    reply::object_at(count.revision, |object| {
        fields(object);
        object.number("revision", count.changed.0);
    })
}
