//! The pause policy of `caucus-planted`: with `CAUCUS_PAUSES=SEED`, threads sleep at random where they access shared state.
//!
//! A site is a source location at one stack depth, so the callers of a shared getter count separately. Each site has its
//! own rate limit: a rare site pauses often, and a hot site leaves the node working.

use std::panic::Location;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

const VARIABLE: &str = "CAUCUS_PAUSES";
const PAUSE_MICROS_MAX: u64 = 200_000;
/// After a pause, a site runs freely for this multiple of the pause.
const REST_FACTOR: u64 = 1_000;
/// A rested site pauses at one in this many visits.
const ODDS: u64 = 8;
const SITES: usize = 1 << 16;

static STARTED: OnceLock<Instant> = OnceLock::new();
static RANDOM: AtomicU64 = AtomicU64::new(0);
/// The earliest time of each site's next pause, in microseconds since `STARTED`.
static NEXT_PAUSE: [AtomicU64; SITES] = [const { AtomicU64::new(0) }; SITES];

thread_local! {
    /// This variable lies at a fixed distance from the stack base of a spawned thread.
    static ANCHOR: u8 = const { 0 };
}

pub(crate) fn enable_from_environment() -> Result<(), String> {
    let Ok(seed) = std::env::var(VARIABLE) else {
        return Ok(());
    };
    let seed = seed.parse().map_err(|why| format!("{VARIABLE}: {why}"))?;
    RANDOM.store(mix(seed), Relaxed);
    caucus_sync::set_pause_hook(pause);
    Ok(())
}

fn pause(location: &'static Location<'static>) {
    let anchor = ANCHOR.with(|anchor| std::ptr::from_ref(anchor).addr());
    let depth = anchor.wrapping_sub((&raw const anchor).addr());
    let site = mix(mix(std::ptr::from_ref(location).addr() as u64) ^ depth as u64);
    let next = &NEXT_PAUSE[site as usize % SITES];
    let now = STARTED.get_or_init(Instant::now).elapsed().as_micros() as u64;
    if now < next.load(Relaxed) || !random().is_multiple_of(ODDS) {
        return;
    }
    // Most races need only a short pause.
    let micros = (random() % PAUSE_MICROS_MAX) >> (random() % 10);
    next.store(now + micros * REST_FACTOR, Relaxed);
    std::thread::sleep(Duration::from_micros(micros));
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
