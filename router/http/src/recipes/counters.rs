//! The HTTP API of counters, at `/v1/counters/{name}`: `GET`, `PUT {"value"}` and `DELETE`. `POST …/add {"by"}` returns
//! the new value. `POST …/next {"count"}` allocates sequence numbers and returns the first and the last.

use caucus_recipes::counters::{self, Count, Error};
use http::Method;
use tokio::time::Instant;

use crate::call::{self, HttpCall, TIMEOUT, check_count};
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
        .gives(200, value()),
        openapi::put("set_counter", COUNTER, "Sets a counter's value")
            .takes::<SetBody>()
            .named()
            .gives(200, value()),
        openapi::delete("delete_counter", COUNTER, "Removes a counter")
            .named()
            .done(),
        openapi::post(
            "add_to_counter",
            add,
            "Adds to a counter and returns the new value",
        )
        .takes::<AddBody>()
        .named()
        .gives(200, value()),
        openapi::post(
            "next_of_counter",
            next,
            "Allocates the next number or block of a sequence",
        )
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

pub(crate) async fn handle(call: HttpCall<'_>) -> Result<Answer, Problem> {
    let (_, deadline) = call.query(TIMEOUT)?;
    match call.segments()[..] {
        [counter] => one_counter(call, &call::name(counter)?, deadline).await,
        [counter, "add"] => add(call, &call::name(counter)?, deadline).await,
        [counter, "next"] => next(call, &call::name(counter)?, deadline).await,
        _ => Err(call.no_route()),
    }
}

async fn one_counter(
    mut call: HttpCall<'_>,
    counter: &str,
    deadline: Instant,
) -> Result<Answer, Problem> {
    let frontend = call.frontend;
    let count = match *call.method() {
        Method::GET => counters::read(frontend, counter, deadline).await?,
        Method::PUT => {
            let (requested, body) = call.json::<SetBody>().await?;
            let name = call.idempotency_key(&body)?;
            counters::set(frontend, counter, requested.value, name, deadline).await?
        }
        Method::DELETE => {
            let name = call.idempotency_key(b"")?;
            let revision = counters::remove(frontend, counter, name, deadline).await?;
            return Ok(reply::done_at(revision));
        }
        _ => return Err(Problem::method_not_allowed("GET, PUT, DELETE")),
    };
    Ok(shown(&count))
}

async fn add(mut call: HttpCall<'_>, counter: &str, deadline: Instant) -> Result<Answer, Problem> {
    call.only("POST")?;
    let (requested, body) = call.json::<AddBody>().await?;
    let name = call.idempotency_key(&body)?;
    let by = requested.by.unwrap_or(1);
    let count = counters::add(call.frontend, counter, by, name, deadline).await?;
    Ok(shown(&count))
}

async fn next(mut call: HttpCall<'_>, counter: &str, deadline: Instant) -> Result<Answer, Problem> {
    call.only("POST")?;
    let (requested, body) = call.json::<NextBody>().await?;
    let taken = requested.count.unwrap_or(1);
    check_count("count", taken, BLOCK_MAX)?;
    let name = call.idempotency_key(&body)?;
    let count = counters::allocate(call.frontend, counter, taken, name, deadline).await?;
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

impl From<Error> for Problem {
    fn from(error: Error) -> Problem {
        match error {
            Error::Store(error) => error.into(),
            Error::Overflow | Error::NotANumber => {
                Problem::new(Code::Impossible, error.to_string()).of_write()
            }
        }
    }
}
