//! Decides when an append stream tells its follower the commit index.
//!
//! A follower applies entries when it learns that they are committed, and most of that cost is per round and not per
//! entry. The stream therefore repeats its previous commit index until enough entries have accumulated, or until
//! [`COMMIT_DELAY`] has passed. The index then travels with the next entries, and alone only after a pause of that length.
//!
//! A lower commit index is always safe. A follower that needs an entry sooner, such as for a read, asks the leader
//! anyway, which then announces the commit (`Log::announce_commit`).

use std::time::Duration;

use caucus_sync::watch;
use futures::{FutureExt, Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, timeout};

use crate::log::Outgoing;
use crate::types::{Entry, EntryPayload, LogId, TypeConfig, Vote};

/// The time for which a stream collects the entries of a round, and for which it waits for further entries.
const COMMIT_DELAY: Duration = Duration::from_millis(50);
/// The number of entries, and the size of their commands, that a follower should apply in one round.
const ROUND_ENTRIES: usize = 32;
const ROUND_BYTES: usize = 256 << 10;

type Append = AppendEntriesRequest<TypeConfig>;

/// The maker of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RequestOrigin {
    Openraft,
    Pace,
}

impl RequestOrigin {
    /// Drops the successful response to a request that openraft has not made. It would count for one of its own.
    pub(super) fn for_openraft<A, B, C>(
        self,
        response: Result<Result<A, B>, C>,
    ) -> Option<Result<Result<A, B>, C>> {
        (self == RequestOrigin::Openraft || !matches!(response, Ok(Ok(_)))).then_some(response)
    }
}

type PacedRequest = (Append, RequestOrigin);

/// The entries that a stream has sent since it last told the commit index.
struct CommitRound {
    due: Instant,
    entries: usize,
    bytes: usize,
    vote: Vote,
    last: LogId,
    /// The leader's commit index at the time of the last request.
    committed: Option<LogId>,
}

struct CommitPace<S> {
    input: S,
    outgoing: watch::Receiver<Outgoing>,
    told: Option<LogId>,
    round: Option<CommitRound>,
}

/// Paces the commit index in the requests of one openraft append stream.
pub(super) fn paced<S: Stream<Item = Append> + Send + Unpin>(
    input: S,
    outgoing: watch::Receiver<Outgoing>,
) -> impl Stream<Item = PacedRequest> + Send {
    let pace = CommitPace {
        input,
        outgoing,
        told: None,
        round: None,
    };
    futures::stream::unfold(
        pace,
        |mut pace| async move { Some((pace.next().await?, pace)) },
    )
}

impl<S: Stream<Item = Append> + Unpin> CommitPace<S> {
    async fn next(&mut self) -> Option<PacedRequest> {
        let told = self.told.map_or(0, |id| id.index);
        let Some(round) = &self.round else {
            let request = self.input.next().await?;
            return Some(self.pace(request, true));
        };
        let more =
            (self.outgoing).wait_for(|it| it.appended > round.last.index || it.announced > told);
        let more = timeout(COMMIT_DELAY, more).await;
        let is_due = !more.is_ok_and(|more| more.is_ok_and(|it| it.announced <= told));
        let request = match self.input.next().now_or_never() {
            Some(request) => request,
            // openraft has nothing new, and believes that the follower knows the withheld index.
            None if is_due && round.committed > self.told => {
                self.told = round.committed;
                let request = Append {
                    vote: round.vote,
                    prev_log_id: Some(round.last),
                    entries: Vec::new(),
                    leader_commit: self.told,
                };
                return Some((request, RequestOrigin::Pace));
            }
            None => self.input.next().await,
        };
        Some(self.pace(request?, is_due))
    }

    /// Records a request, and withholds its commit index unless that is due.
    fn pace(&mut self, mut request: Append, is_due: bool) -> PacedRequest {
        let (now, committed) = (Instant::now(), request.leader_commit);
        let continues = |round: &CommitRound| {
            let is_full = round.entries >= ROUND_ENTRIES || round.bytes >= ROUND_BYTES;
            !is_due && !is_full && now < round.due && !request.entries.is_empty()
        };
        let (due, entries, bytes) = match self.round.take().filter(continues) {
            Some(round) => (round.due, round.entries, round.bytes),
            None => {
                self.told = committed;
                (now + COMMIT_DELAY, 0, 0)
            }
        };
        request.leader_commit = self.told;
        self.round = request.entries.last().map(|last| CommitRound {
            due,
            entries: entries + request.entries.len(),
            bytes: bytes + request.entries.iter().map(command_bytes).sum::<usize>(),
            vote: request.vote,
            last: last.log_id,
            committed,
        });
        (request, RequestOrigin::Openraft)
    }
}

pub(super) fn command_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(command) => command.0.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use futures::channel::mpsc;
    use futures::stream::BoxStream;
    use tokio::time::advance;

    use super::*;
    use crate::types::Payload;
    use crate::wire;

    struct PacedStream {
        input: mpsc::UnboundedSender<Append>,
        outgoing: watch::Sender<Outgoing>,
        output: BoxStream<'static, PacedRequest>,
    }

    fn id(index: u64) -> LogId {
        wire::LogId { term: 1, index }.into()
    }

    impl PacedStream {
        fn new() -> PacedStream {
            let (input, requests) = mpsc::unbounded();
            let outgoing = watch::Sender::new(Outgoing::default());
            PacedStream {
                output: paced(requests, outgoing.subscribe()).boxed(),
                input,
                outgoing,
            }
        }

        fn queue(&self, entries: Vec<Entry>, committed: u64) {
            let request = Append {
                vote: Vote::new_committed(1, 1),
                prev_log_id: Some(id(committed)),
                entries,
                leader_commit: Some(id(committed)),
            };
            self.input.unbounded_send(request).unwrap();
        }

        /// Returns the commit index of the request that is ready, and whether openraft made it.
        fn ready(&mut self) -> Option<(u64, bool)> {
            let (request, origin) = self.output.next().now_or_never()??;
            let is_original = origin == RequestOrigin::Openraft;
            Some((request.leader_commit?.index, is_original))
        }

        /// Appends an entry after all earlier ones are committed, and returns the commit index that is sent with it.
        fn append(&mut self, index: u64, bytes: usize) -> u64 {
            let entry = Entry {
                log_id: id(index),
                payload: EntryPayload::Normal(Payload(vec![0; bytes].into())),
            };
            self.queue(vec![entry], index - 1);
            self.outgoing.send_modify(|it| it.appended = index);
            self.ready().expect("an entry is never delayed").0
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_commit_index_advances_once_per_round() {
        let mut stream = PacedStream::new();
        let mut told = Vec::from_iter((1..=65).map(|index| stream.append(index, 10)));
        told.dedup();
        assert_eq!(told, [0, 32, 64]);
        assert_eq!(stream.append(66, ROUND_BYTES), 64);
        assert_eq!(stream.append(67, 10), 66);
        advance(COMMIT_DELAY * 3 / 5).await;
        assert_eq!(stream.append(68, 10), 66);
        assert_eq!(stream.ready(), None);
        advance(COMMIT_DELAY * 3 / 5).await;
        assert_eq!(stream.ready(), None);
        assert_eq!(stream.append(69, 10), 68);

        stream.queue(Vec::new(), 69);
        assert_eq!(stream.ready(), None);
        advance(COMMIT_DELAY).await;
        assert_eq!(stream.ready(), Some((69, true)));
    }

    #[tokio::test(start_paused = true)]
    async fn an_announced_commit_does_not_wait_for_an_entry_in_flight() {
        let mut stream = PacedStream::new();
        assert_eq!([1, 2].map(|index| stream.append(index, 10)), [0, 0]);
        stream.outgoing.send_modify(|it| it.announced = 1);
        assert_eq!(stream.ready(), Some((1, false)));
        stream.queue(Vec::new(), 2);
        assert_eq!(stream.ready(), None);
        stream.outgoing.send_modify(|it| it.announced = 2);
        assert_eq!(stream.ready(), Some((2, true)));
    }
}
