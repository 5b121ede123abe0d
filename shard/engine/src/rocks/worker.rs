//! A background thread of the engine, and the state that it shares with its handle.

use std::sync::{Arc, Condvar, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicBool, Ordering::SeqCst};

/// A handle to a thread. Dropping it closes the mailbox and joins the thread.
pub(super) struct Worker<T> {
    pub(super) mailbox: Arc<Mailbox<T>>,
    /// The description of the thread in the log.
    role: &'static str,
    thread: Option<JoinHandle<()>>,
}

/// The state through which a thread receives its work.
#[derive(Default)]
pub(super) struct Mailbox<T> {
    state: Mutex<T>,
    /// Set under the lock of `state`, so that the thread cannot miss the notification.
    is_closing: AtomicBool,
    pub(super) wake: Condvar,
}

impl<T: Default + Send + 'static> Worker<T> {
    pub(super) fn start(
        name: &str,
        role: &'static str,
        run: impl FnOnce(&Mailbox<T>) + Send + 'static,
    ) -> std::io::Result<Self> {
        let mailbox = Arc::new(Mailbox::default());
        let (builder, shared) = (std::thread::Builder::new(), Arc::clone(&mailbox));
        let thread = Some(builder.name(name.to_owned()).spawn(move || run(&shared))?);
        Ok(Worker {
            mailbox,
            role,
            thread,
        })
    }
}

impl<T> Drop for Worker<T> {
    fn drop(&mut self) {
        drop(self.mailbox.close());
        // A sync callback may own the last handle of the engine. Its thread cannot join itself, and exits right after that
        // callback.
        let is_other = |it: &JoinHandle<()>| it.thread().id() != std::thread::current().id();
        let thread = self.thread.take().filter(is_other);
        if thread.is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the {} thread of the storage engine panicked", self.role);
        }
    }
}

impl<T> Mailbox<T> {
    pub(super) fn lock(&self) -> MutexGuard<'_, T> {
        // No code that can panic runs under this lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Tells the thread to exit, and returns the state at that moment.
    pub(super) fn close(&self) -> MutexGuard<'_, T> {
        let state = self.lock();
        self.is_closing.store(true, SeqCst);
        self.wake.notify_one();
        state
    }

    pub(super) fn is_closing(&self) -> bool {
        self.is_closing.load(SeqCst)
    }

    /// Waits until the state has work, the engine is closing, or `limit` has passed.
    pub(super) fn wait(&self, limit: Duration, has_work: fn(&T) -> bool) -> MutexGuard<'_, T> {
        let is_idle = |state: &mut T| !has_work(state) && !self.is_closing();
        let waited = self.wake.wait_timeout_while(self.lock(), limit, is_idle);
        waited.unwrap_or_else(PoisonError::into_inner).0
    }
}
