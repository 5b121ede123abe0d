//! The HTTP API of counters and sequences.

use caucus_http_types::counters::{Counter, CounterAdd, CounterBlock, CounterNext, CounterSet};
use caucus_recipes::counters::{self, Count};

use crate::call::{HttpCall, TIMEOUT, check_count};
use crate::condition;
use crate::openapi::{self, Operation};
use crate::problem::{Code, Problem};
use crate::reply::{self, FullResponse, Reply};

/// The maximum number of sequence numbers per request.
const BLOCK_MAX: i64 = 1 << 32;

pub(crate) fn operations() -> Vec<Operation> {
    const COUNTER: &str = "/v1/counters/{counter}";
    let (add, next) = ("/v1/counters/{counter}/add", "/v1/counters/{counter}/next");
    let operations = [
        openapi::get(
            "get_counter",
            COUNTER,
            "Returns a counter's value, or 0 if it was never set",
        )
        .handler(read),
        openapi::put("set_counter", COUNTER, "Sets a counter's value")
            .conditional()
            .handler(set)
            .takes::<CounterSet>()
            .stores_idempotency_key(),
        openapi::delete("delete_counter", COUNTER, "Removes a counter")
            .conditional()
            .handler(remove)
            .stores_idempotency_key()
            .done(),
        openapi::post(
            "add_to_counter",
            add,
            "Adds to a counter and returns the new value",
        )
        .conditional()
        .handler(self::add)
        .takes::<CounterAdd>()
        .stores_idempotency_key(),
        openapi::post(
            "next_of_counter",
            next,
            "Allocates the next number or block of a sequence",
        )
        .conditional()
        .handler(self::next)
        .takes::<CounterNext>()
        .stores_idempotency_key(),
    ];
    let operations = operations.into_iter();
    let impossible = &[Code::Impossible];
    operations
        .map(|it| it.query(TIMEOUT).fails(impossible))
        .collect()
}

async fn read(call: HttpCall<'_>, counter: &str) -> Result<Reply<Counter>, Problem> {
    let count = counters::read(call.accessor, counter, call.deadline).await?;
    Ok(shown(&count))
}

async fn set(mut call: HttpCall<'_>, counter: &str) -> Result<Reply<Counter>, Problem> {
    let (CounterSet { value }, body) = call.json().await?;
    let condition = condition::of_write(&call.parts.headers)?;
    let name = call.idempotency_key(&body)?;
    let count = counters::set(
        call.accessor,
        counter,
        value,
        condition,
        name,
        call.deadline,
    )
    .await?;
    Ok(shown(&count))
}

async fn remove(call: HttpCall<'_>, counter: &str) -> Result<FullResponse, Problem> {
    let condition = condition::of_write(&call.parts.headers)?;
    let name = call.idempotency_key(b"")?;
    let revision = counters::remove(call.accessor, counter, condition, name, call.deadline).await?;
    Ok(reply::done_at(revision))
}

async fn add(mut call: HttpCall<'_>, counter: &str) -> Result<Reply<Counter>, Problem> {
    let (requested, body) = call.json::<CounterAdd>().await?;
    let condition = condition::of_write(&call.parts.headers)?;
    let name = call.idempotency_key(&body)?;
    let by = requested.by.unwrap_or(1);
    let count = counters::add(call.accessor, counter, by, condition, name, call.deadline).await?;
    Ok(shown(&count))
}

async fn next(mut call: HttpCall<'_>, counter: &str) -> Result<Reply<CounterBlock>, Problem> {
    let (requested, body) = call.json::<CounterNext>().await?;
    let taken = requested.count.unwrap_or(1);
    check_count("count", taken, BLOCK_MAX)?;
    let condition = condition::of_write(&call.parts.headers)?;
    let name = call.idempotency_key(&body)?;
    let count = counters::allocate(
        call.accessor,
        counter,
        taken,
        condition,
        name,
        call.deadline,
    )
    .await?;
    let block = CounterBlock {
        // The addition did not overflow, so this cannot either.
        first: count.value - (taken - 1),
        last: count.value,
        revision: count.changed.0,
    };
    Ok(Reply::at(count.revision, &block))
}

fn shown(count: &Count) -> Reply<Counter> {
    let (value, revision) = (count.value, count.changed.0);
    Reply::at(count.revision, &Counter { value, revision })
}
