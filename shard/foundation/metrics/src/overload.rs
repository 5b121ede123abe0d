//! The metrics that all queues on a request's path share: the queueing delay, and the requests that were shed.

use std::time::Duration;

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
    }

    /// Counts a request that the queue refused or dropped.
    pub fn count_shed(self, cause: ShedCause) {
        self.shed(cause).increment(1);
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
