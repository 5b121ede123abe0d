//! A client that follows node hints, with the cache and the rules of the Rust client library.

use std::cell::RefCell;
use std::rc::{Rc, Weak};

use caucus_sdk::{HintPolicy, Hints};
use tokio::time::{Instant, timeout};

use super::HttpConnection;
use crate::args::Args;
use crate::dial::Dial;
use crate::error::RequestFailure;
use crate::target::BenchConnection;
use crate::workload::Request;

thread_local! {
    /// The clients of a thread share their hints and connections, like the tasks of one application.
    static POOL: RefCell<Weak<HintedPool>> = const { RefCell::new(Weak::new()) };
}

struct HintedPool {
    hints: RefCell<Hints>,
    /// Each endpoint, with its idle connections.
    endpoints: Vec<(Dial, RefCell<Vec<HttpConnection>>)>,
}

/// One client. A request without a usable hint goes to the client's own endpoint.
pub(crate) struct HintedConnection {
    own: usize,
    pool: Rc<HintedPool>,
}

impl BenchConnection for HintedConnection {
    async fn open(args: &Args, endpoint: &str) -> Result<Self, RequestFailure> {
        let pool = match POOL.with_borrow(Weak::upgrade) {
            Some(pool) => pool,
            None => Rc::new(HintedPool::new(args)?),
        };
        POOL.set(Rc::downgrade(&pool));
        let own = args.endpoints.iter().position(|known| known == endpoint);
        let own = own.expect("the driver opens only configured endpoints");
        let connection = HttpConnection::open(args, endpoint).await?;
        pool.endpoints[own].1.borrow_mut().push(connection);
        Ok(HintedConnection { own, pool })
    }

    async fn execute(&mut self, request: &Request<'_>) -> Result<(), RequestFailure> {
        let pool = &self.pool;
        let hinted = key_of(request).and_then(|key| pool.hints.borrow().route(key));
        if let Some(endpoint) = hinted.filter(|endpoint| *endpoint != self.own) {
            match timeout(Hints::REQUEST_TIMEOUT, pool.execute(endpoint, request)).await {
                Ok(Err(RequestFailure::Broken(_))) | Err(_) => {
                    pool.hints.borrow_mut().suspend(endpoint, Instant::now());
                }
                Ok(outcome) => return outcome,
            }
        }
        pool.execute(self.own, request).await
    }
}

fn key_of<'a>(request: &Request<'a>) -> Option<&'a [u8]> {
    match request {
        Request::Put(pair) | Request::Get(pair) => Some(pair.key.as_bytes()),
        Request::Batch(_)
        | Request::Txn(_)
        | Request::List(_)
        | Request::Lock(_)
        | Request::Publish(..) => None,
    }
}

impl HintedPool {
    fn new(args: &Args) -> Result<HintedPool, RequestFailure> {
        let endpoints = args.endpoints.iter();
        let dials = endpoints.map(|endpoint| Dial::new(args, endpoint, "http/1.1"));
        let endpoints = dials.map(|dial| dial.map(|dial| (dial, RefCell::default())));
        Ok(HintedPool {
            hints: RefCell::new(Hints::new(&args.endpoints, HintPolicy::Configured)),
            endpoints: endpoints.collect::<Result<_, _>>()?,
        })
    }

    async fn execute(
        self: &Rc<Self>,
        endpoint: usize,
        request: &Request<'_>,
    ) -> Result<(), RequestFailure> {
        let (dial, idle) = &self.endpoints[endpoint];
        let connection = idle.borrow_mut().pop();
        let mut connection = connection.unwrap_or_else(|| HttpConnection::closed(dial.clone()));
        let outcome = connection.execute(request).await;
        if let Some((key, hint)) = key_of(request).zip(connection.hint()) {
            let mut hints = self.hints.borrow_mut();
            for probed in hints.learn(key, hint, endpoint, Instant::now()) {
                tokio::task::spawn_local(Rc::clone(self).probe(probed));
            }
        }
        idle.borrow_mut().push(connection);
        outcome
    }

    async fn probe(self: Rc<Self>, endpoint: usize) {
        let mut connection = HttpConnection::closed(self.endpoints[endpoint].0.clone());
        let node = timeout(Hints::PROBE_TIMEOUT, connection.identify()).await;
        let node = node.ok().flatten();
        self.hints.borrow_mut().identify(endpoint, node);
    }
}
