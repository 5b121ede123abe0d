//! The sequence of requests that a client sends.

use fastrand::Rng;

use super::args::{Args, Workload};
use super::keyspace::{BenchListing, BenchPair, Keyspace};

/// One request of one client.
#[derive(Debug)]
pub(super) enum Request<'a> {
    /// Write one key.
    Put(BenchPair<'a>),
    /// Read one key.
    Get(BenchPair<'a>),
    /// Write many keys independently.
    Batch(Vec<BenchPair<'a>>),
    /// Atomically write the keys if all of them exist, and read them otherwise.
    Txn(Vec<BenchPair<'a>>),
    /// Read all keys with a prefix.
    List(BenchListing<'a>),
    /// Acquire and release the uncontended lock with this number.
    Lock(usize),
    /// Publish these values in one request to the topic with this number.
    Publish(usize, Vec<BenchPair<'a>>),
}

impl Request<'_> {
    /// Returns the number of operations for the throughput: one per key, but only one for a transaction or a listing.
    pub(super) fn operations(&self) -> u64 {
        match self {
            Request::Put(_)
            | Request::Get(_)
            | Request::Txn(_)
            | Request::List(_)
            | Request::Lock(_) => 1,
            Request::Batch(pairs) | Request::Publish(_, pairs) => pairs.len() as u64,
        }
    }
}

/// The infinite sequence of one client's requests.
#[derive(Debug)]
pub(super) struct Requests<'a> {
    keyspace: &'a Keyspace,
    random: Rng,
    args: &'a Args,
    client: usize,
}

impl<'a> Requests<'a> {
    /// Creates the distinct sequence of the client with this number.
    pub(super) fn new(args: &'a Args, keyspace: &'a Keyspace, client: usize) -> Self {
        Requests {
            keyspace,
            random: Rng::with_seed(1 + client as u64),
            args,
            client,
        }
    }

    /// Generates the next request.
    pub(super) fn draw(&mut self) -> Request<'a> {
        let args = self.args;
        match args.workload {
            Workload::Put => Request::Put(self.pair()),
            Workload::Get => Request::Get(self.pair()),
            Workload::Mixed if self.random.usize(..100) < usize::from(args.mix) => {
                Request::Get(self.pair())
            }
            Workload::Mixed => Request::Put(self.pair()),
            Workload::Batch => Request::Batch((0..args.batch_size).map(|_| self.pair()).collect()),
            Workload::Txn => Request::Txn(vec![self.pair()]),
            Workload::Txn2 => Request::Txn(self.keyspace.any_two(&mut self.random).into()),
            Workload::List => Request::List(self.keyspace.listing()),
            Workload::Lock => Request::Lock(self.client),
            Workload::Publish => {
                let values = (0..args.batch_size).map(|_| self.pair()).collect();
                Request::Publish(self.client % args.topics, values)
            }
            Workload::Watchers
            | Workload::Waiters
            | Workload::Leases
            | Workload::Kubernetes
            | Workload::Pods => {
                unreachable!("these workloads have their own drivers")
            }
        }
    }

    fn pair(&mut self) -> BenchPair<'a> {
        self.keyspace.any_pair(&mut self.random)
    }
}
