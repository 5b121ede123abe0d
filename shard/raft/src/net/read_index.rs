//! ReadIndex: asks other nodes whether leaders still lead, in one exchange a pair of nodes for all groups.
//!
//! ```text
//!   group 1 ─┐                       ┌─ in flight: one frame, questions of many groups
//!   group 2 ─┼─▶ checks at node 2 ───┤
//!   group 7 ─┘                       └─ gather until the answer is there, or its time is over
//! ```
//!
//! A replica supports the leader of a term as long as it has promised its vote to nobody else in that
//! term and to nobody in a later one. It answers from the votes that its log has been given to save,
//! which is before any answer with such a vote leaves; openraft isn't asked, and no log is written.
//!
//! Why a majority of those proves leadership (the argument of ReadIndex, Ongaro's thesis §6.4, with
//! votes in place of heartbeats): a later leader was elected by a majority. The two majorities share a
//! replica. It answered after the question was sent; had it voted for the later leader before, it
//! would not have supported the former. So nobody else was elected before the question was sent, and
//! nothing was committed, let alone acknowledged, that this leader doesn't know of.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ::metrics::Histogram;
use bytes::Bytes;
use caucus_peer::{Peers, Service};
use prost::Message;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Directory;
use crate::wire::{LeaderCheck, ReadIndexRequest, ReadIndexResponse};
use crate::{ConfirmError, metrics};

/// The questions to all nodes, shared by the groups of a node.
pub(crate) struct LeaderChecks {
    peers: Arc<Peers>,
    directory: Arc<dyn Directory>,
    /// The time after which a question is lost.
    limit: Duration,
    nodes: Mutex<HashMap<u32, Arc<NodeChecks>>>,
}

/// The questions to one node.
struct NodeChecks {
    state: Mutex<Gathering>,
    round_trip: Histogram,
}

impl NodeChecks {
    fn to(node: u32) -> Arc<NodeChecks> {
        Arc::new(NodeChecks {
            state: Mutex::default(),
            round_trip: metrics::peer(node),
        })
    }
}

/// Groups ask once at a time, so there are never more questions than replicas.
#[derive(Default)]
struct Gathering {
    asking: bool,
    waiting: Vec<Question>,
}

struct Question {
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

    /// Asks the voter in `check.to`, which lives on `node`.
    pub(crate) fn ask(self: &Arc<Self>, node: u32, check: LeaderCheck, tally: Arc<Tally>) {
        let checks = {
            let mut nodes = self.nodes.lock().expect("no panic under this lock");
            let checks = nodes.entry(node).or_insert_with(|| NodeChecks::to(node));
            checks.clone()
        };
        let mut state = checks.state.lock().expect("no panic under this lock");
        state.waiting.push(Question { check, tally });
        if !state.asking {
            state.asking = true;
            tokio::spawn(self.clone().serve(node, checks.clone()));
        }
    }

    async fn serve(self: Arc<Self>, node: u32, checks: Arc<NodeChecks>) {
        loop {
            // Whoever is ready to run now may have a question too.
            tokio::task::yield_now().await;
            let questions = {
                let mut state = checks.state.lock().expect("no panic under this lock");
                if state.waiting.is_empty() {
                    state.asking = false;
                    return;
                }
                std::mem::take(&mut state.waiting)
            };
            let asked = questions.iter().map(|question| question.check);
            let begun = Instant::now();
            let supported = self.exchange(node, asked.collect()).await;
            if !supported.is_empty() {
                checks.round_trip.record(begun.elapsed().as_secs_f64());
            }
            for (at, question) in questions.into_iter().enumerate() {
                let answer = match supported.get(at) {
                    Some(true) => VoterAnswer::Supported,
                    Some(false) => VoterAnswer::Outvoted,
                    None => VoterAnswer::Silent,
                };
                question.tally.count(question.check.to.replica, answer);
            }
        }
    }

    /// The answers in the order of the questions; none if the node doesn't answer.
    async fn exchange(&self, node: u32, leaders: Vec<LeaderCheck>) -> Vec<bool> {
        let Some(addr) = self.directory.peer_addr(node) else {
            return Vec::new();
        };
        let body = Bytes::from(ReadIndexRequest { leaders }.encode_to_vec());
        let peer = self.peers.peer(&addr);
        let answer = peer.call(Service::RaftReadIndex, body, self.limit).await;
        let decoded = answer.map(ReadIndexResponse::decode);
        match decoded {
            Ok(Ok(answer)) => answer.supported,
            // Unreachable, or it can't be read: it says nothing either way.
            Ok(Err(_)) | Err(_) => Vec::new(),
        }
    }
}

/// A voter's word about a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VoterAnswer {
    /// It has promised nobody else its vote.
    Supported,
    /// It has, or isn't there.
    Outvoted,
    /// No answer in time.
    Silent,
}

/// Counts the answers to one question.
pub(crate) struct Tally {
    open: Mutex<Option<Open>>,
}

struct Open {
    /// One set of voters, or two while they change: a majority of each is wanted.
    configs: Vec<BTreeSet<u64>>,
    supported: BTreeSet<u64>,
    /// Voters that have not been counted.
    left: usize,
    outvoted: bool,
    done: oneshot::Sender<Result<(), ConfirmError>>,
}

impl Tally {
    /// `leader` supports itself. The receiver has the result once it is clear.
    pub(crate) fn open(
        configs: Vec<BTreeSet<u64>>,
        leader: u64,
    ) -> (Arc<Tally>, oneshot::Receiver<Result<(), ConfirmError>>) {
        let (done, result) = oneshot::channel();
        let voters: BTreeSet<u64> = configs.iter().flatten().copied().collect();
        let open = Open {
            configs,
            supported: BTreeSet::new(),
            // The leader may be none of them, when it is to be removed.
            left: voters.len() + usize::from(!voters.contains(&leader)),
            outvoted: false,
            done,
        };
        let tally = Tally {
            open: Mutex::new(Some(open)),
        };
        tally.count(leader, VoterAnswer::Supported);
        (Arc::new(tally), result)
    }

    /// Counts the word of one voter; each is counted once.
    pub(crate) fn count(&self, voter: u64, answer: VoterAnswer) {
        let mut state = self.open.lock().expect("no panic under this lock");
        let Some(open) = state.as_mut() else { return };
        open.left = open.left.saturating_sub(1);
        match answer {
            VoterAnswer::Supported => {
                open.supported.insert(voter);
            }
            VoterAnswer::Outvoted => open.outvoted = true,
            VoterAnswer::Silent => {}
        }
        let result = match (majorities(&open.configs, &open.supported), open.left) {
            (true, _) => Ok(()),
            (false, 0) if open.outvoted => Err(ConfirmError::NotLeader { leader: None }),
            (false, 0) => Err(ConfirmError::NoQuorum),
            (false, _) => return,
        };
        if let Some(open) = state.take() {
            // Whoever gave up meanwhile needs no answer.
            let _ = open.done.send(result);
        }
    }
}

/// Whether some replicas are a majority of each set of voters.
pub(crate) fn majorities(configs: &[BTreeSet<u64>], supported: &BTreeSet<u64>) -> bool {
    let majority =
        |config: &BTreeSet<u64>| config.intersection(supported).count() > config.len() / 2;
    configs.iter().all(majority)
}

#[cfg(test)]
mod tests {
    use super::*;

    type Result = std::result::Result<(), ConfirmError>;
    /// Sets of voters, what they say, and what comes of it.
    type Case<'a> = (&'a [&'a [u64]], &'a [(u64, VoterAnswer)], Option<Result>);

    /// Counts `answers` in a group with these voters, led by 1; the result after the last, if any.
    fn tallied(configs: &[&[u64]], answers: &[(u64, VoterAnswer)]) -> Option<Result> {
        let configs = configs
            .iter()
            .map(|voters| voters.iter().copied().collect());
        let (tally, mut result) = Tally::open(configs.collect(), 1);
        for (voter, answer) in answers {
            tally.count(*voter, *answer);
        }
        result.try_recv().ok()
    }

    #[test]
    fn a_majority_of_each_set_of_voters_is_wanted() {
        use VoterAnswer::{Outvoted, Silent, Supported};
        let outvoted = Err(ConfirmError::NotLeader { leader: None });
        let cases: &[Case] = &[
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
            // While the voters change, one set alone isn't enough.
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
            // A leader that is to be removed doesn't count itself.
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
        for (configs, answers, expected) in cases {
            let result = tallied(configs, answers);
            assert_eq!(result, *expected, "{configs:?} {answers:?}");
        }
    }
}
