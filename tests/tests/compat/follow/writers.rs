//! Clients that repeat a request in the background, and writers whose acknowledged puts must survive.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;

use caucus_etcd_wire::mvccpb::KeyValue;
use caucus_tests::wait::{LIMIT, pause, wait_until};
use tonic::Status;

use super::key;
use super::store::EtcdApi;

/// The number of successful requests that count as progress.
const PROGRESS: usize = 20;

#[derive(Default)]
struct RepeaterState {
    successes: AtomicUsize,
    is_stopping: AtomicBool,
}

/// A thread that repeats a request until it is finished or dropped.
pub(super) struct Repeater<T> {
    state: Arc<RepeaterState>,
    thread: Option<JoinHandle<Vec<Result<T, Status>>>>,
}

impl<T: Send + 'static> Repeater<T> {
    /// Starts the thread. `request` receives the number of the attempt.
    pub(super) fn start(
        address: &str,
        request: impl Fn(&EtcdApi, usize) -> Result<T, Status> + Send + 'static,
    ) -> Repeater<T> {
        let (api, state) = (EtcdApi::at(address), Arc::new(RepeaterState::default()));
        let shared = state.clone();
        let thread = std::thread::spawn(move || {
            let mut results = Vec::new();
            while !shared.is_stopping.load(Ordering::Relaxed) {
                let result = request(&api, results.len());
                let successes = usize::from(result.is_ok());
                shared.successes.fetch_add(successes, Ordering::Relaxed);
                results.push(result);
                pause();
            }
            results
        });
        Repeater {
            state,
            thread: Some(thread),
        }
    }

    pub(super) fn await_progress(&self) {
        let successes = || self.state.successes.load(Ordering::Relaxed);
        let wanted = successes() + PROGRESS;
        wait_until("requests to succeed", LIMIT, || successes() >= wanted);
    }

    /// Returns the successful results and the errors, each in order.
    pub(super) fn finish(mut self) -> (Vec<T>, Vec<Status>) {
        self.state.is_stopping.store(true, Ordering::Relaxed);
        let thread = self.thread.take().expect("the thread is running");
        let (mut successes, mut errors) = (Vec::new(), Vec::new());
        for result in thread.join().expect("the client has panicked") {
            match result {
                Ok(success) => successes.push(success),
                Err(error) => errors.push(error),
            }
        }
        (successes, errors)
    }
}

impl<T> Drop for Repeater<T> {
    fn drop(&mut self) {
        self.state.is_stopping.store(true, Ordering::Relaxed);
    }
}

/// One writer for each address. Every put creates a key of its own.
pub(super) struct KeyWriters(Vec<Repeater<(String, i64)>>);

impl KeyWriters {
    pub(super) fn start(addresses: impl IntoIterator<Item = String>) -> KeyWriters {
        let start = |(writer, address): (usize, String)| {
            Repeater::start(&address, move |api, number| {
                let key = key(number, &format!("writer-{writer}-{number}"));
                api.try_put(&key, "1").map(|revision| (key, revision))
            })
        };
        KeyWriters(addresses.into_iter().enumerate().map(start).collect())
    }

    pub(super) fn await_progress(&self) {
        self.0.iter().for_each(Repeater::await_progress);
    }

    /// Asserts that a store has each acknowledged put at its revision, and no put twice. Returns the errors.
    #[track_caller]
    pub(super) fn finish(self, store: &EtcdApi) -> Vec<Status> {
        let finished = Vec::from_iter(self.0.into_iter().map(Repeater::finish));
        let entry = |kv: KeyValue| (String::from_utf8_lossy(&kv.key).into_owned(), kv);
        let stored = BTreeMap::from_iter(store.keys().into_iter().map(entry));
        for (key, kv) in stored.iter().filter(|(key, _)| key.contains("/writer-")) {
            assert_eq!(kv.version, 1, "{key} was written twice");
        }
        let (mut revisions, mut errors) = (BTreeMap::new(), Vec::new());
        for (puts, failures) in finished {
            assert!(puts.is_sorted_by_key(|(_, revision)| *revision));
            for (key, revision) in puts {
                let found = stored.get(&key).map(|kv| kv.mod_revision);
                assert_eq!(found, Some(revision), "{key}");
                assert_eq!(revisions.insert(revision, key), None, "{revision}");
            }
            errors.extend(failures);
        }
        errors
    }
}
