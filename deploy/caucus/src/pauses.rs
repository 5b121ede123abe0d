//! The pause policy of `caucus-planted`: with `CAUCUS_PAUSES=SEED`, threads sleep at random where they access shared state.
//!
//! A site is a source location at one stack depth, so the callers of a shared getter count separately. The probability of a
//! pause is proportional to the time since the site's last visit. A step of a move therefore pauses as many times per minute
//! as a step of every request. A budget scales all probabilities, so that the node keeps working.
//!
//! Each pause prints one line to standard output.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the policy suspends real threads, and its own state must have no pause points"
)]

use std::cell::Cell;
use std::io::Write;
use std::panic::Location;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

const VARIABLE: &str = "CAUCUS_PAUSES";
const PAUSE_MICROS_MAX: u64 = 200_000;
/// The unused budget that a node can accumulate.
const BUDGET_MICROS_MAX: u64 = 8_000_000;
/// With a full budget, a rare site pauses at one in this many visits.
const ODDS: u64 = 4;
const SITES: usize = 1 << 18;

static STARTED: OnceLock<Instant> = OnceLock::new();
static RANDOM: AtomicU64 = AtomicU64::new(0);
/// The time up to which the budget is spent. All times are microseconds since `STARTED`.
static SPENT_UNTIL: AtomicU64 = AtomicU64::new(0);
static VISITS: AtomicU64 = AtomicU64::new(0);
static REPEATS: [AtomicU64; SITES] = [const { AtomicU64::new(0) }; SITES];
static LAST_VISITS: [AtomicU64; SITES] = [const { AtomicU64::new(0) }; SITES];
/// The sleeping threads in percent, the halvings of a pause, and the interval of a rare site.
static TUNING: OnceLock<[u64; 10]> = OnceLock::new();

thread_local! {
    /// This variable lies at a fixed distance from the stack base of a spawned thread.
    static ANCHOR: u8 = const { 0 };
    static PREVIOUS: Cell<(u64, u64, u64)> = const { Cell::new((0, 0, 0)) };
}

pub(crate) fn enable_from_environment() -> Result<(), String> {
    let Ok(seed) = std::env::var(VARIABLE) else {
        return Ok(());
    };
    let seed = seed.parse().map_err(|why| format!("{VARIABLE}: {why}"))?;
    RANDOM.store(mix(seed), Relaxed);
    caucus_sync::set_pause_hook(visit);
    Ok(())
}

fn visit(location: &'static Location<'static>) {
    let [
        sleeping,
        shortest,
        rare,
        boost,
        decay,
        hot,
        odds,
        focus,
        streak,
        busy,
    ] = *TUNING.get_or_init(|| {
        [
            ("SLEEPING", 200),
            ("SHORTEST", 2000),
            ("RARE", 500_000),
            ("BOOST", 8),
            ("DECAY", 50),
            ("HOT", 0),
            ("ODDS", ODDS),
            ("FOCUS", 0),
            ("STREAK", 1),
            ("BUSY", 50),
        ]
        .map(|(name, default)| {
            let text = std::env::var(format!("PAUSES_{name}"));
            text.ok().and_then(|it| it.parse().ok()).unwrap_or(default)
        })
    });
    let anchor = ANCHOR.with(|anchor| std::ptr::from_ref(anchor).addr());
    let depth = anchor.wrapping_sub((&raw const anchor).addr());
    let site = mix(mix(std::ptr::from_ref(location).addr() as u64) ^ depth as u64);
    let now = STARTED.get_or_init(Instant::now).elapsed().as_micros() as u64;
    let interval = now.saturating_sub(LAST_VISITS[site as usize % SITES].swap(now, Relaxed));
    let budget = now.saturating_sub(SPENT_UNTIL.load(Relaxed));
    let (previous, previous_own, previous_weight) = PREVIOUS.get();
    let own = if interval < hot {
        0
    } else {
        interval.min(rare)
    };
    let inherited = if previous == site {
        previous_own * boost
    } else {
        previous_weight * decay / 100
    };
    let weight = own.max(inherited);
    PREVIOUS.set((site, own, weight));
    let weight = weight * budget.min(BUDGET_MICROS_MAX);
    let visits = VISITS.fetch_add(1, Relaxed);
    let repeats = &REPEATS[site as usize % SITES];
    let is_repeat = repeats.swap(0, Relaxed) == 1
        || (u64::from(location.line()) == focus
            && location.file().contains("rocks/")
            && random() % 20 == 0);
    if !is_repeat && random() % (rare * BUDGET_MICROS_MAX * odds) >= weight {
        return;
    }
    // Most races need only a short pause.
    let micros = shortest * PAUSE_MICROS_MAX / (shortest + random() % PAUSE_MICROS_MAX);
    SPENT_UNTIL.fetch_max(now.saturating_sub(BUDGET_MICROS_MAX), Relaxed);
    SPENT_UNTIL.fetch_add(micros * 100 / sleeping, Relaxed);
    let line = format!("pause of {micros} us at {now} us in {location}, depth {depth}\n");
    _ = std::io::stdout().write_all(line.as_bytes());
    wake_another_worker();
    std::thread::sleep(Duration::from_micros(micros / 2));
    let before = VISITS.load(Relaxed);
    std::thread::sleep(Duration::from_micros(micros / 2));
    let during = VISITS.load(Relaxed) - before;
    if during * 200 * now > visits * micros * busy && random() % streak != 0 {
        repeats.store(1, Relaxed);
    }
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
