//! The metrics recorder, the node's own gauges, and the response of `/metrics`.
//!
//! ```text
//!   recorder ──▶ text ──┬──────────▶ caucus_*
//!                       └─ aliases ─▶ etcd_*, grpc_*      the same values
//!   collected per scrape (state) ──▶ caucus_node_*, process_*, etcd_server_*, etcd_mvcc_*
//!   collected per scrape (ring) ───▶ caucus_group_*, caucus_placement_*
//! ```
//!
//! A scrape first sets the recorder's gauges from the current state, so that no value outlives the component behind it.

mod aliases;
mod data_sizes;
mod health;
#[cfg(test)]
mod page;
mod quotas;
mod ring;
mod state;
mod users;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use caucus_engine::Stats;
use caucus_frontend::Accessor;
use caucus_frontend::http::MetricsText;
use caucus_metrics::{BackgroundTask, Metric};
use caucus_node::NodeObserver;
use caucus_process::clock::unix_ms;
use caucus_sync::Mutex;
use caucus_tls::{Acceptor, SecretStatus};
use metrics::{Gauge, counter, gauge};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};

pub(super) use self::data_sizes::sample_data_sizes;
pub(super) use self::state::MetricSources;
use self::state::MetricsPage;
use crate::config::{Config, MemoryPlan, PeerTls};

/// The interval at which histogram samples are aggregated, even without scrapes. Each sample uses memory until then.
const UPKEEP_EVERY: Duration = Duration::from_secs(5);

caucus_metrics::table! {
    /// Size of the data files
    DISK = describe_gauge "caucus_engine_disk_bytes" in Bytes;
    /// Size of the write-ahead log
    WAL = describe_gauge "caucus_engine_wal_bytes" in Bytes;
    /// Memory used by memtables
    MEMTABLES = describe_gauge "caucus_engine_memtable_bytes" in Bytes;
    /// Memory used by the block cache
    CACHE = describe_gauge "caucus_engine_block_cache_bytes" in Bytes;
    /// Configured or derived capacity of the block cache
    CACHE_CAPACITY = describe_gauge "caucus_engine_block_cache_capacity_bytes" in Bytes;
    /// Estimated bytes that storage compaction has yet to rewrite
    PENDING = describe_gauge "caucus_engine_pending_compaction_bytes" in Bytes;
    /// Free space of the file system
    FREE = describe_gauge "caucus_engine_free_bytes" in Bytes;
    /// 1 while writes are stalled until flushes and compactions catch up
    STOPPED_WRITES = describe_gauge "caucus_engine_stopped_writes" in Count;
    /// Rate in bytes per second to which writes are throttled; 0 if they are not
    DELAYED_WRITES = describe_gauge "caucus_engine_delayed_write_bytes" in Bytes;
    /// Elapsed time of the fsync in progress
    RUNNING_SYNC = describe_gauge "caucus_engine_running_sync_seconds" in Seconds;
    /// Legacy name of caucus_engine_syncs_total
    SYNCS = describe_gauge "caucus_engine_syncs" in Count;
    /// Legacy name of caucus_engine_sync_requests_total
    SYNC_REQUESTS = describe_gauge "caucus_engine_sync_requests" in Count;
    /// Fsyncs of the storage device
    SYNCS_TOTAL = describe_counter "caucus_engine_syncs_total" in Count;
    /// Sync requests; concurrent requests share one fsync
    SYNC_REQUESTS_TOTAL = describe_counter "caucus_engine_sync_requests_total" in Count;
    /// Free space below which writes are rejected; 0 if there is no reserve
    RESERVE = describe_gauge "caucus_engine_reserve_bytes" in Bytes;
    /// Memory used by indexes and filters outside the block cache
    TABLE_READERS = describe_gauge "caucus_engine_table_readers_bytes" in Bytes;
    /// Upper bound of the memory used by the index that lets scans skip deleted keys
    LIVE_KEY_INDEX = describe_gauge "caucus_engine_live_key_index_bytes" in Bytes;
    /// Files in level 0 of the state; a high number slows down reads, and eventually writes
    LEVEL0_FILES = describe_gauge "caucus_engine_level0_files" in Count;
    /// Open engine snapshots, which pin overwritten data
    SNAPSHOTS = describe_gauge "caucus_engine_snapshots" in Count;
    /// Errors in background flushes and compactions
    BACKGROUND_ERRORS = describe_counter "caucus_engine_background_errors_total" in Count;
    /// 1 while the memtables do not fit on the disk, and stay in memory
    PAUSED_FLUSHES = describe_gauge "caucus_engine_paused_flushes" in Count;
    /// 1 while the disk lacks the space for RocksDB's own compactions, and the node compacts in small steps
    PAUSED_COMPACTIONS = describe_gauge "caucus_engine_paused_compactions" in Count;
    /// Flushes, compaction steps and removals of history that were deferred for lack of disk space
    DEFERRALS = describe_counter "caucus_engine_deferrals_total" in Count;
    /// Always 1; the labels identify the binary
    BUILD = describe_gauge "caucus_build_info" in Count by "version" "commit";
    /// Memory that the caches are sized for
    MEMORY = describe_gauge "caucus_node_memory_bytes" in Bytes;
    /// 1 if history.keep_seconds or history.keep_revisions is set
    RETENTION = describe_gauge "caucus_node_history_retention" in Count;
    /// The setting cluster.replication, which applies only to a new cluster
    INITIAL_REPLICATION = describe_gauge "caucus_node_initial_replication" in Count;
    /// The setting tls.peers: 0 off, 1 accept, 2 use, 3 only; 1 for an open peer port with a secret file
    PEER_MODE = describe_gauge "caucus_tls_peer_mode" in Count;
    /// Unix time at which the certificate of a port expires
    EXPIRES = describe_gauge "caucus_tls_certificate_expires_seconds" in Seconds by "port";
    /// 1 for the secret file that the node has loaded; while `rotating` is true, the previous CAs are still trusted
    SECRET = describe_gauge "caucus_tls_secret_info" in Count by "fingerprint" "rotating";
}

/// The buckets of latency histograms, from 0.1 ms to 10 s.
const SECONDS: [f64; 16] = caucus_activity::traffic::LATENCY_BOUNDS;
/// The buckets of count histograms, such as batch sizes.
const COUNTS: [f64; 12] = [
    1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0, 4096.0,
];

/// The TLS acceptor of each port in `PORTS`.
pub(super) type TlsAcceptors = [Option<Arc<Acceptor>>; 2];
const PORTS: [&str; 2] = ["client", "peer"];

/// Installs the recorder, and returns the renderer of `/metrics`. Call this before any metric handle is resolved, on a
/// runtime that lives as long as the process.
pub(super) fn install(
    node: Arc<OnceLock<MetricSources>>,
    observer: Arc<OnceLock<NodeObserver>>,
    acceptors: TlsAcceptors,
    commit: &'static str,
) -> Result<MetricsText, String> {
    let started_at = unix_ms() as f64 / 1000.0;
    let recorder = PrometheusBuilder::new()
        .set_buckets(&COUNTS)
        .and_then(|builder| {
            builder.set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &SECONDS)
        })
        .and_then(PrometheusBuilder::install_recorder)
        .map_err(|error| format!("cannot install the metrics recorder: {error}"))?;
    describe_all();
    caucus_metrics::tasks::register();
    caucus_metrics::overload::register();
    caucus_tls::on_reload_failure(|| BackgroundTask::CertificateReload.count_failure());
    gauge!(BUILD, "version" => env!("CARGO_PKG_VERSION"), "commit" => commit).set(1.0);
    tokio::spawn(keep_up(recorder.clone()));
    // A scrape of the probe port runs on another runtime.
    let runtime = tokio::runtime::Handle::current();
    let secret_gauge = Mutex::new(Gauge::noop());
    Ok(Arc::new(move |scraper: Option<&Accessor>| {
        for (port, acceptor) in PORTS.iter().zip(&acceptors) {
            if let Some(acceptor) = acceptor {
                gauge!(EXPIRES, "port" => *port).set(acceptor.expires_at() as f64);
            }
        }
        if let Some(secret) = acceptors[0].as_ref().and_then(|acceptor| acceptor.secret()) {
            record_secret(&secret, &secret_gauge);
        }
        if let Some(node) = node.get() {
            node.router.record_gauges();
            super::holds::record_gauges(observer.get().and_then(NodeObserver::holds));
        }
        let observed = observer.get().and_then(NodeObserver::observe);
        if let Some((stats, reported)) = &observed {
            record_engine(stats);
            if let Some(summary) = &reported.health {
                let map = node.get().and_then(|node| node.router.map());
                health::record(summary, map.as_deref());
            }
        }
        recorder.run_upkeep();
        let counted = recorder.render();
        let mut page = MetricsPage(aliases::of(&counted));
        page.process(started_at, runtime.metrics().num_alive_tasks());
        if let Some((node, (stats, reported))) = node.get().zip(observed) {
            page.node(node, &stats, &counted);
            let usage = node.quotas.get().and_then(|quotas| quotas.observe(scraper));
            quotas::add(&mut page, &usage.unwrap_or_default());
            ring::add_led(&mut page, node.id, &node.host.led_groups(), &reported.usage);
        }
        counted + &page.0
    }))
}

/// Registers the unit and description of every metric, and returns all metrics.
fn describe_all() -> [&'static [Metric]; 22] {
    [
        caucus_frontend::metrics::describe(),
        caucus_frontend::zookeeper::describe_metrics(),
        caucus_activity::describe_metrics(),
        caucus_dns::describe_metrics(),
        caucus_router::describe_metrics(),
        caucus_shard::describe_metrics(),
        caucus_raft::describe_metrics(),
        caucus_placement::describe_metrics(),
        caucus_node::describe_metrics(),
        caucus_follow::describe_metrics(),
        describe(),
        health::describe(),
        super::traffic::describe(),
        caucus_peer::describe_metrics(),
        super::backups::describe(),
        super::holds::describe(),
        quotas::describe(),
        users::describe(),
        ring::describe(),
        state::describe(),
        caucus_metrics::tasks::describe(),
        caucus_metrics::overload::describe(),
    ]
}

/// Sets the gauge of the loaded secret file, and clears that of the `previous` one.
fn record_secret(secret: &SecretStatus, previous: &Mutex<Gauge>) {
    let (fingerprint, rotating) = (secret.fingerprint.clone(), secret.is_rotating.to_string());
    let mut previous = previous.lock().expect("the mutex is not poisoned");
    previous.set(0.0);
    *previous = gauge!(SECRET, "fingerprint" => fingerprint, "rotating" => rotating);
    previous.set(1.0);
}

async fn keep_up(recorder: PrometheusHandle) {
    let mut tick = tokio::time::interval(UPKEEP_EVERY);
    loop {
        tick.tick().await;
        recorder.run_upkeep();
    }
}

/// Sets the gauges that are fixed at startup.
pub(super) fn record_settings(memory: &MemoryPlan, config: &Config) {
    gauge!(INITIAL_REPLICATION).set(f64::from(config.cluster.replication));
    // The pre-rollback Job of chart 0.6.0 returns to `off` only from `accept`.
    let adopts_secret =
        config.tls.peers == PeerTls::Use && config.tls.peer_cert.as_os_str().is_empty();
    let peer_mode = if adopts_secret {
        PeerTls::Accept
    } else {
        config.tls.peers
    };
    gauge!(PEER_MODE).set(f64::from(peer_mode as u8));
    let history = &config.history;
    gauge!(MEMORY).set(memory.memory_bytes as f64);
    gauge!(CACHE_CAPACITY).set(memory.block_cache_bytes as f64);
    let has_retention = history.keep_seconds > 0 || history.keep_revisions > 0;
    gauge!(RETENTION).set(f64::from(u8::from(has_retention)));
}

/// Sets the gauges of the engine.
fn record_engine(stats: &Stats) {
    for (name, value) in [
        (DISK, stats.disk_bytes),
        (WAL, stats.wal_bytes),
        (MEMTABLES, stats.memtable_bytes),
        (CACHE, stats.block_cache_bytes),
        (PENDING, stats.pending_compaction_bytes),
        (FREE, stats.free_bytes),
        (STOPPED_WRITES, u64::from(stats.writes_stopped)),
        (DELAYED_WRITES, stats.delayed_write_bytes),
        (SYNCS, stats.syncs),
        (SYNC_REQUESTS, stats.sync_requests),
        (RESERVE, stats.reserve_bytes),
        (TABLE_READERS, stats.table_readers_bytes),
        (LIVE_KEY_INDEX, stats.live_key_index_bytes),
        (LEVEL0_FILES, stats.level0_files),
        (SNAPSHOTS, stats.snapshots),
        (PAUSED_FLUSHES, u64::from(stats.flushes_paused)),
        (PAUSED_COMPACTIONS, u64::from(stats.compactions_paused)),
    ] {
        gauge!(name).set(value as f64);
    }
    gauge!(RUNNING_SYNC).set(stats.sync_running.as_secs_f64());
    counter!(SYNCS_TOTAL).absolute(stats.syncs);
    counter!(SYNC_REQUESTS_TOTAL).absolute(stats.sync_requests);
    counter!(BACKGROUND_ERRORS).absolute(stats.background_errors);
    counter!(DEFERRALS).absolute(stats.deferrals);
}

#[cfg(test)]
mod tests {
    use caucus_metrics::overload::{self, RequestQueue, ShedCause};
    use caucus_metrics::text::sum;

    use super::*;

    #[test]
    fn overload_series_start_at_zero_and_separate_queues_and_causes() {
        let builder = PrometheusBuilder::new().set_buckets(&SECONDS);
        let recorder = builder.expect("there are buckets").build_recorder();
        let causes = [
            (ShedCause::Delay, "delay", 1),
            (ShedCause::Full, "full", 2),
            (ShedCause::Expired, "expired", 3),
            (ShedCause::Abandoned, "abandoned", 4),
        ];
        metrics::with_local_recorder(&recorder, || {
            overload::register();
            RequestQueue::Read.record_delay(Duration::from_millis(400));
            RequestQueue::Read.record_delay(Duration::from_millis(600));
            for (cause, _, count) in causes {
                (0..count).for_each(|_| RequestQueue::Read.count_shed(cause));
            }
        });
        let text = recorder.handle().render();
        for (_, cause, count) in causes {
            let name = "caucus_overload_shed_requests_total";
            let shed = |queue| sum(&text, name, &[("queue", queue), ("cause", cause)]);
            assert_eq!(shed("read"), Some(f64::from(count)), "{cause}");
            assert_eq!(shed("write"), Some(0.0), "{cause}");
        }
        let name = "caucus_overload_queue_delay_seconds_bucket";
        let waits = |queue, bound| sum(&text, name, &[("queue", queue), ("le", bound)]);
        // The alert CaucusOverloaded selects this bucket.
        assert_eq!(waits("read", "0.5"), Some(1.0));
        assert_eq!(waits("read", "+Inf"), Some(2.0));
        assert_eq!(waits("write", "+Inf"), Some(0.0));
    }
}
