//! Model `lock_places`: the places of retries and of lease deletions in the queue of one key.
//!
//! One transaction restarts and arrives again. An older one holds a lock elsewhere, which causes such restarts. A third one
//! only waits, and two lease deletions arrive sequentially.

use crate::case::Expected::{Fails, Holds};
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

const PLACE_LOST: &str = "a later transaction overtakes a retry";
const LIVELOCK: &str = "a retry overtakes the transaction that restarts it";
const LEASE_DELAYED: &str = "a lease deletion waits for more than the holder";
const STARVED: &str = "lease deletions overtake the first waiter repeatedly";

const RETRY: usize = 0;
const OLDER: usize = 1;
const OTHER: usize = 2;
const LEASE: usize = 3;
const ARRIVALS_MAX: [u8; 4] = [2, 1, 1, 2];

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
struct LockPlaces {
    keeps_place: bool,
    stays_behind_older: bool,
    stays_behind_lease: bool,
    lease_goes_first: bool,
    overtakes_once: bool,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct LockPlaceState {
    /// The number and the arrival time of each waiter.
    places: [Option<(u8, u8)>; 4],
    arrivals: [u8; 4],
    first_arrival: [u8; 4],
    violation: Option<&'static str>,
}

#[derive(Debug)]
#[expect(dead_code, reason = "printed in counterexamples")]
enum LockPlaceAction {
    Arrive(usize),
    TakeLock(usize),
}

impl LockPlaces {
    fn number(&self, s: &LockPlaceState, request: usize, now: u8) -> u8 {
        let number = |other: usize| s.places[other].map(|place| place.0);
        let wanted = match (request, (0..LEASE).filter_map(number).min()) {
            (RETRY, _) if self.keeps_place && s.arrivals[RETRY] > 0 => s.first_arrival[RETRY],
            (LEASE, Some(head)) if self.overtakes_once && head < s.first_arrival[LEASE] => head,
            (LEASE, Some(head)) if self.lease_goes_first => head.saturating_sub(1),
            _ => now,
        };
        let older = number(OLDER).filter(|_| self.stays_behind_older);
        let lease = number(LEASE).filter(|_| self.stays_behind_lease);
        wanted.max(older.max(lease).unwrap_or(0))
    }
}

/// Returns the violation, if any, when `request` takes the lock.
fn unfairness(s: &LockPlaceState, request: usize) -> Option<&'static str> {
    let arrival = |other: usize| s.places[other].map(|place| place.1);
    let overtakes = |other: usize| {
        arrival(other).is_some() && s.first_arrival[other] < s.first_arrival[request]
    };
    match request {
        RETRY if arrival(OLDER).is_some() && arrival(OLDER) < arrival(RETRY) => Some(LIVELOCK),
        // The older transaction justifies any other wait.
        _ if s.arrivals[OLDER] > 0 => None,
        OTHER if overtakes(RETRY) && s.arrivals[LEASE] < 2 => Some(PLACE_LOST),
        RETRY | OTHER if arrival(LEASE).is_some() && s.arrivals[LEASE] == 1 => Some(LEASE_DELAYED),
        LEASE if overtakes(OTHER) && s.arrivals == [0, 0, 1, 2] => Some(STARVED),
        _ => None,
    }
}

impl TransitionSystem for LockPlaces {
    type State = LockPlaceState;
    type Action = LockPlaceAction;

    fn init(&self) -> LockPlaceState {
        LockPlaceState::default()
    }

    fn next(&self, s: &LockPlaceState, out: &mut Vec<(LockPlaceAction, LockPlaceState)>) {
        let now = 1 + s.arrivals.iter().sum::<u8>();
        let head = s.places.iter().flatten().min().copied();
        for (request, place) in s.places.into_iter().enumerate() {
            let mut next = *s;
            if place.is_none() && s.arrivals[request] < ARRIVALS_MAX[request] {
                next.places[request] = Some((self.number(s, request, now), now));
                if s.arrivals[request] == 0 {
                    next.first_arrival[request] = now;
                }
                next.arrivals[request] += 1;
                out.push((LockPlaceAction::Arrive(request), next));
            } else if place.is_some() && place == head {
                (next.places[request], next.violation) = (None, unfairness(s, request));
                out.push((LockPlaceAction::TakeLock(request), next));
            }
        }
    }

    fn violation(&self, s: &LockPlaceState) -> Option<&'static str> {
        s.violation
    }

    fn terminal(&self, _: &LockPlaceState) -> Option<&'static str> {
        None
    }
}

/// Returns the cases of model `lock_places`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let correct = LockPlaces {
        keeps_place: true,
        stays_behind_older: true,
        stays_behind_lease: true,
        lease_goes_first: true,
        overtakes_once: true,
    };
    cases! {
        "Z2 correct: a retry keeps its place, and a lease deletion goes first": Holds, correct;
        "Z2 wrong: a retry joins the end of the queue": Fails(PLACE_LOST), correct, keeps_place = false;
        "Z2 wrong: a retry passes an older transaction with locks": Fails(LIVELOCK), correct, stays_behind_older = false;
        "Z2 wrong: a retry passes a lease deletion": Fails(LEASE_DELAYED), correct, stays_behind_lease = false;
        "Z2 wrong: a lease deletion joins the end of the queue": Fails(LEASE_DELAYED), correct, lease_goes_first = false;
        "Z2 wrong: every lease deletion passes the first waiter": Fails(STARVED), correct, overtakes_once = false;
    }
}
