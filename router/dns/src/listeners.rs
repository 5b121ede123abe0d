//! The UDP and TCP listeners.
//!
//! The listeners of `hickory-server` start a task per datagram and per connection, without a limit. These listeners have
//! a bounded number of tasks, so excess load stays in the kernel's bounded queues.

use std::sync::Arc;
use std::time::Duration;

use caucus_access::{ConnectionSlot, PortLimiter, log_disconnect, log_routine_disconnect};
use caucus_metrics::BackgroundTask;
use metrics::gauge;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep, timeout};

use crate::metrics::CONNECTIONS;
use crate::responder::{Responder, Transport};

const QUERY_BYTES_MAX: usize = 4096;
/// The time in which a TCP client must send its next query and read the response.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// The time after which a busy UDP task yields, because Raft runs on the same threads.
const TIME_SLICE: Duration = Duration::from_micros(250);
/// The delay after a socket error, such as a lack of file descriptors.
const ERROR_DELAY: Duration = Duration::from_millis(50);

pub(crate) async fn serve_udp(socket: Arc<UdpSocket>, responder: Arc<Responder>) {
    let mut packet = vec![0; QUERY_BYTES_MAX];
    let mut busy = Duration::ZERO;
    loop {
        let (length, client) = match socket.recv_from(&mut packet).await {
            Ok(received) => received,
            Err(error) => {
                back_off(error).await;
                continue;
            }
        };
        let started = Instant::now();
        if let Some(response) = responder.respond(&packet[..length], Transport::Udp) {
            // The client retries after a lost response.
            _ = socket.send_to(&response, client).await;
        }
        busy += started.elapsed();
        if busy >= TIME_SLICE {
            busy = Duration::ZERO;
            yield_now().await;
        }
    }
}

pub(crate) async fn serve_tcp(
    listener: TcpListener,
    responder: Arc<Responder>,
    limiter: PortLimiter,
) {
    let mut connections = JoinSet::new();
    let open = gauge!(CONNECTIONS);
    loop {
        while connections.try_join_next().is_some() {}
        open.set(connections.len() as f64);
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, from)) => {
                    let permit = limiter.admit(from).await;
                    let serving = serve_connection(stream, permit.slot(), responder.clone());
                    connections.spawn(permit.run(serving));
                }
                Err(error) => back_off(error).await,
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn serve_connection(mut stream: TcpStream, slot: ConnectionSlot, responder: Arc<Responder>) {
    _ = stream.set_nodelay(true);
    while let Ok(Some(())) = timeout(EXCHANGE_TIMEOUT, exchange(&mut stream, &responder)).await {
        slot.set_busy(true);
        yield_now().await;
    }
    if let Ok(from) = stream.peer_addr() {
        log_routine_disconnect(
            "dns",
            from,
            "the client sent no further valid query in time",
        );
    }
}

/// Answers one query. Returns `None` if the connection must be closed.
async fn exchange(stream: &mut TcpStream, responder: &Responder) -> Option<()> {
    let length = usize::from(stream.read_u16().await.ok()?);
    if length > QUERY_BYTES_MAX {
        let reason = format!("a query declares {length} bytes, but the limit is {QUERY_BYTES_MAX}");
        log_disconnect("dns", stream.peer_addr().ok()?, &reason);
        return None;
    }
    let mut packet = vec![0; length];
    stream.read_exact(&mut packet).await.ok()?;
    let Some(mut response) = responder.respond(&packet, Transport::Tcp) else {
        log_disconnect(
            "dns",
            stream.peer_addr().ok()?,
            "the message is not a query",
        );
        return None;
    };
    let prefix = u16::try_from(response.len()).ok()?.to_be_bytes();
    response.splice(..0, prefix);
    stream.write_all(&response).await.ok()
}

async fn back_off(error: std::io::Error) {
    BackgroundTask::Accept.retries(format_args!("DNS port: {error}"));
    sleep(ERROR_DELAY).await;
}
