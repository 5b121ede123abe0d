//! ReadIndex: leadership checks for all groups, batched into one exchange per pair of nodes.
//!
//! ```text
//!   group 1 ─┐                       ┌─ in flight: one frame with the checks of many groups
//!   group 2 ─┼─▶ checks at node 2 ───┤
//!   group 7 ─┘                       └─ queued until the response arrives or times out
//! ```
//!
//! Exchanges with a distant node overlap, because the queue would add a round trip to every confirmation.
//!
//! A replica supports the leader of a term as long as it has promised its vote to no other replica in that term and to
//! none in a later term. It responds from the votes submitted to its log, which are recorded before any response that
//! carries them is sent. The check involves neither openraft nor a log write.
//!
//! A supporting majority proves leadership by the ReadIndex argument (Ongaro's thesis, §6.4), with votes in place of
//! heartbeats. Any later leader was elected by a majority, and the two majorities share a replica. That replica
//! responded after the check was sent, and would not have supported this leader had it already voted for the later one.
//! No other leader was therefore elected before the check was sent, and no entry unknown to this leader was committed
//! or acknowledged.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use ::metrics::Histogram;
use bytes::Bytes;
use caucus_peer::{Batching, Peers, Service};
use caucus_sync::Mutex;
use prost::Message;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::Directory;
use crate::wire::{LeaderCheck, ReadIndexRequest, ReadIndexResponse};
use crate::{ConfirmError, metrics};

/// The round trip from which a node counts as distant.
const DISTANT_FROM: Duration = Duration::from_millis(100);
/// The interval between overlapping exchanges. Together with their timeout, it bounds their number.
const OVERLAP_INTERVAL: Duration = Duration::from_millis(10);

/// The leadership checks to all peers, shared by the groups of a node.
pub(crate) struct LeaderChecks {
    peers: Arc<Peers>,
    directory: Arc<dyn Directory>,
    /// The timeout of a check.
    limit: Duration,
    nodes: Mutex<HashMap<u32, Arc<NodeChecks>>>,
}

/// The checks to one node.
struct NodeChecks {
    state: Mutex<CheckQueue>,
    round_trip: Histogram,
}

impl NodeChecks {
    fn to(node: u32) -> Arc<NodeChecks> {
        Arc::new(NodeChecks {
            state: Mutex::default(),
            round_trip: metrics::peer(node),
        })
    }

    fn lock(&self) -> MutexGuard<'_, CheckQueue> {
        self.state.lock().expect("the mutex is not poisoned")
    }

    /// Queues a check, and returns whether the caller must start [`Self::serve`].
    fn push(&self, check: QueuedCheck) -> bool {
        let mut state = self.lock();
        state.waiting.push(check);
        !std::mem::replace(&mut state.in_flight, true)
    }

    /// Sends the queued checks until none remains.
    async fn serve<F>(self: Arc<Self>, exchange: impl Fn(Vec<LeaderCheck>) -> F)
    where
        F: Future<Output = Vec<bool>> + Send + 'static,
    {
        loop {
            let batching = self.lock().batching;
            batching.collect().await;
            let (questions, is_distant) = {
                let mut state = self.lock();
                if state.waiting.is_empty() {
                    state.in_flight = false;
                    return;
                }
                let questions = std::mem::take(&mut state.waiting);
                state.batching.record(questions.len());
                (questions, state.is_distant)
            };
            let response = exchange(questions.iter().map(|it| it.check).collect());
            let counting = self.clone().count_results(questions, response);
            if is_distant {
                tokio::spawn(counting);
                sleep(OVERLAP_INTERVAL).await;
            } else {
                counting.await;
            }
        }
    }

    /// Runs one exchange. Its results count only for its own checks, which were queued before it was sent.
    async fn count_results(
        self: Arc<Self>,
        questions: Vec<QueuedCheck>,
        response: impl Future<Output = Vec<bool>>,
    ) {
        let begun = Instant::now();
        let supported = response.await;
        let took = begun.elapsed();
        if !supported.is_empty() {
            self.round_trip.record(took.as_secs_f64());
        }
        self.lock().is_distant = !supported.is_empty() && took >= DISTANT_FROM;
        for (at, question) in questions.into_iter().enumerate() {
            let answer = match supported.get(at) {
                Some(true) => VoterResponse::Supported,
                Some(false) => VoterResponse::Outvoted,
                None => VoterResponse::Silent,
            };
            question.tally.count(question.check.to.replica, answer);
        }
    }
}

/// The queued checks. Each group has one check at a time, so the number of replicas bounds the queue.
#[derive(Default)]
struct CheckQueue {
    in_flight: bool,
    /// Whether the last exchange had a response, and took at least [`DISTANT_FROM`].
    is_distant: bool,
    waiting: Vec<QueuedCheck>,
    batching: Batching,
}

struct QueuedCheck {
    check: LeaderCheck,
    tally: Arc<Tally>,
}

impl LeaderChecks {
    pub(crate) fn new(
        peers: Arc<Peers>,
        directory: Arc<dyn Directory>,
        limit: Duration,
    ) -> Arc<LeaderChecks> {
        Arc::new(LeaderChecks {
            peers,
            directory,
            limit,
            nodes: Mutex::default(),
        })
    }

    /// Queues a check for the voter `check.to` on `node`.
    pub(crate) fn enqueue(self: &Arc<Self>, node: u32, check: LeaderCheck, tally: Arc<Tally>) {
        let checks = {
            let mut nodes = self.nodes.lock().expect("the mutex is not poisoned");
            let checks = nodes.entry(node).or_insert_with(|| NodeChecks::to(node));
            checks.clone()
        };
        if checks.push(QueuedCheck { check, tally }) {
            let this = self.clone();
            tokio::spawn(checks.serve(move |leaders| this.clone().exchange(node, leaders)));
        }
    }

    /// Returns the results in request order, or none if the node does not respond.
    async fn exchange(self: Arc<Self>, node: u32, leaders: Vec<LeaderCheck>) -> Vec<bool> {
        let Some(addr) = self.directory.peer_addr(node) else {
            return Vec::new();
        };
        let body = Bytes::from(ReadIndexRequest { leaders }.encode_to_vec());
        let peer = self.peers.peer(&addr);
        let response = peer.call(Service::RaftReadIndex, body, self.limit).await;
        let decoded = response.map(ReadIndexResponse::decode);
        match decoded {
            Ok(Ok(response)) => response.supported,
            // An unreachable node or a malformed response counts neither for nor against the leader.
            Ok(Err(_)) | Err(_) => Vec::new(),
        }
    }
}

/// A voter's response to a leadership check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VoterResponse {
    /// The voter has promised its vote to no other replica.
    Supported,
    /// The voter has promised its vote to another replica, or is not running.
    Outvoted,
    /// The check timed out.
    Silent,
}

/// The quorum that supports the leader, or the reason why there is none.
type TallyResult = Result<BTreeSet<u64>, ConfirmError>;

/// Counts the responses of one confirmation round.
pub(crate) struct Tally {
    open: Mutex<Option<OpenTally>>,
}

struct OpenTally {
    /// One set of voters, or two during joint consensus. A majority of each is required.
    configs: Vec<BTreeSet<u64>>,
    supported: BTreeSet<u64>,
    /// The number of voters not yet counted.
    left: usize,
    outvoted: bool,
    done: oneshot::Sender<TallyResult>,
}

impl Tally {
    /// Starts a tally in which `leader` supports itself. The receiver gets the result as soon as it is decided.
    pub(crate) fn open(
        configs: Vec<BTreeSet<u64>>,
        leader: u64,
    ) -> (Arc<Tally>, oneshot::Receiver<TallyResult>) {
        let (done, result) = oneshot::channel();
        let voters: BTreeSet<u64> = configs.iter().flatten().copied().collect();
        let open = OpenTally {
            configs,
            supported: BTreeSet::new(),
            // A leader that is being removed may not be a voter.
            left: voters.len() + usize::from(!voters.contains(&leader)),
            outvoted: false,
            done,
        };
        let tally = Tally {
            open: Mutex::new(Some(open)),
        };
        tally.count(leader, VoterResponse::Supported);
        (Arc::new(tally), result)
    }

    /// Counts one voter's response. Each voter is counted once.
    pub(crate) fn count(&self, voter: u64, response: VoterResponse) {
        let mut state = self.open.lock().expect("the mutex is not poisoned");
        let Some(open) = state.as_mut() else { return };
        open.left = open.left.saturating_sub(1);
        match response {
            VoterResponse::Supported => {
                open.supported.insert(voter);
            }
            VoterResponse::Outvoted => open.outvoted = true,
            VoterResponse::Silent => {}
        }
        let result = match (majorities(&open.configs, &open.supported), open.left) {
            (true, _) => Ok(std::mem::take(&mut open.supported)),
            (false, 0) if open.outvoted => Err(ConfirmError::NotLeader { leader: None }),
            (false, 0) => Err(ConfirmError::NoQuorum),
            (false, _) => return,
        };
        if let Some(open) = state.take() {
            // The caller may have stopped waiting.
            let _ = open.done.send(result);
        }
    }
}

/// Returns whether `supported` is a majority of each set of voters.
pub(crate) fn majorities(configs: &[BTreeSet<u64>], supported: &BTreeSet<u64>) -> bool {
    let majority =
        |config: &BTreeSet<u64>| config.intersection(supported).count() > config.len() / 2;
    configs.iter().all(majority)
}

#[cfg(test)]
mod tests {
    use super::*;

    type Result = std::result::Result<(), ConfirmError>;
    /// The voter sets, their responses, and the expected result.
    type TallyCase<'a> = (&'a [&'a [u64]], &'a [(u64, VoterResponse)], Option<Result>);

    /// Tallies `responses` in a group with these voters and leader 1, and returns the result, if decided.
    fn tallied(configs: &[&[u64]], responses: &[(u64, VoterResponse)]) -> Option<Result> {
        let configs = configs
            .iter()
            .map(|voters| voters.iter().copied().collect());
        let (tally, mut result) = Tally::open(configs.collect(), 1);
        for (voter, response) in responses {
            tally.count(*voter, *response);
        }
        result.try_recv().ok().map(|result| result.map(drop))
    }

    /// Confirms a term after `delay_ms`, and returns the result and its latency in ms. The only other voter takes as
    /// many ms as the term's number, and supports only even terms.
    async fn confirmed(checks: &Arc<NodeChecks>, delay_ms: u64, term: u64) -> (bool, u128) {
        sleep(Duration::from_millis(delay_ms)).await;
        let (tally, result) = Tally::open(vec![BTreeSet::from([1, 2])], 1);
        let to = crate::wire::To {
            group: 1,
            replica: 2,
        };
        let check = LeaderCheck {
            to,
            term,
            leader: 1,
        };
        let begun = Instant::now();
        if checks.push(QueuedCheck { check, tally }) {
            let voter = |leaders: Vec<LeaderCheck>| async move {
                let term = leaders[0].term;
                sleep(Duration::from_millis(term)).await;
                vec![term.is_multiple_of(2)]
            };
            tokio::spawn(checks.clone().serve(voter));
        }
        (result.await.unwrap().is_ok(), begun.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn only_distant_exchanges_overlap_and_each_decides_its_own_checks() {
        let checks = NodeChecks::to(2);
        for (first, second, expected) in [
            // The second check waits for the exchange with a near node.
            (50, 200, ((true, 50), (true, 230))),
            // Earlier support does not confirm a later check.
            (200, 201, ((true, 200), (false, 201))),
            // Responses may arrive out of order.
            (301, 200, ((false, 301), (true, 200))),
            // Prompt responses end the overlap.
            (50, 50, ((true, 50), (true, 50))),
            (50, 50, ((true, 50), (true, 80))),
        ] {
            let both = tokio::join!(confirmed(&checks, 0, first), confirmed(&checks, 20, second));
            assert_eq!(both, expected);
        }
    }

    #[test]
    fn majority_of_each_voter_set_is_required() {
        use VoterResponse::{Outvoted, Silent, Supported};
        let outvoted = Err(ConfirmError::NotLeader { leader: None });
        let cases: &[TallyCase] = &[
            (&[&[1]], &[], Some(Ok(()))),
            (&[&[1, 2]], &[], None),
            (&[&[1, 2, 3]], &[], None),
            (&[&[1, 2, 3]], &[(2, Supported)], Some(Ok(()))),
            (&[&[1, 2, 3]], &[(2, Outvoted)], None),
            (
                &[&[1, 2, 3]],
                &[(2, Outvoted), (3, Supported)],
                Some(Ok(())),
            ),
            (
                &[&[1, 2, 3]],
                &[(2, Silent), (3, Silent)],
                Some(Err(ConfirmError::NoQuorum)),
            ),
            (
                &[&[1, 2, 3]],
                &[(2, Silent), (3, Outvoted)],
                Some(outvoted.clone()),
            ),
            (&[&[1, 2, 3, 4, 5]], &[(2, Supported)], None),
            // During joint consensus, one set alone is not enough.
            (
                &[&[1, 2, 3], &[1, 4, 5]],
                &[(2, Supported), (3, Supported)],
                None,
            ),
            (
                &[&[1, 2, 3], &[1, 4, 5]],
                &[(2, Supported), (5, Supported)],
                Some(Ok(())),
            ),
            // A leader that is being removed does not count itself.
            (&[&[2, 3, 4]], &[(2, Supported)], None),
            (
                &[&[2, 3, 4]],
                &[(2, Supported), (4, Supported)],
                Some(Ok(())),
            ),
            (
                &[&[2, 3, 4]],
                &[(2, Supported), (3, Outvoted), (4, Outvoted)],
                Some(outvoted.clone()),
            ),
        ];
        for (configs, responses, expected) in cases {
            let result = tallied(configs, responses);
            assert_eq!(result, *expected, "{configs:?} {responses:?}");
        }
    }
}
