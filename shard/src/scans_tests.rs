//! Tests the scan budget on a paused clock, so that all durations are exact.

use futures::FutureExt as _;
use futures::future::join_all;
use tokio::time::sleep;

use super::*;

const PAGE_BYTES: usize = 4 << 20;
const LONG: Duration = Duration::from_secs(60);

fn scans() -> Scans {
    let options = Options {
        long_reads_max: 2,
        ..Options::default()
    };
    Scans::new(&options, &Arc::new(Meters::new()))
}

/// Reads one page concurrently with a write.
async fn busy_page(scans: &Scans, timeout: Duration) -> Result<(), Failure> {
    let admitted = scans.admit(Class::Listing, Instant::now() + timeout);
    let mut permit = admitted.await?;
    scans.note_foreground();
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
    // 256 MiB at 128 MiB/s, less the burst.
    assert!((1800..1950).contains(&start.elapsed().as_millis()));
    for round in lock(&order).chunks(8) {
        assert_eq!(round, [0, 1, 2, 3, 4, 5, 6, 7]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_scan_without_output_is_charged_its_duration() {
    let (scans, start) = (scans(), Instant::now());
    scans.note_revision(7);
    let permit = scans.admit(Class::Listing, start + LONG).await.unwrap();
    sleep(Duration::from_millis(100)).await;
    drop(permit);
    scans.admit(Class::Listing, start + LONG).await.unwrap();
    assert_eq!(start.elapsed(), Duration::from_millis(300) - LISTINGS.burst);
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
