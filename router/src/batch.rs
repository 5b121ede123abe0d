//! Batches: multiple operations in one call, each with its own result.
//!
//! Independent operations are sent concurrently, grouped by node. Operations on the same key keep their order: each
//! waits for the response to the previous one, because a group may reorder concurrent requests.

use std::collections::HashMap;

use bytes::Bytes;
use caucus_api::shard::{self, Write};
use caucus_api::{ReplyBody, RequestBody};
use futures::future::BoxFuture;
use futures::future::join_all;
use prost::Message;
use tokio::time::Instant;

use crate::attempt::repeats::OverdueAttempt;
use crate::attempt::{RequestError, RouteTarget, Sent, Submission};
use crate::failure_streak::TrackedKind;
use crate::get::read;
use crate::retry::{AttemptError, Retry};
use crate::router::SequenceTicket;
use crate::write::{Written, written};
use crate::{Error, PartialRead, Read, Router};

/// An operation ready to be sent.
struct Prepared {
    key: Bytes,
    body: RequestBody,
    /// The number of earlier operations on the same key in the batch.
    turn: usize,
}

/// One operation of a batch. The router assigns the request id of a write.
#[derive(Debug, Clone, PartialEq)]
#[expect(
    clippy::large_enum_variant,
    reason = "values are short-lived, and nearly all are writes"
)]
pub enum Op {
    /// Writes a key.
    Write(Write),
    /// Reads a key.
    Get {
        /// The key.
        key: Bytes,
    },
    /// Reads a key, but omits a large value.
    GetUpTo {
        /// The key.
        key: Bytes,
        /// The size above which the value is omitted.
        value_bytes_max: u32,
    },
}

/// The result of one operation of a batch.
#[derive(Debug, Clone, PartialEq)]
pub enum BatchOpResponse {
    /// The result of [`Op::Write`].
    Written(Written),
    /// The result of [`Op::Get`], or of [`Op::GetUpTo`] with its value.
    Read(Read),
    /// The result of [`Op::GetUpTo`] without its value.
    Partial(PartialRead),
}

impl Router {
    /// Runs all operations and returns their results in request order.
    pub async fn batch(
        &self,
        ops: Vec<Op>,
        deadline: Instant,
    ) -> Vec<Result<BatchOpResponse, Error>> {
        let count = ops.len();
        let ticket = self.begin(count as u64);
        let ops = prepare(ops, &ticket, self.rules_version());
        let _open = self.count_as_open(count);
        let turns = ops.iter().map(|op| op.turn + 1).max().unwrap_or(0);
        let mut responses: Vec<Option<Result<BatchOpResponse, Error>>> = Vec::new();
        responses.resize_with(count, || None);
        let mut values: HashMap<&[u8], Bytes> = HashMap::new();
        for turn in 0..turns {
            let now_due: Vec<usize> = (0..count).filter(|at| ops[*at].turn == turn).collect();
            self.run_turn(&ops, &now_due, &ticket, deadline, &mut responses)
                .await;
            for at in now_due {
                if turn > 0
                    && let Some(Ok(BatchOpResponse::Read(read))) = &mut responses[at]
                    && let Some(record) = &mut read.record
                {
                    share_value(
                        values.entry(&ops[at].key[..]).or_default(),
                        &mut record.value,
                    );
                }
            }
        }
        responses
            .into_iter()
            .map(|response| response.expect("every operation runs in exactly one round"))
            .collect()
    }

    fn run_turn<'a>(
        &'a self,
        ops: &'a [Prepared],
        due: &'a [usize],
        ticket: &'a SequenceTicket<'a>,
        deadline: Instant,
        responses: &'a mut [Option<Result<BatchOpResponse, Error>>],
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let now = Instant::now();
            if now >= deadline {
                for &at in due {
                    let is_write = matches!(ops[at].body, RequestBody::Write(_));
                    responses[at] = Some(Err(Retry::new(is_write, 0).expired()));
                }
                return;
            }
            let firsts = self.send_first(ops, due, now, deadline);
            let mut again = Vec::new();
            // The attempts are awaited sequentially. They still run concurrently, and only the awaited response wakes this
            // task.
            for (at, first) in firsts {
                let mut overdue = OverdueAttempt::default();
                let failed = match first {
                    Err(failed) => failed,
                    Ok((sent, mut pending)) => {
                        let response = self.await_attempt(&sent, &mut pending, now, deadline).await;
                        let is_open = response.is_err();
                        match self.judge(&sent, response, now) {
                            Ok(reply) => {
                                responses[at] = Some(response_of(&ops[at], reply));
                                continue;
                            }
                            Err(error) => {
                                overdue.record((&sent, pending), is_open, &error);
                                (Some(sent), error)
                            }
                        }
                    }
                };
                again.push((at, Box::new((failed, overdue))));
            }
            let retried = again.into_iter().map(|(at, failed)| async move {
                let op = &ops[at];
                let retry = Retry::new(
                    matches!(op.body, RequestBody::Write(_)),
                    ticket.first + at as u64,
                );
                let target = RouteTarget::Key(&op.key);
                let done = self.run_target(target, &op.body, 0, retry, deadline, Some(failed));
                let reply = done.await.map_err(RequestError::of_key);
                let response = match (&reply, &op.body) {
                    (Err(error), RequestBody::Write(encoded)) if error.is_stale_id() => {
                        self.write_with_new_id(encoded, deadline).await
                    }
                    _ => reply.and_then(|reply| response_of(op, reply)),
                };
                (at, response)
            });
            for (at, response) in join_all(retried).await {
                responses[at] = Some(response);
            }
        })
    }

    /// Retries a write with a new request id after its stamp was rejected as too old.
    async fn write_with_new_id(
        &self,
        encoded: &Bytes,
        deadline: Instant,
    ) -> Result<BatchOpResponse, Error> {
        let write = Write::decode(encoded.clone()).expect("the router encoded this write");
        Ok(BatchOpResponse::Written(
            self.write(write, None, deadline).await?,
        ))
    }

    /// Sends the first attempt of each operation, grouped by node.
    fn send_first(
        &self,
        ops: &[Prepared],
        due: &[usize],
        now: Instant,
        deadline: Instant,
    ) -> Vec<(usize, Submission)> {
        let table = self.table();
        let (mut firsts, mut by_node) = (Vec::with_capacity(due.len()), HashMap::new());
        for &at in due {
            let route = table.as_ref().and_then(|table| {
                let group = table.route(&ops[at].key)?;
                Some((table, group.id(), table.pick(group, None)?))
            });
            let Some((table, group, (node, handle))) = route else {
                firsts.push((at, Err((None, AttemptError::NoGroup))));
                continue;
            };
            let no_requests = (handle, Vec::new(), Vec::new());
            let (_, requests, attempts) = by_node.entry(node).or_insert(no_requests);
            requests.push(self.request(table, group, &ops[at].body, 0, now, deadline));
            let sent = Sent {
                table: table.clone(),
                group,
                node,
                kind: TrackedKind::of(&ops[at].body),
            };
            attempts.push((at, sent));
        }
        for (handle, requests, attempts) in by_node.into_values() {
            let mut attempts = attempts.into_iter();
            handle.submit_many(requests.into_iter(), |pending| {
                let attempt = attempts.next();
                firsts.extend(attempt.map(|(at, sent)| (at, sent.submitted(pending))));
            });
        }
        firsts
    }
}

fn prepare(ops: Vec<Op>, ticket: &SequenceTicket<'_>, rules_version: u64) -> Vec<Prepared> {
    let get = |key: Bytes, value_bytes_max: u32| {
        let get = shard::Get {
            key: key.clone(),
            value_bytes_max,
            ..shard::Get::default()
        };
        (key, RequestBody::Get(get))
    };
    let mut turns: HashMap<Bytes, usize> = HashMap::with_capacity(ops.len());
    ops.into_iter()
        .enumerate()
        .map(|(at, op)| {
            let (key, body) = match op {
                Op::Write(mut write) => {
                    write.id = Some(ticket.id(at as u64));
                    write.rules_version = rules_version;
                    let encoded = write.encode_to_vec();
                    (write.key, RequestBody::Write(encoded.into()))
                }
                Op::Get { key } => get(key, 0),
                Op::GetUpTo {
                    key,
                    value_bytes_max,
                } => get(key, value_bytes_max),
            };
            let before = turns.entry(key.clone()).or_insert(0);
            let turn = *before;
            *before += 1;
            Prepared { key, body, turn }
        })
        .collect()
}

fn response_of(op: &Prepared, reply: shard::Reply) -> Result<BatchOpResponse, Error> {
    match (&op.body, &reply.body) {
        (RequestBody::Write(_), _) => written(reply).map(BatchOpResponse::Written),
        (_, Some(ReplyBody::Found(found))) if found.omitted_bytes > 0 => {
            let value_bytes = found.omitted_bytes as usize;
            Ok(BatchOpResponse::Partial(PartialRead {
                key: op.key.clone(),
                read: read(reply)?,
                value_bytes,
            }))
        }
        _ => read(reply).map(BatchOpResponse::Read),
    }
}

/// Lets repeated reads of a key share one buffer while its value is unchanged.
fn share_value(last: &mut Bytes, value: &mut Bytes) {
    match *last == *value {
        true => value.clone_from(last),
        false => last.clone_from(value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_equal_values_share_a_buffer() {
        let (mut last, mut values) = (Bytes::new(), [1_u8, 2, 2].map(|it| Bytes::from(vec![it])));
        for value in &mut values {
            share_value(&mut last, value);
        }
        assert_eq!((values[0][0], values[1][0]), (1, 2));
        assert_eq!(values[1].as_ptr(), values[2].as_ptr());
    }
}
