//! The pause policy of `caucus-planted`: with `CAUCUS_PAUSES=SEED`, threads sleep at random where they access shared state.
//!
//! A site is a source location at one stack depth, so the callers of a shared getter count separately. A node has thousands
//! of sites. The policy knows none of them, and weights each by its behaviour. A budget scales all probabilities, so that
//! the node keeps working. Each pause prints one line to standard output.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the policy suspends real threads, and its own state must have no pause points"
)]

use std::cell::Cell;
use std::io::Write;
use std::panic::Location;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

const VARIABLE: &str = "CAUCUS_PAUSES";
const PAUSE_MICROS_MAX: u64 = 200_000;
/// The budget allows one sleeping thread on average. A node can save it for this time.
const BUDGET_MICROS_MAX: u64 = 8_000_000;
/// With a full budget, a site of full weight pauses at one in this many visits.
const ODDS: u64 = 4;
/// The extra weight of a thread's second visit in a row to a location, which follows a store or repeats a load.
const SECOND_VISIT_FACTOR: u64 = 8;
const SITES: usize = 1 << 18;

/// The sites that a process prefers. A site's weight is the time since its last visit.
struct PauseEmphasis {
    /// A shorter interval has no weight.
    interval_micros_min: u64,
    /// A longer interval adds no weight.
    interval_micros_max: u64,
    pause_micros_min: u64,
    /// The average number of pauses in a row at a site that does not hold up the other threads.
    series: u64,
}

/// Even seeds prefer rare steps, such as those of a move. The pauses outlast the backoff of a retried request.
const RARE_SITES: PauseEmphasis = PauseEmphasis {
    interval_micros_min: 100_000,
    interval_micros_max: 500_000,
    pause_micros_min: 10_000,
    series: 1,
};
/// Odd seeds prefer the steps of ordinary requests.
const FREQUENT_SITES: PauseEmphasis = PauseEmphasis {
    interval_micros_min: 0,
    interval_micros_max: 10_000,
    pause_micros_min: 2_000,
    series: 32,
};

/// All times are microseconds since this start.
static STARTED: OnceLock<(Instant, PauseEmphasis)> = OnceLock::new();
static RANDOM: AtomicU64 = AtomicU64::new(0);
static BUDGET_SPENT_UNTIL: AtomicU64 = AtomicU64::new(0);
static VISITS: AtomicU64 = AtomicU64::new(0);
static LAST_VISITS: [AtomicU64; SITES] = [const { AtomicU64::new(0) }; SITES];
static IS_IN_SERIES: [AtomicBool; SITES] = [const { AtomicBool::new(false) }; SITES];

thread_local! {
    /// The location and the weight of the thread's last visit. The variable lies at a fixed distance from the stack base.
    static PREVIOUS: Cell<(usize, u64)> = const { Cell::new((0, 0)) };
}

pub(crate) fn enable_from_environment() -> Result<(), String> {
    let Ok(seed) = std::env::var(VARIABLE) else {
        return Ok(());
    };
    let seed: u64 = seed.parse().map_err(|why| format!("{VARIABLE}: {why}"))?;
    let emphasis = match seed % 2 {
        0 => RARE_SITES,
        _ => FREQUENT_SITES,
    };
    STARTED.get_or_init(|| (Instant::now(), emphasis));
    RANDOM.store(mix(seed), Relaxed);
    caucus_sync::set_pause_hook(visit);
    Ok(())
}

fn visit(location: &'static Location<'static>) {
    let (started, emphasis) = STARTED.get().expect("the hook is installed last");
    let now = started.elapsed().as_micros() as u64;
    let visits = VISITS.fetch_add(1, Relaxed);
    let (site, weight) = weigh(location, emphasis, now);
    let budget = now.saturating_sub(BUDGET_SPENT_UNTIL.load(Relaxed));
    let scale = emphasis.interval_micros_max * BUDGET_MICROS_MAX * ODDS;
    let is_drawn = random() % scale < weight * budget.min(BUDGET_MICROS_MAX);
    if !IS_IN_SERIES[site].swap(false, Relaxed) && !is_drawn {
        return;
    }
    // One in N pauses lasts about N times the minimum, or longer.
    let shortest = emphasis.pause_micros_min;
    let micros =
        shortest * PAUSE_MICROS_MAX / (shortest + random() % (PAUSE_MICROS_MAX - shortest));
    BUDGET_SPENT_UNTIL.fetch_max(now.saturating_sub(BUDGET_MICROS_MAX), Relaxed);
    BUDGET_SPENT_UNTIL.fetch_add(micros, Relaxed);
    let line = format!("pause of {micros} us at {now} us in {location}\n");
    _ = std::io::stdout().write_all(line.as_bytes());
    let visits_per_second = sleep(micros);
    let stayed_busy = 2 * visits_per_second > visits * 1_000_000 / now.max(1);
    IS_IN_SERIES[site].store(
        stayed_busy && !random().is_multiple_of(emphasis.series),
        Relaxed,
    );
}

/// Records a visit, and returns its site and its weight.
fn weigh(location: &Location<'_>, emphasis: &PauseEmphasis, now: u64) -> (usize, u64) {
    let location = std::ptr::from_ref(location).addr();
    let anchor = PREVIOUS.with(|anchor| anchor.as_ptr().addr());
    let depth = anchor.wrapping_sub((&raw const anchor).addr());
    let (previous, previous_weight) = PREVIOUS.get();
    let factor = if previous == location {
        SECOND_VISIT_FACTOR
    } else {
        1
    };
    let site = mix(mix(location as u64 + factor) ^ depth as u64) as usize % SITES;
    let interval = now.saturating_sub(LAST_VISITS[site].swap(now, Relaxed));
    let own = match interval < emphasis.interval_micros_min {
        true => 0,
        false => factor * interval.min(emphasis.interval_micros_max),
    };
    // A frequent site is in a rare state just after a rare one.
    let weight = own.max(previous_weight / 2);
    PREVIOUS.set((location, weight));
    (site, weight)
}

/// Sleeps, and returns the visits per second of the other threads in the second half of the pause.
fn sleep(micros: u64) -> u64 {
    let half = micros / 2;
    wake_another_worker();
    std::thread::sleep(Duration::from_micros(half));
    let before = VISITS.load(Relaxed);
    std::thread::sleep(Duration::from_micros(half));
    (VISITS.load(Relaxed) - before) * 1_000_000 / half
}

/// Keeps the rest of the node running. If all other workers of tokio are parked, no thread polls sockets and timers, and no
/// worker can steal the task that this one has woken last. The second new task wakes a worker in any case.
fn wake_another_worker() {
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        runtime.spawn(std::future::ready(()));
        runtime.spawn(std::future::ready(()));
    }
}

/// SplitMix64.
fn random() -> u64 {
    mix(RANDOM.fetch_add(0x9e37_79b9_7f4a_7c15, Relaxed))
}

fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}
