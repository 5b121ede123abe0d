//! Tests the scan budget on a paused clock, so that all durations are exact.

use caucus_sync::atomic::AtomicU64;
use futures::FutureExt as _;
use futures::future::join_all;
use tokio::time::sleep;

use super::*;
use crate::throttle::Foreground;

const PAGE_BYTES: usize = 4 << 20;
const LONG: Duration = Duration::from_secs(60);

fn scans() -> Scans {
    let options = Options {
        long_reads_max: 2,
        ..Options::default()
    };
    let meters = Arc::new(Meters::new());
    Scans::new(&options, &Throttle::new(meters.clone()), &meters)
}

/// Makes the node busy without a latency sample, so that the share stays constant.
fn apply_write(scans: &Scans) {
    static REVISION: AtomicU64 = AtomicU64::new(1);
    let revision = REVISION.fetch_add(1, Ordering::Relaxed);
    scans.listings.throttle.note_revision(revision);
}

/// Returns the time that some clients need for 32 pages in all, after writes have been delayed.
async fn time_after_delays(class: Class, clients: usize) -> Duration {
    let scans = scans();
    let throttle = &scans.listings.throttle;
    drop(throttle.timed(Foreground::Write, Box::new(drop)));
    for _ in 0..2 {
        throttle.share(Urgency::Low);
        let _write = throttle.timed(Foreground::Write, Box::new(drop));
        sleep(Duration::from_millis(100)).await;
    }
    let start = Instant::now();
    let client = async |_| {
        for _ in 0..32 / clients {
            let mut permit = scans.admit(class, start + LONG).await.unwrap();
            apply_write(&scans);
            permit.bytes = PAGE_BYTES;
        }
    };
    join_all((0..clients).map(client)).await;
    start.elapsed()
}

/// Reads one page concurrently with a write.
async fn busy_page(scans: &Scans, timeout: Duration) -> Result<(), Failure> {
    let admitted = scans.admit(Class::Listing, Instant::now() + timeout);
    let mut permit = admitted.await?;
    apply_write(scans);
    permit.bytes = PAGE_BYTES;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_idle_node_does_not_pause_scans() {
    let (scans, start) = (scans(), Instant::now());
    for _ in 0..100 {
        let mut permit = scans.admit(Class::Listing, start + LONG).await.unwrap();
        permit.bytes = PAGE_BYTES;
    }
    assert_eq!(start.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn listings_on_a_busy_node_share_the_rate_limit_fairly() {
    let (scans, start, order) = (scans(), Instant::now(), Mutex::new(Vec::new()));
    let client = async |number: usize| {
        for _ in 0..8 {
            busy_page(&scans, LONG).await.unwrap();
            lock(&order).push(number);
            tokio::task::yield_now().await;
        }
    };
    join_all((0..8).map(client)).await;
    // 256 MiB at 128 MiB/s, less the burst. The first and the last pages have no crowd, and thus a larger share.
    let took = start.elapsed().as_millis();
    assert!((1720..1850).contains(&took), "{took}");
    for round in lock(&order).chunks(8) {
        assert_eq!(round, [0, 1, 2, 3, 4, 5, 6, 7]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_scan_without_output_is_charged_its_duration() {
    let (scans, start) = (scans(), Instant::now());
    let permit = scans.admit(Class::Listing, start + LONG).await.unwrap();
    sleep(Duration::from_millis(400)).await;
    apply_write(&scans);
    drop(permit);
    scans.admit(Class::Listing, start + LONG).await.unwrap();
    assert_eq!(start.elapsed(), Duration::from_millis(600) - LISTINGS.burst);
}

#[tokio::test(start_paused = true)]
async fn a_first_page_with_a_long_count_does_not_delay_the_second_page() {
    let (scans, start, count) = (scans(), Instant::now(), Duration::from_millis(100));
    apply_write(&scans);
    let mut permit = scans.admit(Class::Listing, start + LONG).await.unwrap();
    sleep(count).await;
    permit.bytes = PAGE_BYTES;
    drop(permit);
    busy_page(&scans, LONG).await.unwrap();
    assert_eq!(start.elapsed(), count);
}

#[tokio::test(start_paused = true)]
async fn a_pause_ends_when_the_node_becomes_idle() {
    let (scans, start) = (scans(), Instant::now());
    let mut permit = scans.admit(Class::Listing, start + LONG).await.unwrap();
    apply_write(&scans);
    permit.bytes = 100 * PAGE_BYTES;
    drop(permit);
    scans.admit(Class::Listing, start + LONG).await.unwrap();
    assert_eq!(start.elapsed(), BUSY_WINDOW);
}

#[tokio::test(start_paused = true)]
async fn delayed_writes_slow_down_only_a_crowd_of_listings() {
    // 128 MiB at 171 MiB/s, at 64 MiB/s and at 683 MiB/s, less the burst and the last page.
    for (class, clients, expected_ms) in [
        (Class::Listing, 1, 550..600),
        (Class::Listing, 32, 1600..1800),
        (Class::History, 32, 160..190),
    ] {
        let took = time_after_delays(class, clients).await.as_millis();
        assert!(expected_ms.contains(&took), "{class:?} {clients}: {took}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_moderate_crowd_on_a_busy_node_gets_short_pages() {
    let list = |may_shorten, bytes_max| List {
        may_shorten,
        bytes_max,
        ..List::default()
    };
    for (is_busy, others, is_short) in [
        (true, CROWD_MIN - 2, false),
        (true, CROWD_MIN - 1, true),
        (true, SHORT_PAGES_WAITING_MAX, false),
        (false, CROWD_MIN, false),
    ] {
        let scans = scans();
        let _others = Vec::from_iter((0..others).map(|_| ScanQueueSlot::take(&scans.listings)));
        if is_busy {
            apply_write(&scans);
        }
        let admitted = scans.admit(Class::Listing, Instant::now() + LONG);
        let permit = admitted.await.unwrap();
        let expected = is_short.then(|| list(true, SHORT_PAGE_BYTES));
        assert_eq!(permit.shorten(&list(true, 4 << 20)), expected);
        assert_eq!(permit.shorten(&list(true, 64 << 10)), None);
        assert_eq!(permit.shorten(&list(false, 4 << 20)), None);
    }
}

#[tokio::test(start_paused = true)]
async fn the_pages_of_one_request_fit_into_the_burst() {
    let (scans, start) = (scans(), Instant::now());
    for _ in 0..3 {
        busy_page(&scans, LONG).await.unwrap();
    }
    assert_eq!(start.elapsed(), 2 * LISTINGS.gap);
}

#[tokio::test(start_paused = true)]
async fn listing_that_would_miss_its_deadline_is_rejected_immediately() {
    let scans = scans();
    for _ in 0..32 {
        busy_page(&scans, LONG).await.unwrap();
    }
    let mut queued: Vec<_> = (0..64).map(|_| Box::pin(busy_page(&scans, LONG))).collect();
    for page in &mut queued {
        assert_eq!(tokio::task::unconstrained(page).now_or_never(), None);
    }
    let rejected = busy_page(&scans, Duration::from_secs(1)).now_or_never();
    assert_eq!(rejected, Some(Err(Failure::too_many_listings())));
    // Other classes do not wait for listings.
    let start = Instant::now();
    for class in [Class::Short, Class::History] {
        scans.admit(class, start + LONG).await.unwrap();
    }
    assert_eq!(start.elapsed(), Duration::ZERO);
    drop(queued);
    assert_eq!(busy_page(&scans, Duration::from_secs(1)).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_queued_listing_fails_as_busy_before_its_deadline() {
    let (scans, start) = (scans(), Instant::now());
    let _running = join_all([(); 2].map(|()| scans.admit(Class::Listing, start + LONG))).await;
    let timeout = Duration::from_secs(5);
    let late = busy_page(&scans, timeout).await;
    assert_eq!(late, Err(Failure::too_many_listings()));
    assert!(start.elapsed() < timeout);
}
