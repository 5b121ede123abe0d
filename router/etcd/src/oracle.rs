//! Telling calls and streams that there is no oracle, and so no majority, for some time: their clients would rather ask
//! elsewhere.
//!
//! One task looks for all of them, as long as there are any. It does so by the router's rounds, so that a node which
//! loses its majority still knows what it can answer.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use caucus_access::Frontend;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// Between two looks.
const TURN: Duration = Duration::from_secs(1);
/// So many without an answer, and it counts as gone, as in etcd; longer than an election takes.
const SILENT_MAX: u32 = 3;

/// The tasks that are told; `None`: nobody wants to know.
pub(crate) struct Listeners {
    router: Frontend,
    sender: Mutex<Option<watch::Sender<bool>>>,
}

/// Tells whether the oracle has gone.
#[derive(Clone)]
pub(crate) struct Gone(Option<watch::Receiver<bool>>);

impl Gone {
    /// For those who don't want to know.
    pub(crate) fn never() -> Gone {
        Gone(None)
    }

    /// As this is told.
    #[cfg(test)]
    pub(crate) fn told(by: &watch::Sender<bool>) -> Gone {
        Gone(Some(by.subscribe()))
    }

    /// Whether it has.
    pub(crate) fn is_gone(&self) -> bool {
        self.0.as_ref().is_some_and(|gone| *gone.borrow())
    }

    /// Waits until it has.
    pub(crate) async fn wait(&mut self) {
        if let Some(gone) = &mut self.0
            && gone.wait_for(|gone| *gone).await.is_ok()
        {
            return;
        }
        std::future::pending().await
    }
}

impl Listeners {
    pub(crate) fn new(router: Frontend) -> Arc<Listeners> {
        let sender = Mutex::default();
        Arc::new(Listeners { router, sender })
    }

    /// Tells from now on when the oracle has gone.
    pub(crate) fn oracle_gone(self: &Arc<Self>) -> Gone {
        let mut listeners = self.lock();
        let gone = match &*listeners {
            Some(told) => told.subscribe(),
            None => {
                let (told, gone) = watch::channel(false);
                *listeners = Some(told);
                tokio::spawn(look(Arc::downgrade(self)));
                gone
            }
        };
        Gone(Some(gone))
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Option<watch::Sender<bool>>> {
        self.sender.lock().expect("no panic under this lock")
    }

    /// `false`: nobody listens any more.
    fn tell(&self, gone: bool) -> bool {
        let mut listeners = self.lock();
        let listens = |told: &watch::Sender<bool>| told.receiver_count() > 0;
        match listeners.take_if(|told| !listens(told)) {
            Some(_) => false,
            None => {
                if let Some(told) = &*listeners {
                    // Only news wakes them.
                    told.send_if_modified(|told| std::mem::replace(told, gone) != gone);
                }
                true
            }
        }
    }
}

async fn look(shared: Weak<Listeners>) {
    let mut silent = 0;
    while let Some(shared) = shared.upgrade() {
        let next = Instant::now() + TURN;
        silent = match shared.router.has_oracle().await {
            true => 0,
            false => silent + 1,
        };
        if !shared.tell(silent >= SILENT_MAX) {
            return;
        }
        drop(shared);
        sleep_until(next).await;
    }
}
