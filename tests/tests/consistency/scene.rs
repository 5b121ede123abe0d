//! The state that all clients of a run share.

use std::ops::RangeInclusive;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use caucus_history::Recorder;
use caucus_tests::http;

/// The time after which a client considers its node failed. It exceeds the request deadline that the client sets.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The context that every workload client needs.
pub(super) struct RunContext {
    pub(super) recorder: Recorder,
    /// The addresses of all nodes that take part in the run at any time.
    pub(super) addresses: Vec<String>,
    /// The current members.
    members: Mutex<RangeInclusive<u32>>,
    pub(super) seed: u64,
    /// The number of attempts of the refusal workload.
    attempts: AtomicU64,
}

impl RunContext {
    pub(super) fn new(
        seed: u64,
        addresses: Vec<String>,
        members: RangeInclusive<u32>,
    ) -> RunContext {
        RunContext {
            recorder: Recorder::new(),
            addresses,
            members: Mutex::new(members),
            seed,
            attempts: AtomicU64::new(0),
        }
    }

    /// Numbers an attempt of the refusal workload.
    pub(super) fn next_attempt(&self) -> u64 {
        self.attempts.fetch_add(1, Ordering::Relaxed)
    }

    /// Directs all further client requests to these members.
    pub(super) fn set_members(&self, members: RangeInclusive<u32>) {
        *self.members.lock().expect("the mutex is not poisoned") = members;
    }

    /// Maps `at` round-robin to a current member and returns its index in `addresses`.
    pub(super) fn member(&self, at: usize) -> usize {
        let members = self.members.lock().expect("the mutex is not poisoned");
        members
            .clone()
            .nth(at % members.clone().count())
            .expect("the cluster has members") as usize
            - 1
    }

    /// Returns a client for each node.
    pub(super) fn nodes(&self) -> Vec<http::Client> {
        let nodes = self.addresses.iter().map(|address| {
            let mut client = http::Client::new(address);
            client.set_response_timeout(RESPONSE_TIMEOUT);
            client
        });
        nodes.collect()
    }
}
