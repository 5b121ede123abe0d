//! The metrics that all queues on a request's path share: the queueing delay, and the requests that were shed.

use std::time::Duration;

use caucus_sync::atomic::AtomicU64;
use caucus_sync::atomic::Ordering::Relaxed;
use metrics::{Counter, Histogram, counter, histogram};

crate::table! {
    /// Time spent in a queue; a queue that works in rounds records the longest wait of each round
    DELAY = describe_histogram "caucus_overload_queue_delay_seconds" in Seconds by "queue";
    /// Requests that a queue refused, or dropped without executing them
    SHED = describe_counter "caucus_overload_shed_requests_total" in Count by "queue" "cause";
    /// Retries and hedged requests that the router omitted because its retry budget was exhausted
    SUPPRESSED_RETRIES = describe_counter "caucus_overload_suppressed_retries_total" in Count;
    /// Listings that shared the read of an identical listing
    SHARED_LISTINGS = describe_counter "caucus_overload_shared_listings_total" in Count;
}

/// The shortest wait that [`QueueSample`] records. Shorter waits write no shared memory.
const LONG_WAIT: Duration = Duration::from_secs(1);

// The counts since the last `take_sample`. The recorder's series cannot be read back.
static RECEIVED: AtomicU64 = AtomicU64::new(0);
static SHED_REQUESTS: [AtomicU64; QUEUES.len()] = [const { AtomicU64::new(0) }; QUEUES.len()];
static LONG_WAITS_MS: [AtomicU64; QUEUES.len()] = [const { AtomicU64::new(0) }; QUEUES.len()];

/// The signs of overload in this process since the previous sample.
#[derive(Debug, Default)]
pub struct OverloadSample {
    /// The requests that clients have sent to this node.
    pub received: u64,
    /// One entry for each kind of queue.
    pub queues: Vec<QueueSample>,
}

/// The part of an [`OverloadSample`] for one kind of queue.
#[derive(Debug, Clone, Copy)]
pub struct QueueSample {
    /// The value of the label `queue`.
    pub name: &'static str,
    /// The refused and dropped requests, except those that their callers have abandoned.
    pub shed: u64,
    /// The longest wait if it has reached a second, and otherwise 0.
    pub long_wait_ms: u64,
}

/// The reason why a queue did not execute a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShedCause {
    /// The request was refused, because too little of its time would remain after the wait.
    Delay,
    /// The request was refused, because the queue was full.
    Full,
    /// The request was dropped, because its deadline had passed.
    Expired,
    /// The request was dropped, because its caller had left.
    Abandoned,
}

const CAUSES: [ShedCause; 4] = [
    ShedCause::Delay,
    ShedCause::Full,
    ShedCause::Expired,
    ShedCause::Abandoned,
];

// The `metrics` crate allocates nothing for literal labels, which keeps a refusal cheap.
macro_rules! queues {
    ($($variant:ident $label:literal $waiters:literal,)*) => {
        /// A kind of queue. All queues of a kind share their series.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum RequestQueue {
            $(#[doc = concat!("The queue of ", $waiters, ".")] $variant,)*
        }

        const QUEUES: &[RequestQueue] = &[$(RequestQueue::$variant),*];
        const LABELS: &[&str] = &[$($label),*];

        impl RequestQueue {
            fn delays(self) -> Histogram {
                match self {
                    $(Self::$variant => histogram!(DELAY, "queue" => $label),)*
                }
            }

            fn shed(self, cause: ShedCause) -> Counter {
                match self {
                    $(Self::$variant => match cause {
                        ShedCause::Delay => counter!(SHED, "queue" => $label, "cause" => "delay"),
                        ShedCause::Full => counter!(SHED, "queue" => $label, "cause" => "full"),
                        ShedCause::Expired => counter!(SHED, "queue" => $label, "cause" => "expired"),
                        ShedCause::Abandoned => counter!(SHED, "queue" => $label, "cause" => "abandoned"),
                    },)*
                }
            }
        }
    };
}

queues! {
    Admission "admission" "client requests that the node has not started",
    Lease "lease" "a leader's lease calls",
    Link "link" "a router's requests to another node",
    Password "password" "password checks",
    Read "read" "a replica's reads",
    Scan "scan" "long listings and history reads",
    Transaction "transaction" "a coordinator's cross-group transactions",
    Write "write" "a leader's writes",
    Zookeeper "zookeeper" "ZooKeeper clients that restore their watches",
}

impl RequestQueue {
    /// Records a wait. Each call looks up the series, so a fast path records only the longest wait of a round.
    pub fn record_delay(self, delay: Duration) {
        self.delays().record(delay.as_secs_f64());
        if delay >= LONG_WAIT {
            LONG_WAITS_MS[self as usize].fetch_max(delay.as_millis() as u64, Relaxed);
        }
    }

    /// Counts a request that the queue refused or dropped.
    pub fn count_shed(self, cause: ShedCause) {
        self.shed(cause).increment(1);
        if cause != ShedCause::Abandoned {
            SHED_REQUESTS[self as usize].fetch_add(1, Relaxed);
        }
    }
}

/// Counts a client's request at the node's entry.
pub fn count_received() {
    RECEIVED.fetch_add(1, Relaxed);
}

/// Returns the current sample, and starts the next one.
pub fn take_sample() -> OverloadSample {
    let queues = LABELS.iter().enumerate().map(|(index, name)| QueueSample {
        name,
        shed: SHED_REQUESTS[index].swap(0, Relaxed),
        long_wait_ms: LONG_WAITS_MS[index].swap(0, Relaxed),
    });
    OverloadSample {
        received: RECEIVED.swap(0, Relaxed),
        queues: queues.collect(),
    }
}

/// Counts a retry or a hedged request that the router's budget denied.
pub fn count_suppressed_retry() {
    counter!(SUPPRESSED_RETRIES).increment(1);
}

/// Counts a listing that shared the read of an identical one.
pub fn count_shared_listing() {
    counter!(SHARED_LISTINGS).increment(1);
}

/// Exports a zero for each series, so that Prometheus sees the first burst as an increase.
pub fn register() {
    for queue in QUEUES {
        drop(queue.delays());
        for cause in CAUSES {
            queue.shed(cause).increment(0);
        }
    }
    counter!(SUPPRESSED_RETRIES).increment(0);
    counter!(SHARED_LISTINGS).increment(0);
}
