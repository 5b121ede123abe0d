//! The HTTP API of single and double barriers.

use bytes::Bytes;
use caucus_http_types::barriers::{
    Barrier, BarrierEnter, BarrierEntered, BarrierLeave, BarrierLeft, BarrierOpen, BarrierWait,
};
use caucus_recipes::barriers::{self, PARTIES_MAX};
use tokio::time::Instant;

use crate::call::{HttpCall, TIMEOUT, WAIT_S_MAX, check_count, wait};
use crate::lease::ttl;
use crate::openapi::{self, Operation};
use crate::problem::{Code, Problem};
use crate::recipes::locks::holder;
use crate::reply::{self, FullResponse, Reply};

/// The default TTL in seconds.
const TTL_S_DEFAULT: i64 = 30;

pub(crate) fn operations() -> Vec<Operation> {
    const BARRIER: &str = "/v1/barriers/{barrier}";
    let (wait, enter) = (
        "/v1/barriers/{barrier}/wait",
        "/v1/barriers/{barrier}/enter",
    );
    let leave = "/v1/barriers/{barrier}/leave";
    let late = &[Code::NotAcquired];
    let operations = [
        openapi::get("get_barrier", BARRIER, "Returns the status of a barrier")
            .handler(self::status),
        openapi::put("close_barrier", BARRIER, "Closes a barrier")
            .handler(close)
            .stores_idempotency_key()
            .done(),
        openapi::delete("open_barrier", BARRIER, "Opens a barrier")
            .handler(open)
            .stores_idempotency_key()
            .done(),
        openapi::post("await_barrier", wait, "Waits until a barrier is open")
            .read_only()
            .handler(pass)
            .long()
            .takes::<BarrierWait>()
            .fails(late),
        openapi::post(
            "enter_barrier",
            enter,
            "Enters a double barrier and waits for the other parties",
        )
        .handler(self::enter)
        .long()
        .takes::<BarrierEnter>()
        .example(serde_json::json!({ "parties": 1, "ttl": 60 }))
        .stores_idempotency_key()
        .fails(late)
        .fails(&[Code::Begun, Code::SessionExpired]),
        openapi::post(
            "leave_barrier",
            leave,
            "Leaves a double barrier and waits until all parties have left",
        )
        .preconditions(openapi::PreconditionUse::Existing)
        .handler(self::leave)
        .takes::<BarrierLeave>()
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

async fn status(call: HttpCall<'_>, barrier: &str) -> Result<Reply<Barrier>, Problem> {
    let (status, revision) = barriers::show(call.accessor, barrier, call.deadline).await?;
    let status = Barrier {
        closed: status.closed,
        ready: status.ready,
        parties: status.parties,
    };
    Ok(Reply::at(revision, &status))
}

async fn close(call: HttpCall<'_>, barrier: &str) -> Result<FullResponse, Problem> {
    let name = call.idempotency_key(b"")?;
    let revision = barriers::close(call.accessor, barrier, name, call.deadline).await?;
    Ok(reply::done_at(revision))
}

async fn open(call: HttpCall<'_>, barrier: &str) -> Result<FullResponse, Problem> {
    let name = call.idempotency_key(b"")?;
    let revision = barriers::open(call.accessor, barrier, name, call.deadline).await?;
    Ok(reply::done_at(revision))
}

async fn pass(mut call: HttpCall<'_>, barrier: &str) -> Result<Reply<BarrierOpen>, Problem> {
    let (requested, _) = call.json::<BarrierWait>().await?;
    let until = until(requested.wait)?;
    let revision = barriers::wait(call.accessor, barrier, until, call.deadline).await?;
    Ok(Reply::at(revision, &BarrierOpen { open: true }))
}

async fn enter(mut call: HttpCall<'_>, barrier: &str) -> Result<Reply<BarrierEntered>, Problem> {
    let (requested, body) = call.json::<BarrierEnter>().await?;
    let name = call.idempotency_key(&body)?;
    check_count("parties", requested.parties, PARTIES_MAX)?;
    let party = (
        requested.parties,
        ttl(requested.ttl.unwrap_or(TTL_S_DEFAULT))?,
    );
    let until = until(requested.wait)?;
    let entered =
        barriers::enter(call.accessor, barrier, party, name, until, call.deadline).await?;
    let shown = BarrierEntered {
        holder: holder(&entered.key, entered.token, entered.lease),
        ttl: party.1,
    };
    Ok(Reply::at(entered.revision, &shown))
}

async fn leave(mut call: HttpCall<'_>, barrier: &str) -> Result<Reply<BarrierLeft>, Problem> {
    let (requested, _) = call.json::<BarrierLeave>().await?;
    let until = until(requested.wait)?;
    let key = Bytes::from(requested.key);
    let party = (&key, requested.token);
    let revision = barriers::leave(call.accessor, barrier, party, until, call.deadline).await?;
    Ok(Reply::at(revision, &BarrierLeft { left: true }))
}
