//! One question to a group's leader, and the answer.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::{Follow, Followed, Interest, List, Replay};
use caucus_api::{Failure, ReplyBody, RequestBody};
use caucus_client::Pending;
use caucus_ring::{GroupId, NodeId};
use tokio::time::{Instant, timeout_at};

use super::event::{Event, read};
use crate::attempt::{RequestError, Sent, Target, learn};
use crate::retry::{AttemptError, Retry};
use crate::router::nonsense;
use crate::{Error, Outcome, Reason, Router};

/// The time for which a leader keeps a question open when nothing happens.
const WAIT: Duration = Duration::from_secs(2);
/// The time that an answer may take beyond that before the leader is given up.
const SLACK: Duration = Duration::from_secs(2);
/// The time after which the past is asked for again.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(10);

/// A question that is under way.
pub(super) struct Asked {
    sent: Sent,
    pending: Pending,
    asked: Instant,
    /// The response, if it arrived before that of the previous request.
    early: Option<Heard>,
}

/// A reason for a question to have no answer.
pub(super) enum WatchError {
    /// The changes that the session needs next are compacted: the first revision that a watch may
    /// begin at.
    Compacted(u64),
    /// Some of what is watched is in another group now.
    Moved,
    /// Ask anew, the named node or any other, after a pause.
    Other {
        reason: &'static str,
        next: Option<NodeId>,
    },
}

/// A reason not to read the past of a group.
pub(super) enum ReplayError {
    /// The keys are in another group now.
    Moved,
    Failed(Error),
}

/// A leader's answer.
pub(super) struct Heard {
    pub(super) events: Vec<Arc<Event>>,
    pub(super) position: u64,
}

impl Router {
    /// Sends a question to the leader of a group, or to the node wanted. `rules`: the version of the routing rules that it was
    /// made by.
    pub(super) fn follow(
        &self,
        group: GroupId,
        rules: u64,
        mut follow: Follow,
        wanted: Option<NodeId>,
    ) -> Result<Asked, WatchError> {
        let table = self.table();
        let Some(table) = table.filter(|table| table.map().rules().version() == rules) else {
            return Err(WatchError::Other {
                reason: AttemptError::NoGroup.label(),
                next: None,
            });
        };
        follow.wait_ms = WAIT.as_millis() as u32;
        let body = RequestBody::Follow(follow);
        let asked = Instant::now();
        let deadline = asked + WAIT + SLACK;
        let target = Target::Group(&table, group);
        match self.send(target, &body, 0, wanted, asked, deadline) {
            Ok((sent, pending)) => Ok(Asked {
                sent,
                pending,
                asked,
                early: None,
            }),
            Err((sent, error)) => Err(self.watch_error(group, sent.as_ref(), &error)),
        }
    }

    /// Waits for the answer to a question.
    pub(super) async fn heard(&self, asked: &mut Asked) -> Result<Heard, WatchError> {
        if let Some(heard) = asked.early.take() {
            return Ok(heard);
        }
        let deadline = asked.asked + WAIT + SLACK;
        let answer = timeout_at(deadline, &mut asked.pending).await;
        let group = asked.sent.group;
        let failed = |error: &AttemptError| self.watch_error(group, Some(&asked.sent), error);
        let reply = match self.judge(&asked.sent, answer, asked.asked) {
            Ok(reply) => reply,
            Err(AttemptError::Failure(Failure::Compacted { revision })) => {
                return Err(WatchError::Compacted(revision));
            }
            Err(AttemptError::Failure(Failure::Moved { .. })) => return Err(WatchError::Moved),
            Err(error) => return Err(failed(&error)),
        };
        match reply.body {
            Some(ReplyBody::Followed(followed)) if !followed.out_of_step => {
                heard(followed).ok_or_else(|| failed(&AttemptError::NoAnswer))
            }
            Some(_) | None => Err(failed(&AttemptError::NoAnswer)),
        }
    }

    /// Waits for a request to fail. A successful response is kept for [`heard`](Self::heard).
    pub(super) async fn failure(&self, asked: &mut Asked) -> WatchError {
        match self.heard(asked).await {
            Ok(heard) => asked.early = Some(heard),
            Err(error) => return error,
        }
        std::future::pending().await
    }

    /// Reads what happened to keys of a group after a revision; all up to `through` is known to be
    /// applied.
    pub(super) async fn replay(
        &self,
        group: GroupId,
        rules: u64,
        interest: &Interest,
        (after, through): (u64, u64),
    ) -> Result<Heard, ReplayError> {
        let body = RequestBody::Replay(Replay {
            interests: vec![interest.clone()],
            after,
            through,
        });
        match self.insist(group, Some(rules), &body, after).await? {
            Some(ReplyBody::Followed(followed)) => heard(followed),
            Some(_) | None => None,
        }
        .ok_or_else(|| ReplayError::Failed(nonsense(Outcome::Read)))
    }

    /// Up to where a group has been compacted.
    pub(super) async fn compacted(&self, group: GroupId) -> Result<u64, ReplayError> {
        // Nothing is between a key and itself: only what is told beside the keys is wanted.
        let nowhere = Bytes::from_static(b"\0");
        let body = RequestBody::List(List {
            start: nowhere.clone(),
            end: nowhere,
            limit: 1,
            ..List::default()
        });
        match self.insist(group, None, &body, u64::from(group.0)).await? {
            Some(ReplyBody::Listed(listed)) => Ok(listed.compacted),
            Some(_) | None => Err(ReplayError::Failed(nonsense(Outcome::Read))),
        }
    }

    /// Asks a group's leader until there is an answer, as long as the reason to fail may pass. `salt`: so that not all
    /// pause alike. `rules`: the version of the routing rules that it was made by, if that matters.
    async fn insist(
        &self,
        group: GroupId,
        rules: Option<u64>,
        body: &RequestBody,
        salt: u64,
    ) -> Result<Option<ReplyBody>, ReplayError> {
        loop {
            let deadline = Instant::now() + REPLAY_TIMEOUT;
            let no_map = || ReplayError::Failed(Error::no_map(Outcome::Read));
            let table = self.table().ok_or_else(no_map)?;
            if rules.is_some_and(|rules| rules != table.map().rules().version()) {
                return Err(ReplayError::Moved);
            }
            let target = Target::Group(&table, group);
            // The patience of the one before was that of its deadline, which has passed.
            let retry = Retry::new(false, salt);
            let asked = self.run_target(target, body, 0, retry, deadline, None);
            match asked.await {
                Ok(reply) => return Ok(reply.body),
                Err(RequestError::Stale { .. }) => return Err(ReplayError::Moved),
                Err(RequestError::Failed(error)) => match error.reason {
                    Reason::Unavailable(_) | Reason::Busy(_) | Reason::Deadline => {}
                    _ => return Err(ReplayError::Failed(error)),
                },
            }
        }
    }
}

fn heard(followed: Followed) -> Option<Heard> {
    Some(Heard {
        events: read(followed.events)?,
        position: followed.position,
    })
}

impl Router {
    fn watch_error(&self, group: GroupId, sent: Option<&Sent>, error: &AttemptError) -> WatchError {
        if self.is_gone(group) {
            return WatchError::Moved;
        }
        let next = match error {
            AttemptError::Failure(Failure::NotLeader {
                leader: Some(leader),
            }) => Some(NodeId(*leader)),
            _ => None,
        };
        let other = sent.and_then(|sent| learn(sent, error));
        WatchError::Other {
            reason: error.label(),
            next: next.or(other),
        }
    }
}
