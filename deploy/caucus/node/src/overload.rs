//! Decides from one sample per second whether the node's queues are overloaded.

use std::collections::VecDeque;

use caucus_api::placement::Overload;
use caucus_metrics::overload::{OverloadSample, QueueSample};

/// The number of recent samples that count.
const SAMPLES: usize = 15;
/// The node is overloaded if this many of them show overload. A short burst or an election affects fewer.
const OVERLOADED_SAMPLES_MIN: usize = 5;
/// A queue must shed this share of the node's requests.
const SHED_PERCENT_MIN: u64 = 1;
/// The share means little on a node with few clients, whose replicas also serve the requests of other nodes.
const SHED_REQUESTS_MIN: u64 = 2;

/// The overloaded queues of each recent sample.
#[derive(Default)]
pub(crate) struct OverloadWindow(VecDeque<Vec<QueueSample>>);

impl OverloadWindow {
    pub(crate) fn push(&mut self, mut sample: OverloadSample) {
        let shed_min = SHED_REQUESTS_MIN.max(sample.received * SHED_PERCENT_MIN / 100);
        // ZooKeeper requests and requests without a deadline are delayed instead of refused.
        let is_overloaded = |it: &QueueSample| it.shed >= shed_min || it.long_wait_ms > 0;
        sample.queues.retain(is_overloaded);
        self.0.push_front(sample.queues);
        self.0.truncate(SAMPLES);
    }

    /// Returns the overload, if it has lasted long enough for a report.
    pub(crate) fn report(&self) -> Option<Overload> {
        let overloaded = self.0.iter().filter(|queues| !queues.is_empty()).count();
        if overloaded < OVERLOADED_SAMPLES_MIN {
            return None;
        }
        let mut overload = Overload::default();
        for queue in self.0.iter().flatten() {
            if !overload.queues.iter().any(|name| name == queue.name) {
                overload.queues.push(queue.name.to_owned());
            }
            overload.shed_requests += queue.shed;
            overload.long_wait_ms = overload.long_wait_ms.max(queue.long_wait_ms);
        }
        Some(overload)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds equal samples, and returns the report after the last one.
    fn push(
        window: &mut OverloadWindow,
        seconds: usize,
        (received, shed, long_wait_ms): (u64, u64, u64),
    ) -> Option<Overload> {
        let queue = QueueSample {
            name: "write",
            shed,
            long_wait_ms,
        };
        for _ in 0..seconds {
            let queues = vec![queue];
            window.push(OverloadSample { received, queues });
        }
        window.report()
    }

    #[test]
    fn overload_is_reported_from_its_fifth_second_until_shortly_after_its_end() {
        let window = &mut OverloadWindow::default();
        assert_eq!(push(window, 4, (1000, 900, 0)), None);
        let overload = push(window, 1, (1000, 900, 0)).unwrap();
        assert_eq!(overload.queues, ["write"]);
        assert_eq!(overload.shed_requests, 4500);
        assert!(push(window, 60, (1000, 900, 0)).is_some());
        assert!(push(window, 10, (1000, 0, 0)).is_some());
        assert_eq!(push(window, 1, (1000, 0, 0)), None);
    }

    #[test]
    fn overload_needs_a_share_of_the_requests_or_long_waits() {
        let samples = [(1000, 9, 0), (0, 1, 0), (1000, 10, 0), (1000, 0, 1000)];
        let reported = samples.map(|it| push(&mut OverloadWindow::default(), 15, it).is_some());
        assert_eq!(reported, [false, false, true, true]);
    }

    #[test]
    fn intermittent_overload_stays_reported() {
        let window = &mut OverloadWindow::default();
        for round in 0..20 {
            push(window, 1, (1000, 900, 0));
            assert_eq!(push(window, 2, (0, 0, 0)).is_some(), round >= 4);
        }
    }
}
