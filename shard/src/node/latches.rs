//! Serves the latch calls of routers (router/protocols/latches.md).

use std::sync::Arc;

use caucus_api::ReplyBody;
use caucus_api::latches::{LatchStep, LatchTable, RENEWAL_INTERVAL};
use caucus_api::shard::LatchCall;
use tokio::time::{Instant, timeout};

use crate::caller::Caller;

/// Applies a call before it returns, so that the calls of a link keep their order.
pub(super) fn serve(table: &Arc<LatchTable>, call: LatchCall, caller: Caller) {
    let is_granted = table.apply(&call, Instant::now().into_std());
    if is_granted || call.step() != LatchStep::Wait {
        return caller.respond(ReplyBody::Latched(is_granted), 0);
    }
    let table = table.clone();
    tokio::spawn(async move {
        let granted = timeout(RENEWAL_INTERVAL, table.granted(&call)).await;
        caller.respond(ReplyBody::Latched(granted.is_ok()), 0);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(sequence: u64, exclusive: &[u64], shared: &[u64]) -> LatchCall {
        LatchCall {
            sequence,
            exclusive: exclusive.to_vec(),
            shared: shared.to_vec(),
            ..LatchCall::default()
        }
    }

    async fn send(table: &Arc<LatchTable>, call: &LatchCall, step: LatchStep) -> bool {
        let ((caller, reply), mut call) = (Caller::here(), call.clone());
        call.set_step(step);
        serve(table, call, caller);
        reply.await.unwrap().body == Some(ReplyBody::Latched(true))
    }

    #[tokio::test(start_paused = true)]
    async fn latches_are_granted_in_arrival_order() {
        let table = Arc::default();
        let calls = [
            entry(1, &[1], &[9]),
            entry(2, &[1, 2], &[9]),
            entry(3, &[2], &[9]),
            entry(4, &[9], &[]),
            entry(5, &[3], &[9]),
        ];
        for (at, call) in calls.iter().enumerate() {
            assert_eq!(send(&table, call, LatchStep::Enter).await, at == 0);
        }
        let started = Instant::now();
        for pair in calls.windows(2) {
            assert!(!send(&table, &pair[1], LatchStep::Enter).await);
            let release = async {
                tokio::task::yield_now().await;
                send(&table, &pair[0], LatchStep::Release).await
            };
            assert!(tokio::join!(send(&table, &pair[1], LatchStep::Wait), release).0);
        }
        assert_eq!(Instant::now(), started, "a release wakes the next entry");
        assert!(send(&table, &entry(6, &[4], &[9]), LatchStep::Enter).await);
    }

    #[tokio::test(start_paused = true)]
    async fn the_latches_of_a_dead_router_expire_together() {
        let table = Arc::default();
        for sequence in 1..100 {
            send(&table, &entry(sequence, &[1], &[]), LatchStep::Enter).await;
        }
        let live = entry(100, &[1], &[]);
        for expected in [false, false, false, false, true] {
            assert_eq!(send(&table, &live, LatchStep::Wait).await, expected);
        }
    }
}
