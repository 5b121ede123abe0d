//! A rolling restart, as in an upgrade, is transparent to clients.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use caucus_tests::http::{Connection, HttpResponse};
use caucus_tests::process::{ChildProcess, command};
use caucus_tests::servers::{NodeClock, Servers};
use caucus_tests::wait::wait_until;

const CLIENTS: usize = 6;
const LIMIT: Duration = Duration::from_secs(60);

/// Clients that send requests continuously. Each uses one connection until the server sends `Connection: close`.
struct RestartClients<'a> {
    addresses: &'a [String],
    is_over: AtomicBool,
    /// The number of acknowledged writes of each client.
    answered: Vec<AtomicU64>,
}

impl RestartClients<'_> {
    /// Writes and reads until stopped. Any failed request is an error.
    fn run_client(&self, number: usize) -> Result<(), String> {
        let mut at = number;
        let mut open: Option<Connection> = None;
        while !self.is_over.load(Ordering::Relaxed) {
            let mut connection = match open.take() {
                Some(connection) => connection,
                None => {
                    at += 1;
                    match Connection::open(self.address(at)) {
                        Ok(connection) => connection,
                        // The node is down, so try the next one.
                        Err(_) => continue,
                    }
                }
            };
            let next = self.answered[number].load(Ordering::Relaxed) + 1;
            let key = format!("/v1/kv/%2Fcustomer{number}%2F{next}");
            let value = next.to_string();
            let put = connection.exchange("PUT", &key, &[], value.as_bytes());
            let closes = self.check(at, "PUT", put)?;
            self.answered[number].store(next, Ordering::Relaxed);
            if closes {
                continue;
            }
            let closes = self.check(at, "GET", connection.exchange("GET", &key, &[], b""))?;
            if !closes {
                open = Some(connection);
            }
        }
        Ok(())
    }

    fn address(&self, at: usize) -> &str {
        &self.addresses[at % self.addresses.len()]
    }

    /// Checks a response and returns whether the server is closing the connection.
    fn check(
        &self,
        at: usize,
        what: &str,
        response: io::Result<HttpResponse>,
    ) -> Result<bool, String> {
        let response =
            response.map_err(|error| format!("{what} at {}: {error}", self.address(at)))?;
        match response.status {
            200 | 201 => Ok(response.header("connection") == Some("close")),
            status => Err(format!("{what}: {status} {}", response.text())),
        }
    }

    fn await_progress(&self) {
        let now = || {
            self.answered
                .iter()
                .map(|count| count.load(Ordering::Relaxed))
        };
        let goal: Vec<u64> = now().map(|count| count + 30).collect();
        wait_until("all clients to make progress", LIMIT, || {
            self.is_over.load(Ordering::Relaxed) || now().zip(&goal).all(|(now, goal)| now >= *goal)
        });
    }
}

#[test]
fn a_rolling_restart_fails_no_request_and_loses_no_event() {
    let mut servers = Servers::start(3, "");
    let addresses: Vec<String> = servers.nodes().map(|node| servers.address(node)).collect();
    let urls: Vec<String> = addresses.iter().map(|a| format!("http://{a}")).collect();
    let watch = [
        "watch",
        "--prefix",
        "/customer",
        "--keys-only",
        "--initial",
        "-o",
        "json",
    ];
    let mut watch = command(&watch);
    watch.args(["--endpoints", &urls.join(",")]);
    let watch = ChildProcess::start(watch, servers.dir(), "watch");
    let customers = RestartClients {
        addresses: &addresses,
        is_over: AtomicBool::new(false),
        answered: (0..CLIENTS).map(|_| AtomicU64::new(0)).collect(),
    };
    let failed: Vec<String> = thread::scope(|scope| {
        let run_one_client = |number| {
            let customers = &customers;
            scope.spawn(move || {
                let result = customers.run_client(number);
                // Stop the test instead of waiting for a failed client to make progress.
                customers
                    .is_over
                    .fetch_or(result.is_err(), Ordering::Relaxed);
                result
            })
        };
        let client_threads: Vec<_> = (0..CLIENTS).map(run_one_client).collect();
        for node in servers.nodes() {
            customers.await_progress();
            servers.stop(node);
            customers.await_progress();
            servers.revive(node, NodeClock::Right);
        }
        customers.await_progress();
        customers.is_over.store(true, Ordering::Relaxed);
        let result = client_threads
            .into_iter()
            .map(|one| one.join().expect("a client panicked"));
        result.filter_map(Result::err).collect()
    });
    assert!(failed.is_empty(), "{failed:#?}");
    for (number, count) in customers.answered.iter().enumerate() {
        let last = format!("\"/customer{number}/{}\"", count.load(Ordering::Relaxed));
        wait_until("the last event", LIMIT, || watch.stdout().contains(&last));
    }
    let seen = watch.stdout();
    for (number, count) in customers.answered.iter().enumerate() {
        for write in 1..=count.load(Ordering::Relaxed) {
            let key = format!("\"/customer{number}/{write}\"");
            assert_eq!(seen.matches(&key).count(), 1, "events of {key}");
        }
    }
}
