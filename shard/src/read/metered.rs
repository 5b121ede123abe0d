//! A reader that charges every record to a scan's budget.
//!
//! Transaction code is shared with the state machine, where nothing may depend on time. The budget therefore wraps the engine:
//! an exhausted budget looks like an engine error to the transaction, and the caller then looks up the real reason.

use std::ops::ControlFlow;
use std::sync::MutexGuard;

use bytes::Bytes;
use caucus_engine::{Direction, Error, Reader, Scan, Space, Visitor};
use caucus_state::budget::{Budget, Interrupted};
use caucus_sync::Mutex;

/// A reader whose calls fail once the budget is exhausted.
pub(super) struct MeteredReader<'a> {
    inner: &'a dyn Reader,
    meter: Meter,
}

/// The remaining budget, or the reason that it has ended.
struct Meter(Mutex<Result<Budget, Interrupted>>);

impl<'a> MeteredReader<'a> {
    pub(super) fn new(inner: &'a dyn Reader, budget: Budget) -> MeteredReader<'a> {
        let meter = Meter(Mutex::new(Ok(budget)));
        MeteredReader { inner, meter }
    }

    /// Returns the reason that the reads were interrupted, if they were.
    pub(super) fn interruption(self) -> Option<Interrupted> {
        let state = self.meter.0.into_inner();
        state.expect("the mutex is not poisoned").err()
    }
}

impl Meter {
    fn lock(&self) -> MutexGuard<'_, Result<Budget, Interrupted>> {
        self.0.lock().expect("the mutex is not poisoned")
    }

    fn spend(&self, bytes: usize) -> Result<(), Error> {
        let mut state = self.lock();
        if let Ok(budget) = &mut *state
            && let Err(interrupted) = budget.spend(bytes)
        {
            *state = Err(interrupted);
        }
        state.as_ref().map(drop).map_err(|_| Error::Closed)
    }
}

impl Reader for MeteredReader<'_> {
    fn may_block(&self) -> bool {
        self.inner.may_block()
    }

    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let value = self.inner.get(space, key)?;
        self.meter.spend(value.as_ref().map_or(0, Bytes::len))?;
        Ok(value)
    }

    fn scan<'a>(
        &'a self,
        space: Space,
        start: &[u8],
        end: &[u8],
        direction: Direction,
    ) -> Result<Box<dyn Scan + Send + 'a>, Error> {
        let inner = self.inner.scan(space, start, end, direction)?;
        let meter = &self.meter;
        Ok(Box::new(MeteredScan { inner, meter }))
    }
}

struct MeteredScan<'a> {
    inner: Box<dyn Scan + Send + 'a>,
    meter: &'a Meter,
}

impl Scan for MeteredScan<'_> {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, Error> {
        let pair = self.inner.next()?;
        let bytes = pair.as_ref().map(|(key, value)| key.len() + value.len());
        self.meter.spend(bytes.unwrap_or(0))?;
        Ok(pair)
    }

    fn seek(&mut self, key: &[u8]) {
        self.inner.seek(key);
    }

    fn visit(&mut self, visitor: &mut Visitor<'_>) -> Result<(), Error> {
        let mut spent = Ok(());
        self.inner.visit(&mut |key, value| {
            spent = self.meter.spend(key.len() + value.len());
            match spent {
                Ok(()) => visitor(key, value),
                Err(_) => ControlFlow::Break(()),
            }
        })?;
        spent
    }
}
