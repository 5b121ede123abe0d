//! Decides which validations run, so that a slow schema or a single user cannot occupy all threads or the whole queue.
//!
//! A waiting validation reserves nothing, because it would pass the delay of one of its schemas on to the others. Under
//! continuous load on those schemas, it can therefore time out.

use std::sync::MutexGuard;

use caucus_sync::Mutex;
use tokio::sync::oneshot;

/// The maximum numbers of validations that run.
const RUNNING: Shares = Shares {
    node: 4,
    user: 2,
    schema: 1,
};
/// The maximum numbers of validations that run or wait.
const QUEUED: Shares = Shares {
    node: 512,
    user: 256,
    schema: 128,
};

struct Shares {
    node: usize,
    user: usize,
    schema: usize,
}

/// The user and the schemas of a validation.
pub(super) struct Claim {
    /// Anonymous clients have no limit per user, because they are indistinguishable.
    pub(super) user: Option<String>,
    pub(super) schemas: Vec<String>,
}

impl Shares {
    fn admit<'c>(&self, new: &Claim, others: impl Iterator<Item = &'c Claim> + Clone) -> bool {
        let of_user = others
            .clone()
            .filter(|other| new.user.is_some() && other.user == new.user);
        let of_schemas = others.clone().filter(|other| {
            other
                .schemas
                .iter()
                .any(|path| new.schemas.binary_search(path).is_ok())
        });
        others.count() < self.node
            && of_user.count() < self.user
            && of_schemas.count() < self.schema
    }
}

/// The validations of a node, in the order of their arrival.
pub(super) struct ValidationQueue(Mutex<Claims>);

struct Claims {
    next_id: u64,
    running: Vec<(u64, Claim)>,
    waiting: Vec<(u64, Claim, oneshot::Sender<()>)>,
}

/// A place in the queue, and later the permission to run. Dropping it starts the next validations.
pub(super) struct QueuePlace<'q> {
    queue: &'q ValidationQueue,
    id: u64,
}

impl ValidationQueue {
    pub(super) const fn new() -> ValidationQueue {
        ValidationQueue(Mutex::new(Claims {
            next_id: 0,
            running: Vec::new(),
            waiting: Vec::new(),
        }))
    }

    fn lock(&self) -> MutexGuard<'_, Claims> {
        self.0.lock().expect("the mutex is not poisoned")
    }

    /// Adds a validation, unless its share of the queue is full. The receiver completes when the validation may run.
    pub(super) fn join(&self, mut claim: Claim) -> Option<(QueuePlace<'_>, oneshot::Receiver<()>)> {
        claim.schemas.sort_unstable();
        let mut claims = self.lock();
        let running = claims.running.iter().map(|(_, claim)| claim);
        let waiting = claims.waiting.iter().map(|(_, claim, _)| claim);
        if !QUEUED.admit(&claim, running.chain(waiting)) {
            return None;
        }
        let (id, (start, started)) = (claims.next_id, oneshot::channel());
        claims.next_id += 1;
        claims.start_or_wait(id, claim, start);
        Some((QueuePlace { queue: self, id }, started))
    }
}

impl Claims {
    fn start_or_wait(&mut self, id: u64, claim: Claim, start: oneshot::Sender<()>) {
        if RUNNING.admit(&claim, self.running.iter().map(|(_, claim)| claim)) {
            // A cancelled request drops its place.
            let _ = start.send(());
            self.running.push((id, claim));
        } else {
            self.waiting.push((id, claim, start));
        }
    }
}

impl Drop for QueuePlace<'_> {
    fn drop(&mut self) {
        let mut claims = self.queue.lock();
        claims.running.retain(|(id, _)| *id != self.id);
        for (id, claim, start) in std::mem::take(&mut claims.waiting) {
            if id != self.id {
                claims.start_or_wait(id, claim, start);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Joined<'q> = (QueuePlace<'q>, oneshot::Receiver<()>);

    fn join<'q>(
        queue: &'q ValidationQueue,
        user: Option<&str>,
        schemas: &str,
    ) -> Option<Joined<'q>> {
        queue.join(Claim {
            user: user.map(str::to_owned),
            schemas: schemas.split(' ').map(str::to_owned).collect(),
        })
    }

    /// Whether the validation has started since the last call.
    fn starts(joined: &mut Option<Joined<'_>>) -> bool {
        joined
            .as_mut()
            .expect("the queue has room")
            .1
            .try_recv()
            .is_ok()
    }

    #[test]
    fn a_slow_schema_delays_only_its_own_validations() {
        let queue = ValidationQueue::new();
        let mut slow = Vec::from_iter((0..QUEUED.schema - 1).map(|_| join(&queue, None, "slow")));
        let mut both = join(&queue, None, "slow fast");
        assert!(starts(&mut slow[0]) && !starts(&mut slow[1]) && !starts(&mut both));
        assert!(join(&queue, None, "slow").is_none());
        assert!(starts(&mut join(&queue, None, "fast")));
        // A cancelled request leaves the queue, and the others keep their order.
        slow[1] = None;
        assert!(!starts(&mut slow[2]));
        slow[0] = None;
        assert!(starts(&mut slow[2]) && !starts(&mut slow[3]));
        slow.clear();
        assert!(starts(&mut both));
    }

    #[test]
    fn a_user_leaves_threads_and_room_for_other_users() {
        let queue = ValidationQueue::new();
        let mut own =
            Vec::from_iter((0..QUEUED.user).map(|n| join(&queue, Some("ann"), &n.to_string())));
        assert_eq!(
            own.iter_mut().map(starts).filter(|has| *has).count(),
            RUNNING.user
        );
        assert!(join(&queue, Some("ann"), "a").is_none());
        let mut others = ["b", "c", "d"].map(|name| join(&queue, Some(name), name));
        assert_eq!(others.each_mut().map(starts), [true, true, false]);
    }
}
