//! Tests of replicas whose reads fail with I/O errors.

use std::sync::Arc;
use std::time::Duration;

use caucus_engine::memory::MemoryEngine;
use caucus_engine::{Space, SpaceState};
use caucus_peer::{Hello, Peers, PeersOptions, TcpNet};

use super::support::Tape;
use super::support_disk::BadDisk;
use crate::{Directory, Host, HostParts, Options};

struct NoAddresses;

impl Directory for NoAddresses {
    fn peer_addr(&self, _: u32) -> Option<String> {
        None
    }
}

/// Returns a host with the running replica 1 of group 1.
async fn start(disk: &Arc<BadDisk>) -> Arc<Host> {
    let net = Arc::new(TcpNet::default());
    let parts = HostParts {
        engine: disk.clone(),
        peers: Peers::new(net, Hello::new("test", 1), PeersOptions::default()),
        directory: Arc::new(NoAddresses),
        options: Options::default(),
        marks: None,
    };
    let host = Host::open(parts).unwrap();
    host.start(1, 1, Box::new(Tape::new().0)).await.unwrap();
    host
}

/// Tries to start the replica once per second, as its owner does.
async fn fail_starts(host: &Host, count: u32) {
    for _ in 0..count {
        assert!(host.start(1, 1, Box::new(Tape::new().0)).await.is_err());
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_whose_log_or_state_stays_unreadable_is_reported_until_its_removal() {
    for space in [Space::Log, Space::State] {
        let engine = MemoryEngine::new();
        let disk = BadDisk::slow(&engine, Duration::ZERO);
        let host = start(&disk).await;
        host.stop(1, 1).await;
        disk.fail_reads(Some(space));
        fail_starts(&host, 50).await;
        assert_eq!(host.unreadable_replicas(), []);
        fail_starts(&host, 20).await;
        let found = host.unreadable_replicas();
        assert!(found[0].reason.contains("a bad sector"), "{found:?}");
        // A group recovery may still use the replica.
        assert_eq!(host.corrupt_replicas(), []);

        engine.set_space(SpaceState::Low);
        assert_eq!(host.unreadable_replicas(), []);
        engine.set_space(SpaceState::Ok);
        assert_eq!(host.unreadable_replicas(), found);
        assert!(host.wipe(1, 1).await.unwrap());
        assert_eq!(host.unreadable_replicas(), []);
        host.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_running_replica_keeps_running_and_its_report_ends_with_the_errors() {
    let disk = BadDisk::slow(&MemoryEngine::new(), Duration::ZERO);
    let host = start(&disk).await;
    let group = host.group(1, 1).unwrap();
    let key = caucus_engine::keys::meta(group.view().storage(), super::support::META_TAPED);
    disk.fail_reads(Some(Space::State));
    for _ in 0..70 {
        assert!(group.view().get(&key).is_err());
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(host.unreadable_replicas().len(), 1);
    assert!(host.has_read_errors(&group));
    assert_eq!((group.progress().stopped, host.failure()), (None, None));
    disk.fail_reads(None);
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert!(!host.has_read_errors(&group));
    assert_eq!(host.unreadable_replicas(), []);
    host.shutdown().await;
}
