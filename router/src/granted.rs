//! The last revision that was granted, asked from the oracle once for all who wait.
//!
//! An answer serves those who were there before it was asked for: who comes while one is under way waits
//! for the next. So however many reads there are, one question of this router is open at a time.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use caucus_api::placement::{Ask, LastGranted, LastGrantedIs};
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_client::Leading;
use caucus_ring::Revision;
use futures::future::try_join_all;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::timeline::Timeline;
use crate::{Error, Outcome, Reason, Router};

/// The oracle grants no more at a time.
const BLOCK_MAX: u64 = 1 << 20;
/// Questions for them that are open at a time.
const BLOCKS: usize = 64;

type Waiting = oneshot::Sender<Result<Revision, Error>>;

/// Those who wait, and the position of the oracle's replica when it answered last.
#[derive(Default)]
pub(crate) struct Granted {
    waiting: Mutex<Queue>,
    applied: AtomicU64,
    /// The revisions that had been granted at earlier times.
    pub(crate) timeline: Timeline,
}

#[derive(Default)]
struct Queue {
    /// A task asks, and takes those who wait when it is back.
    asking: bool,
    waiting: Vec<Waiting>,
}

/// The placement group, as far as this node has heard; all 0 before it has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PlacementFacts {
    /// The node that leads it.
    pub leader: u64,
    /// Its term.
    pub term: u64,
    /// The entries that the leader had applied when it was asked last.
    pub index: u64,
}

impl Router {
    /// The last revision granted anywhere, confirmed by the oracle after this was called.
    pub async fn granted(&self, deadline: Instant) -> Result<Revision, Error> {
        let (told, answer) = oneshot::channel();
        let begins = {
            let mut queue = self.queue();
            queue.waiting.push(told);
            !std::mem::replace(&mut queue.asking, true)
        };
        if begins {
            tokio::spawn(self.clone().ask_for_all());
        }
        match timeout_at(deadline, answer).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) => Err(unavailable("the question was dropped".to_owned())),
            Err(_) => Err(unavailable(
                "the oracle has not answered in time".to_owned(),
            )),
        }
    }

    /// Lets the revisions up to one go by, so that whatever is written from now on has a higher one; the last that was granted. For a
    /// store that takes the place of another one, whose clients have seen its revisions.
    pub async fn skip_to(&self, revision: Revision, deadline: Instant) -> Result<Revision, Error> {
        let mut last = self.granted(deadline).await?.0;
        while last < revision.0 {
            // One confirmation serves all that are asked for together.
            let missing = (last..revision.0).step_by(BLOCK_MAX as usize);
            let blocks = missing
                .take(BLOCKS)
                .map(|from| (revision.0 - from).min(BLOCK_MAX));
            let granted = try_join_all(blocks.map(|count| self.skip(count as u32, deadline)));
            last = granted.await?.into_iter().fold(last, u64::max);
        }
        self.saw(last);
        Ok(Revision(last))
    }

    /// Lets so many revisions go by; the last of them.
    async fn skip(&self, count: u32, deadline: Instant) -> Result<u64, Error> {
        let question = PlacementRequestBody::Ask(Ask {
            count,
            ..Ask::default()
        });
        match self.shared.placement.ask(question, deadline).await {
            Ok(PlacementResponseBody::Granted(block)) => {
                Ok(block.first + u64::from(block.count).saturating_sub(1))
            }
            Ok(_) => Err(unavailable(
                "the oracle answered another question".to_owned(),
            )),
            Err(error) => Err(unavailable(error.to_string())),
        }
    }

    /// The placement group's state, as far as it is known. A new term is heard of without a question for it: from
    /// the node's own replica, or with the answer to whatever the node asks the group; it has one question for the
    /// map open always.
    pub fn placement_facts(&self) -> PlacementFacts {
        let leading = self.shared.placement.leading();
        PlacementFacts {
            leader: leading.node.into(),
            term: leading.term,
            index: self.shared.granted.applied.load(Ordering::Relaxed),
        }
    }

    async fn ask_for_all(self) {
        loop {
            let waiting = {
                let mut queue = self.queue();
                let waiting = std::mem::take(&mut queue.waiting);
                queue.asking = !waiting.is_empty();
                waiting
            };
            if waiting.is_empty() {
                return;
            }
            let deadline = Instant::now() + self.options().timeout;
            let answer = self.ask_oracle(deadline).await;
            for waits in waiting {
                // Who is gone has passed its deadline.
                let _ = waits.send(answer.clone());
            }
        }
    }

    async fn ask_oracle(&self, deadline: Instant) -> Result<Revision, Error> {
        let last = self.last_granted(deadline).await?;
        self.note(&last);
        // So that a read at it needn't ask whether it was granted.
        self.saw(last.revision);
        Ok(Revision(last.revision))
    }

    /// Sends one request to the oracle, without any effect on this router's reads.
    pub(crate) async fn last_granted(&self, deadline: Instant) -> Result<LastGrantedIs, Error> {
        let question = PlacementRequestBody::LastGranted(LastGranted::default());
        match self.shared.placement.ask(question, deadline).await {
            Ok(PlacementResponseBody::LastGranted(last)) => Ok(last),
            Ok(_) => Err(unavailable(
                "the oracle answered another question".to_owned(),
            )),
            Err(error) => Err(unavailable(error.to_string())),
        }
    }

    fn note(&self, last: &LastGrantedIs) {
        self.shared.placement.hear(Leading {
            node: last.leader,
            term: last.term,
        });
        let applied = &self.shared.granted.applied;
        applied.fetch_max(last.applied_index, Ordering::Relaxed);
    }

    fn queue(&self) -> std::sync::MutexGuard<'_, Queue> {
        let waiting = &self.shared.granted.waiting;
        waiting.lock().expect("no panic under this lock")
    }
}

fn unavailable(why: String) -> Error {
    Error {
        reason: Reason::Unavailable(why),
        outcome: Outcome::Read,
    }
}
