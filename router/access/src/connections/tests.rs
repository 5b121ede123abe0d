//! Tests of the limits, with a pending task in place of each socket.

use std::future::pending;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::ledger::{ADDRESS_RESERVE, BUSY_GRACE, ConnectionOwner, ConnectionRefusal, IDLE_GRACE};
use super::slot::REFUSAL_DELAY;
use super::{ClientConnections, ClientPort, ConnectionSlot, PortLimiter};

/// The reserve of a port with a low limit.
const RESERVE: usize = 16;
const WAIT: Duration = Duration::from_secs(5);

type MockSocket = (ConnectionSlot, JoinHandle<()>);

async fn connect(port: &PortLimiter, host: u8, count: usize) -> Vec<MockSocket> {
    let mut sockets = Vec::new();
    for _ in 0..count {
        let permit = port.admit(SocketAddr::from(([192, 0, 2, host], 1))).await;
        sockets.push((permit.slot(), tokio::spawn(permit.run(pending()))));
    }
    sleep(Duration::from_millis(1)).await;
    sockets
}

fn open(sockets: &[MockSocket]) -> usize {
    sockets.iter().filter(|it| !it.1.is_finished()).count()
}

fn establish(sockets: &[MockSocket], owner: &ConnectionOwner) -> usize {
    let results = sockets.iter().map(|it| it.0.try_establish(owner));
    results.filter(Result::is_ok).count()
}

fn user(name: &str, connections_max: u32) -> ConnectionOwner {
    ConnectionOwner {
        user: Some(name.into()),
        connections_max,
        is_administrator: name == "root",
    }
}

#[tokio::test(start_paused = true)]
async fn idle_connections_are_evicted_first_and_established_ones_never() {
    let connections = ClientConnections::default();
    let port = connections.port(ClientPort::Http, 2);
    let established = connect(&port, 1, 1).await;
    assert_eq!(establish(&established, &ConnectionOwner::default()), 1);
    assert!(connections.reached_limits().is_empty());
    let busy = connect(&port, 1, 1).await;
    busy[0].0.set_busy(true);
    assert_eq!(connections.reached_limits(), ["`http.connections_max` (2)"]);

    let started = Instant::now();
    let idle = connect(&port, 1, RESERVE + 1).await;
    assert!(started.elapsed() >= IDLE_GRACE);
    assert_eq!(
        (open(&busy), open(&idle[..1]), open(&idle)),
        (1, 0, RESERVE)
    );
    assert_eq!(establish(&idle[..1], &ConnectionOwner::default()), 0);

    // Another request does not renew the grace period.
    sleep(BUSY_GRACE).await;
    busy[0].0.set_busy(true);
    connect(&port, 1, 2 * RESERVE).await;
    assert_eq!((open(&established), open(&busy)), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn administrators_get_half_of_the_reserve() {
    let port = ClientConnections::default().port(ClientPort::Http, 2);
    let sockets = connect(&port, 1, 2 + RESERVE).await;
    assert_eq!(establish(&sockets, &user("ann", 0)), 2);
    assert_eq!(establish(&sockets[2..], &user("root", 0)), RESERVE / 2);
    assert_eq!(open(&connect(&port, 1, 100).await), RESERVE / 2);
}

#[tokio::test(start_paused = true)]
async fn an_address_at_its_limit_evicts_only_its_own_connections() {
    let port = ClientConnections::new(3).port(ClientPort::Http, 10);
    let other = connect(&port, 1, 1).await;
    sleep(BUSY_GRACE).await;
    let flood = connect(&port, 2, 100).await;
    assert_eq!((open(&other), open(&flood)), (1, 3 + ADDRESS_RESERVE));
    assert_eq!(establish(&flood, &user("ann", 0)), 3);
    assert_eq!(establish(&flood, &user("root", 0)), 3 + ADDRESS_RESERVE / 2);
    assert_eq!(establish(&other, &user("ann", 0)), 1);
}

#[tokio::test(start_paused = true)]
async fn a_user_limit_spans_ports_and_closed_connections_leave_no_state() {
    let connections = ClientConnections::default();
    let http = connect(&connections.port(ClientPort::Http, 9), 1, 2).await;
    let zookeeper = connect(&connections.port(ClientPort::ZooKeeper, 9), 2, 3).await;
    // A new limit counts the connections that preceded it.
    assert_eq!(establish(&http, &user("ann", 0)), 2);
    let (slot, ann) = (&zookeeper[0].0, user("ann", 2));
    assert_eq!(
        slot.wait_for_room(&ann, WAIT).await,
        Err(ConnectionRefusal::User)
    );
    assert_eq!(establish(&zookeeper[1..], &user("bob", 1)), 1);
    http[0].1.abort();
    assert_eq!(slot.wait_for_room(&ann, Duration::ZERO).await, Ok(()));

    http.iter().chain(&zookeeper).for_each(|it| it.1.abort());
    sleep(IDLE_GRACE).await;
    assert!(connections.ledger().holds_nothing());
}

#[tokio::test(start_paused = true)]
async fn a_request_waits_at_a_full_port_unless_the_reserve_is_crowded() {
    let port = ClientConnections::default().port(ClientPort::Http, 1);
    let (sockets, owner) = (connect(&port, 1, 2).await, ConnectionOwner::default());
    assert_eq!(establish(&sockets, &owner), 1);
    for (more, expected) in [(0, WAIT), (RESERVE - 1, REFUSAL_DELAY)] {
        connect(&port, 1, more).await;
        let started = Instant::now();
        assert!(sockets[1].0.wait_for_room(&owner, WAIT).await.is_err());
        assert!((expected..expected + IDLE_GRACE).contains(&started.elapsed()));
    }
}
