//! The memory that one client connection may hold, in any protocol.
//!
//! A protocol server reserves bytes before it keeps state for a client, and the reservation ends with that state. The
//! limits are low until the connection authenticates, so a client without credentials can hold only a few MiB.

use std::sync::Arc;

use caucus_router::Error;
use caucus_sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crate::Accessor;
use crate::limits::limited;

/// The size that a request counts in addition to its headers and its body.
const REQUEST_OVERHEAD_BYTES: usize = 1 << 10;
/// The size that a watch counts in addition to its keys.
const WATCH_OVERHEAD_BYTES: usize = 256;

/// The maximum number of unread refusals that have a body.
const REFUSALS_MAX: usize = 1000;

/// A kind of state. Each has its own limit, so that large responses do not displace watches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BudgetPool {
    Requests,
    Responses,
    Watches,
}

impl BudgetPool {
    fn mib_max(self, is_trusted: bool) -> usize {
        match (self, is_trusted) {
            (BudgetPool::Requests | BudgetPool::Watches, false) => 2,
            (BudgetPool::Responses, false) => 4,
            (BudgetPool::Requests | BudgetPool::Watches, true) => 256,
            (BudgetPool::Responses, true) => 1024,
        }
    }

    fn refusal(self, is_trusted: bool) -> Error {
        let (limit, state) = match self {
            BudgetPool::Requests => ("connection_requests", "requests in progress"),
            BudgetPool::Responses => ("connection_responses", "unread responses"),
            BudgetPool::Watches => ("connection_watches", "watches"),
        };
        let (connection, remedy) = match is_trusted {
            true => ("a connection", "use more connections"),
            false => ("an unauthenticated connection", "authenticate first"),
        };
        let mib = self.mib_max(is_trusted);
        let why = format!("{connection} is limited to {mib} MiB of {state}; {remedy}");
        limited(limit, true, why)
    }
}

/// The memory budget of one connection. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct ConnectionBudget(Arc<BudgetUsage>);

#[derive(Debug, Default)]
struct BudgetUsage {
    bytes: [AtomicUsize; 3],
    refusals: AtomicUsize,
    is_trusted: AtomicBool,
}

impl ConnectionBudget {
    /// Returns the budget of a request's connection. An HTTP/1 connection has one request at a time, so each of its requests
    /// receives a new budget.
    pub fn of(extensions: &http::Extensions, accessor: &Accessor) -> ConnectionBudget {
        let charge = extensions.get::<RequestCharge>();
        let budget = charge.map_or_else(ConnectionBudget::default, |it| it.0.budget.clone());
        budget.identify(accessor);
        budget
    }

    /// Raises the limits for the rest of the connection, if the principal is a user or authentication is disabled.
    pub fn identify(&self, accessor: &Accessor) {
        if !self.is_trusted() && (accessor.user_name().is_some() || !accessor.is_auth_enabled()) {
            self.0.is_trusted.store(true, Ordering::Relaxed);
        }
    }

    /// Whether the connection has the higher limits.
    pub fn is_trusted(&self) -> bool {
        self.0.is_trusted.load(Ordering::Relaxed)
    }

    /// Admits a request with headers of this size.
    ///
    /// # Errors
    ///
    /// The connection has too many requests in progress, or too many unread responses.
    pub fn request(&self, header_bytes: usize) -> Result<RequestCharge, Error> {
        self.check_responses()?;
        let bytes = REQUEST_OVERHEAD_BYTES + header_bytes;
        self.add(BudgetPool::Requests, bytes)?;
        Ok(self.charge(Some(bytes)))
    }

    /// Admits the body of the response to a request that was not admitted. A stream stays open until its body is read, so
    /// the response must have no body if the result is `None`.
    pub fn refusal(&self) -> Option<RequestCharge> {
        let earlier = self.0.refusals.fetch_add(1, Ordering::Relaxed);
        // Dropping the charge undoes the increment.
        let charge = self.charge(None);
        (earlier < REFUSALS_MAX).then_some(charge)
    }

    fn charge(&self, head_bytes: Option<usize>) -> RequestCharge {
        RequestCharge(Arc::new(ChargedRequest {
            budget: self.clone(),
            head_bytes,
            body_bytes: AtomicUsize::new(0),
        }))
    }

    /// Reserves memory for a watch whose keys have this size.
    ///
    /// # Errors
    ///
    /// The connection has too many watches.
    pub fn watch(&self, key_bytes: usize) -> Result<BudgetReservation, Error> {
        let bytes = WATCH_OVERHEAD_BYTES + key_bytes;
        self.add(BudgetPool::Watches, bytes)?;
        Ok(self.reservation(BudgetPool::Watches, bytes))
    }

    fn used(&self, pool: BudgetPool) -> &AtomicUsize {
        &self.0.bytes[pool as usize]
    }

    fn check_responses(&self) -> Result<(), Error> {
        let (pool, is_trusted) = (BudgetPool::Responses, self.is_trusted());
        match self.used(pool).load(Ordering::Relaxed) < pool.mib_max(is_trusted) << 20 {
            true => Ok(()),
            false => Err(pool.refusal(is_trusted)),
        }
    }

    fn add(&self, pool: BudgetPool, bytes: usize) -> Result<(), Error> {
        let (used, is_trusted) = (self.used(pool), self.is_trusted());
        if used.fetch_add(bytes, Ordering::Relaxed) + bytes <= pool.mib_max(is_trusted) << 20 {
            return Ok(());
        }
        used.fetch_sub(bytes, Ordering::Relaxed);
        Err(pool.refusal(is_trusted))
    }

    fn reservation(&self, pool: BudgetPool, bytes: usize) -> BudgetReservation {
        let budget = self.clone();
        BudgetReservation {
            budget,
            pool,
            bytes,
        }
    }
}

/// Bytes that count against a connection's budget until this value is dropped.
#[derive(Debug)]
pub struct BudgetReservation {
    budget: ConnectionBudget,
    pool: BudgetPool,
    bytes: usize,
}

impl Drop for BudgetReservation {
    fn drop(&mut self) {
        let used = self.budget.used(self.pool);
        used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The share of a request in its connection's budget, which ends with the last clone. An HTTP/2 request has it as an
/// extension, unless it is a gRPC call on the fast path.
#[derive(Debug, Clone)]
pub struct RequestCharge(Arc<ChargedRequest>);

#[derive(Debug)]
struct ChargedRequest {
    budget: ConnectionBudget,
    /// `None` if the request was refused.
    head_bytes: Option<usize>,
    body_bytes: AtomicUsize,
}

impl RequestCharge {
    /// Reserves memory for a part of the response. A part of any size is admitted while the connection is below its limit.
    ///
    /// # Errors
    ///
    /// The connection has too many unread responses.
    pub fn response(&self, bytes: usize) -> Result<BudgetReservation, Error> {
        let (budget, pool) = (&self.0.budget, BudgetPool::Responses);
        if self.0.head_bytes.is_some() {
            budget.check_responses()?;
        }
        budget.used(pool).fetch_add(bytes, Ordering::Relaxed);
        Ok(budget.reservation(pool, bytes))
    }

    /// Raises the size of the request's body buffer to `bytes`. A stream keeps the buffer of its largest message, so the
    /// size never decreases.
    ///
    /// # Errors
    ///
    /// The connection has too many requests in progress.
    pub fn buffer(&self, bytes: usize) -> Result<(), Error> {
        let more = bytes.saturating_sub(self.0.body_bytes.load(Ordering::Relaxed));
        if more > 0 {
            self.0.budget.add(BudgetPool::Requests, more)?;
            self.0.body_bytes.fetch_add(more, Ordering::Relaxed);
        }
        Ok(())
    }
}

impl Drop for ChargedRequest {
    fn drop(&mut self) {
        let (used, amount) = match self.head_bytes {
            Some(bytes) => (
                self.budget.used(BudgetPool::Requests),
                bytes + self.body_bytes.load(Ordering::Relaxed),
            ),
            None => (&self.budget.0.refusals, 1),
        };
        used.fetch_sub(amount, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dropped_request_frees_its_headers_and_its_largest_buffer() {
        let budget = ConnectionBudget::default();
        let first = budget.request(100).unwrap();
        for bytes in [1 << 20, 10, 1 << 20] {
            first.buffer(bytes).unwrap();
        }
        let second = budget.request(100).unwrap();
        let refusal = second.buffer(1 << 20).unwrap_err().to_string();
        assert!(refusal.contains("2 MiB of requests"), "{refusal}");
        drop(first);
        second.buffer(1 << 20).unwrap();
        drop(second);
        assert_eq!(budget.used(BudgetPool::Requests).load(Ordering::Relaxed), 0);
    }

    #[test]
    fn one_response_may_exceed_the_limit() {
        let budget = ConnectionBudget::default();
        let request = budget.request(0).unwrap();
        let large = request.response(100 << 20).unwrap();
        assert!(request.response(1).is_err() && budget.request(0).is_err());
        assert!(budget.watch(0).is_ok());
        assert!(budget.refusal().unwrap().response(1).is_ok());
        drop(large);
        assert!(request.response(1).is_ok() && budget.request(0).is_ok());
    }

    #[test]
    fn unread_refusals_are_limited() {
        let budget = ConnectionBudget::default();
        let mut unread: Vec<_> = std::iter::from_fn(|| budget.refusal()).collect();
        assert_eq!(unread.len(), REFUSALS_MAX);
        unread.pop();
        assert!(budget.refusal().is_some());
    }
}
