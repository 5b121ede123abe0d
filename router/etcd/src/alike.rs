//! Readings that several clients ask for at the same time.
//!
//! When a service begins anew or a node is lost, all who watch the same keys list them at once. One reading is under way
//! for them at a time; who comes meanwhile waits for the next, which begins after all of them have come. So each gets an
//! answer that is as new as one of its own, and a hundred cost little more than two.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

/// Nobody waits for a reading that takes longer: what holds it up needn't hold up others.
const JOINED_MAX: Duration = Duration::from_secs(1);

/// A reading, which can be begun again and again.
type Reading<A> = Arc<dyn Fn() -> BoxFuture<'static, A> + Send + Sync>;

/// The readings under way, by what they read.
pub(super) struct Alike<A>(Mutex<HashMap<Bytes, UnderWay<A>>>);

struct UnderWay<A> {
    begun: Instant,
    /// For the next.
    waiting: Vec<Waiting<A>>,
}

struct Waiting<A> {
    until: Instant,
    reading: Reading<A>,
    told: oneshot::Sender<A>,
}

/// The part of one who asks.
enum Part<A> {
    /// It reads, and others may wait.
    First,
    /// It is told.
    Told(oneshot::Receiver<A>),
    /// It reads for itself.
    Alone,
}

impl<A> Default for Alike<A> {
    fn default() -> Self {
        Alike(Mutex::default())
    }
}

impl<A: Clone + Send + 'static> Alike<A> {
    /// Reads what `question` names, alone or with others; `None`: there was no answer by `until`.
    pub(super) async fn read(
        self: &Arc<Self>,
        question: Bytes,
        until: Instant,
        reading: Reading<A>,
    ) -> Option<A> {
        match self.join(&question, until, &reading) {
            Part::First => {
                let _turn = Turn {
                    alike: self.clone(),
                    question,
                };
                Some(reading().await)
            }
            Part::Told(answer) => match timeout_at(until, answer).await {
                Ok(Ok(answer)) => Some(answer),
                // Nobody reads any more: the node is stopping.
                Ok(Err(_)) => Some(reading().await),
                Err(_) => None,
            },
            Part::Alone => Some(reading().await),
        }
    }

    fn join(&self, question: &Bytes, until: Instant, reading: &Reading<A>) -> Part<A> {
        let mut under_way = self.lock();
        let Some(known) = under_way.get_mut(question) else {
            let first = UnderWay {
                begun: Instant::now(),
                waiting: Vec::new(),
            };
            under_way.insert(question.clone(), first);
            return Part::First;
        };
        if known.begun.elapsed() > JOINED_MAX {
            return Part::Alone;
        }
        let (told, answer) = oneshot::channel();
        known.waiting.push(Waiting {
            until,
            reading: reading.clone(),
            told,
        });
        Part::Told(answer)
    }

    /// Ends a reading; gives those who wait for the next, if there are any.
    fn next(&self, question: &Bytes) -> Vec<Waiting<A>> {
        let mut under_way = self.lock();
        let Some(known) = under_way.get_mut(question) else {
            return Vec::new();
        };
        let mut waiting = std::mem::take(&mut known.waiting);
        waiting.retain(|waits| !waits.told.is_closed());
        known.begun = Instant::now();
        if waiting.is_empty() {
            under_way.remove(question);
        }
        waiting
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Bytes, UnderWay<A>>> {
        self.0.lock().expect("no panic under this lock")
    }
}

/// A reading under way, for as long as it lives: also one that is given up lets the next begin.
struct Turn<A: Clone + Send + 'static> {
    alike: Arc<Alike<A>>,
    question: Bytes,
}

impl<A: Clone + Send + 'static> Drop for Turn<A> {
    fn drop(&mut self) {
        let waiting = self.alike.next(&self.question);
        if waiting.is_empty() {
            return;
        }
        let turn = Turn {
            alike: self.alike.clone(),
            question: self.question.clone(),
        };
        match Handle::try_current() {
            Ok(runtime) => _ = runtime.spawn(read_for(turn, waiting)),
            // The runtime is gone, and so are they.
            Err(_) => std::mem::forget(turn),
        }
    }
}

/// Boxed, as its type would contain itself.
fn read_for<A: Clone + Send + 'static>(
    turn: Turn<A>,
    waiting: Vec<Waiting<A>>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        // The one with the most time: what ends in time for it alone is too late for the others anyway.
        let patient = waiting.iter().max_by_key(|waits| waits.until);
        let Some(reading) = patient.map(|waits| waits.reading.clone()) else {
            return;
        };
        let answer = reading().await;
        drop(turn);
        for waits in waiting {
            // Who is gone has given up.
            let _ = waits.told.send(answer.clone());
        }
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use tokio::sync::Semaphore;
    use tokio::task::JoinHandle;

    use super::*;

    /// Readings that say how many began, and end when they are let.
    struct Source {
        alike: Arc<Alike<u32>>,
        begun: Arc<AtomicU32>,
        ends: Arc<Semaphore>,
    }

    impl Source {
        fn new() -> Source {
            Source {
                alike: Arc::default(),
                begun: Arc::default(),
                ends: Arc::new(Semaphore::new(0)),
            }
        }

        fn ask(&self, question: &'static str) -> JoinHandle<Option<u32>> {
            let (begun, ends, alike) = (self.begun.clone(), self.ends.clone(), self.alike.clone());
            let reading: Reading<u32> = Arc::new(move || {
                let (begun, ends) = (begun.clone(), ends.clone());
                Box::pin(async move {
                    let number = begun.fetch_add(1, Ordering::SeqCst) + 1;
                    ends.acquire().await.expect("it isn't closed").forget();
                    number
                })
            });
            let until = Instant::now() + Duration::from_secs(60);
            tokio::spawn(async move { alike.read(question.into(), until, reading).await })
        }

        /// Lets everybody go on until nobody can.
        async fn settle(&self) {
            for _ in 0..20 {
                tokio::task::yield_now().await;
            }
        }

        fn begun(&self) -> u32 {
            self.begun.load(Ordering::SeqCst)
        }
    }

    #[tokio::test]
    async fn who_comes_during_a_reading_shares_the_next() {
        let source = Source::new();
        let first = source.ask("a");
        source.settle().await;
        let others: Vec<_> = (0..5).map(|_| source.ask("a")).collect();
        let other = source.ask("b");
        source.settle().await;
        assert_eq!(source.begun(), 2, "the first, and that of something else");
        source.ends.add_permits(3);
        assert_eq!(first.await.unwrap(), Some(1));
        assert_eq!(other.await.unwrap(), Some(2));
        for shared in others {
            assert_eq!(shared.await.unwrap(), Some(3), "it began after they came");
        }
        assert!(source.alike.lock().is_empty(), "nothing is kept");
    }

    #[tokio::test]
    async fn a_reading_that_is_given_up_lets_the_next_begin() {
        let source = Source::new();
        let first = source.ask("a");
        source.settle().await;
        let second = source.ask("a");
        source.settle().await;
        first.abort();
        source.settle().await;
        assert_eq!(source.begun(), 2);
        source.ends.add_permits(1);
        assert_eq!(second.await.unwrap(), Some(2));
        assert!(source.alike.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_waits_for_one_that_hangs() {
        let source = Source::new();
        let hangs = source.ask("a");
        source.settle().await;
        tokio::time::advance(JOINED_MAX + Duration::from_millis(1)).await;
        let alone = source.ask("a");
        source.settle().await;
        assert_eq!(source.begun(), 2);
        source.ends.add_permits(2);
        assert_eq!(alone.await.unwrap(), Some(2));
        assert_eq!(hangs.await.unwrap(), Some(1));
    }
}
