//! The HTTP API of single and double barriers.

use bytes::Bytes;
use caucus_recipes::barriers::{self, PARTIES_MAX};
use tokio::time::Instant;

use crate::call::{HttpCall, TIMEOUT, WAIT_S_MAX, check_count, wait};
use crate::lease::{show, ttl};
use crate::openapi::{self, Operation, fields};
use crate::problem::{Code, Problem};
use crate::reply::{self, Answer};

/// The default TTL in seconds.
const TTL_S_DEFAULT: i64 = 30;

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "BarrierWait")]
struct WaitBody {
    /// The maximum wait in seconds. Defaults to one hour.
    #[serde(default)]
    wait: Option<f64>,
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "BarrierEnter")]
struct EnterBody {
    /// The number of parties that must enter before the barrier opens.
    parties: usize,
    /// The TTL of the party's lease in seconds.
    #[serde(default)]
    ttl: Option<i64>,
    #[serde(default)]
    wait: Option<f64>,
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[schemars(rename = "BarrierLeave")]
struct LeaveBody {
    key: String,
    token: u64,
    #[serde(default)]
    wait: Option<f64>,
}

pub(crate) fn operations() -> Vec<Operation> {
    const BARRIER: &str = "/v1/barriers/{barrier}";
    let status = fields().booleans("closed ready").numbers("parties");
    let entered = fields().key().texts("lease").numbers("token ttl");
    let (wait, enter) = (
        "/v1/barriers/{barrier}/wait",
        "/v1/barriers/{barrier}/enter",
    );
    let leave = "/v1/barriers/{barrier}/leave";
    let late = &[Code::NotAcquired];
    let operations = [
        openapi::get("get_barrier", BARRIER, "Returns the status of a barrier")
            .handler(self::status)
            .gives(200, status),
        openapi::put("close_barrier", BARRIER, "Closes a barrier")
            .handler(close)
            .named()
            .done(),
        openapi::delete("open_barrier", BARRIER, "Opens a barrier")
            .handler(open)
            .named()
            .done(),
        openapi::post("await_barrier", wait, "Waits until a barrier is open")
            .read_only()
            .handler(pass)
            .long()
            .takes::<WaitBody>()
            .gives(200, fields().booleans("open"))
            .fails(late),
        openapi::post(
            "enter_barrier",
            enter,
            "Enters a double barrier and waits for the other parties",
        )
        .handler(self::enter)
        .long()
        .takes::<EnterBody>()
        .example(serde_json::json!({ "parties": 1, "ttl": 60 }))
        .named()
        .gives(200, entered)
        .fails(late)
        .fails(&[Code::Begun, Code::SessionExpired]),
        openapi::post(
            "leave_barrier",
            leave,
            "Leaves a double barrier and waits until all parties have left",
        )
        .preconditions(openapi::PreconditionUse::Existing)
        .handler(self::leave)
        .takes::<LeaveBody>()
        .gives(200, fields().booleans("left"))
        .fails(late)
        .fails(&[Code::NotHeld]),
    ];
    let operations = operations.into_iter();
    operations.map(|it| it.query(TIMEOUT)).collect()
}

/// Returns the end of a wait, which defaults to the maximum.
fn until(wait_s: Option<f64>) -> Result<Instant, Problem> {
    Ok(Instant::now() + wait(wait_s.unwrap_or(WAIT_S_MAX))?)
}

async fn status(call: HttpCall<'_>, barrier: &str) -> Result<Answer, Problem> {
    let (status, revision) = barriers::show(call.frontend, barrier, call.deadline).await?;
    Ok(reply::object_at(revision, |object| {
        object.boolean("closed", status.closed);
        object.boolean("ready", status.ready);
        object.number("parties", status.parties as u64);
    }))
}

async fn close(call: HttpCall<'_>, barrier: &str) -> Result<Answer, Problem> {
    let name = call.idempotency_key(b"")?;
    let revision = barriers::close(call.frontend, barrier, name, call.deadline).await?;
    Ok(reply::done_at(revision))
}

async fn open(call: HttpCall<'_>, barrier: &str) -> Result<Answer, Problem> {
    let name = call.idempotency_key(b"")?;
    let revision = barriers::open(call.frontend, barrier, name, call.deadline).await?;
    Ok(reply::done_at(revision))
}

async fn pass(mut call: HttpCall<'_>, barrier: &str) -> Result<Answer, Problem> {
    let (requested, _) = call.json::<WaitBody>().await?;
    let until = until(requested.wait)?;
    let revision = barriers::wait(call.frontend, barrier, until, call.deadline).await?;
    Ok(reply::true_at("open", revision))
}

async fn enter(mut call: HttpCall<'_>, barrier: &str) -> Result<Answer, Problem> {
    let (requested, body) = call.json::<EnterBody>().await?;
    let name = call.idempotency_key(&body)?;
    check_count("parties", requested.parties, PARTIES_MAX)?;
    let party = (
        requested.parties,
        ttl(requested.ttl.unwrap_or(TTL_S_DEFAULT))?,
    );
    let until = until(requested.wait)?;
    let entered =
        barriers::enter(call.frontend, barrier, party, name, until, call.deadline).await?;
    Ok(reply::object_at(entered.revision, |object| {
        object.bytes("key", "key64", &entered.key);
        object.number("token", entered.token);
        object.text("lease", &show(entered.lease));
        object.number("ttl", party.1);
    }))
}

async fn leave(mut call: HttpCall<'_>, barrier: &str) -> Result<Answer, Problem> {
    let (requested, _) = call.json::<LeaveBody>().await?;
    let until = until(requested.wait)?;
    let key = Bytes::from(requested.key);
    let party = (&key, requested.token);
    let revision = barriers::leave(call.frontend, barrier, party, until, call.deadline).await?;
    Ok(reply::true_at("left", revision))
}
