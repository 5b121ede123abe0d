//! The simulated network, with delays, packet loss, one-way and two-way partitions, and connection resets.
//!
//! Streams behave like TCP: data arrives in order or not at all, and a lost packet is only delayed. Nothing crosses a
//! partition until it heals and the data is retransmitted, after a backoff that grows with the partition's duration. A
//! stream breaks if its data stays unacknowledged for too long, as nodes configure it in `caucus_peer::TcpNet`. A
//! killed process has its streams reset. A machine that loses power sends nothing until it is back up and receives a
//! packet.
//!
//! Hosts run in turns, each for one step of simulated time (`world.rs`). Delivery takes at least one step, so the order
//! within a step does not matter.

mod interface;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use self::interface::HostNet;
use crate::census::FrameCounter;
use crate::duplicates::StepDuplicator;
use crate::socket::SimSocket;
use crate::trace::Trace;

/// The index of a host.
pub(crate) type HostId = usize;

/// The size of the length field that starts a [`caucus_peer::Frame`]. The service follows it.
pub(crate) const LENGTH_BYTES: usize = 4;
/// The size of the length, the service and the ID. The body follows them.
pub(crate) const HEADER_BYTES: usize = LENGTH_BYTES + 1 + 8;
/// The maximum number of bytes in flight in one direction of a stream.
pub(crate) const IN_FLIGHT_BYTES_MAX: usize = 1 << 20;
/// The retransmission timeout of a lost packet, in ms.
const RESEND_MS: u64 = 200;
/// The number of packets per thousand that a lossy host loses, including retransmitted ones.
const HEAVY_LOSS: u64 = 200;
/// The time after which a stream with unacknowledged data breaks, in ms.
const SILENT_MAX_MS: u64 = 5000;
/// The retry interval of an unanswered connection attempt, in ms.
const SYN_AGAIN_MS: u64 = 1000;

/// The latency and packet loss between hosts.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LinkConditions {
    /// The minimum delay, in ms. It is at least one step.
    pub(crate) delay_min: u64,
    /// The maximum delay, in ms.
    pub(crate) delay_max: u64,
    /// The number of packets per thousand that need retransmission.
    pub(crate) loss: u64,
}

/// A unit of transmission on a stream: data or the end of the stream.
pub(crate) enum Segment {
    Data(Bytes),
    End,
}

type Connected = oneshot::Sender<io::Result<SimSocket>>;

enum NetworkEvent {
    /// Delivers the next segment of a pipe.
    Segment(u64),
    Reset(u64),
    /// Times out a pipe if it is still stalled since the given time.
    GiveUp(u64, u64),
    /// Times out the reader of a pipe that has received nothing for too long.
    Silent(u64),
    Syn(HostId, HostId, Connected),
    Accepted(Connected, io::Result<SimSocket>),
}

/// One direction of a stream.
pub(crate) struct Pipe {
    from: HostId,
    to: HostId,
    /// The id of the pipe in the other direction.
    twin: u64,
    pub(crate) inbox: VecDeque<Bytes>,
    pub(crate) is_ended: bool,
    pub(crate) is_reset: bool,
    pub(crate) reader: Option<Waker>,
    pub(crate) writer: Option<Waker>,
    pub(crate) in_flight: usize,
    /// The in-flight segments, in order of sending and arrival.
    cargo: VecDeque<Segment>,
    /// The number of segments that wait for a partition to heal or a machine to power on.
    stalled: usize,
    stalled_since: u64,
    /// The arrival time of the last segment sent.
    last_due: u64,
    /// Whether the reading end is closed.
    is_reader_closed: bool,
    /// Whether the writer's process has died, in which case dropping its socket sends nothing.
    is_writer_dead: bool,
}

#[derive(Default)]
struct NetworkEndpoint {
    /// Whether the process is running.
    is_up: bool,
    /// Whether the machine has power.
    is_on: bool,
    listener: Option<mpsc::UnboundedSender<SimSocket>>,
}

pub(crate) struct Inner {
    now: u64,
    /// The running host's local clock at the start of its step.
    running: Option<Instant>,
    random: fastrand::Rng,
    agenda: BTreeMap<(u64, u64), NetworkEvent>,
    events: u64,
    machines: Vec<NetworkEndpoint>,
    cuts: BTreeSet<(HostId, HostId)>,
    /// The hosts that drop all packets for their peer port. Their own connections work.
    closed_ports: BTreeSet<HostId>,
    /// The hosts that have changed their peer port.
    relocated: BTreeSet<HostId>,
    /// The hosts whose names lead to another host, and that host.
    stale_names: BTreeMap<HostId, HostId>,
    /// The host whose links lose [`HEAVY_LOSS`] of their packets.
    pub(crate) lossy_host: Option<HostId>,
    /// The extra delay of individual links, in ms.
    extra_delays: BTreeMap<(HostId, HostId), u64>,
    link_conditions: LinkConditions,
    pub(crate) pipes: BTreeMap<u64, Pipe>,
    names: u64,
    trace: Trace,
    /// The counter that receives the packets of a census in place of the trace.
    pub(crate) census: Option<FrameCounter>,
    /// Present in runs with duplicated transaction steps.
    pub(crate) duplicator: Option<StepDuplicator>,
}

/// The network of a simulation. Cloning is cheap.
#[derive(Clone)]
pub(crate) struct SimNetwork(Arc<Mutex<Inner>>);

impl SimNetwork {
    pub(crate) fn new(
        hosts: usize,
        link_conditions: LinkConditions,
        seed: u64,
        trace: Trace,
    ) -> SimNetwork {
        SimNetwork(Arc::new(Mutex::new(Inner {
            now: 0,
            running: None,
            random: fastrand::Rng::with_seed(seed),
            agenda: BTreeMap::new(),
            events: 0,
            machines: (0..hosts).map(|_| NetworkEndpoint::default()).collect(),
            cuts: BTreeSet::new(),
            closed_ports: BTreeSet::new(),
            relocated: BTreeSet::new(),
            stale_names: BTreeMap::new(),
            lossy_host: None,
            extra_delays: BTreeMap::new(),
            link_conditions,
            pipes: BTreeMap::new(),
            names: 0,
            trace,
            census: None,
            duplicator: None,
        })))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().expect("the mutex is not poisoned")
    }

    /// Returns the world's time in ms, including the elapsed part of the running host's step.
    pub(crate) fn now(&self) -> u64 {
        self.lock().local_now()
    }

    /// Advances the world's time and delivers all events that are due.
    pub(crate) fn advance(&self, now: u64) {
        self.lock().now = now;
        loop {
            let mut inner = self.lock();
            let due = inner.agenda.first_key_value().map(|(at, _)| *at);
            let Some((_, event)) = due
                .filter(|(at, _)| *at <= now)
                .and_then(|_| inner.agenda.pop_first())
            else {
                return;
            };
            let after = inner.happen(event, self);
            drop(inner);
            after.into_iter().for_each(DeferredAction::run);
        }
    }

    /// Marks the start of a host's step. The host itself must call this.
    pub(crate) fn enter(&self) {
        self.lock().running = Some(Instant::now());
    }

    /// Marks the end of a host's step.
    pub(crate) fn leave(&self) {
        self.lock().running = None;
    }

    /// Blocks all traffic from the first host of each pair to the second.
    pub(crate) fn cut_all(&self, pairs: &[(HostId, HostId)]) {
        self.lock().cuts.extend(pairs);
    }

    /// Opens or closes a host's peer port to the other hosts.
    pub(crate) fn set_port(&self, host: HostId, is_open: bool) {
        let mut inner = self.lock();
        if !is_open {
            inner.closed_ports.insert(host);
        } else if inner.closed_ports.remove(&host) {
            inner.resend(|pipe| pipe.to == host);
        }
    }

    /// Delays all traffic from the first host of each pair to the second by an extra `ms`.
    pub(crate) fn delay_all(&self, pairs: &[(HostId, HostId)], ms: u64) {
        let longer = pairs.iter().map(|pair| (*pair, ms));
        self.lock().extra_delays.extend(longer);
    }

    /// Delivers a copy of each transaction step after this delay in ms, or stops copying.
    pub(crate) fn duplicate_steps(&self, delay: Option<u64>) {
        if let Some(duplicator) = &mut self.lock().duplicator {
            duplicator.delay = delay;
        }
    }

    /// Restores a link and retransmits its stalled segments.
    pub(crate) fn heal(&self, from: HostId, to: HostId) {
        let mut inner = self.lock();
        inner.extra_delays.remove(&(from, to));
        if inner.cuts.remove(&(from, to)) {
            inner.resend(|pipe| pipe.from == from && pipe.to == to);
        }
    }

    pub(crate) fn set_link_conditions(&self, link_conditions: LinkConditions) {
        self.lock().link_conditions = link_conditions;
    }

    /// Marks a host's process as running.
    pub(crate) fn boot(&self, host: HostId) {
        let mut inner = self.lock();
        let machine = &mut inner.machines[host];
        (machine.is_up, machine.is_on) = (true, true);
        // Peers that still send to the previous process get a reset.
        inner.resend(|pipe| pipe.to == host);
    }

    /// Marks a host's process as dead. If the machine loses power too, its peers get no reset.
    pub(crate) fn crash(&self, host: HostId, with_machine: bool) {
        let mut inner = self.lock();
        inner.machines[host] = NetworkEndpoint {
            is_on: !with_machine,
            ..NetworkEndpoint::default()
        };
        let mut broken = Vec::new();
        for (name, pipe) in &mut inner.pipes {
            if pipe.to == host {
                pipe.is_reader_closed = true;
                pipe.inbox.clear();
            }
            if pipe.from == host && !pipe.is_writer_dead {
                pipe.is_writer_dead = true;
                broken.push(*name);
            }
        }
        if !with_machine {
            for name in broken {
                let due = inner.due(name);
                inner.plan(due, NetworkEvent::Reset(name));
            }
        }
    }

    /// Resets every stream between two hosts.
    pub(crate) fn reset(&self, one: HostId, other: HostId) {
        let mut inner = self.lock();
        let between = |pipe: &Pipe| {
            (pipe.from, pipe.to) == (one, other) || (pipe.from, pipe.to) == (other, one)
        };
        let names: Vec<u64> = inner
            .pipes
            .iter()
            .filter(|(_, pipe)| between(pipe))
            .map(|(name, _)| *name)
            .collect();
        for name in names {
            let due = inner.due(name);
            inner.plan(due, NetworkEvent::Reset(name));
        }
    }

    /// Returns a host's network interface.
    pub(crate) fn net(&self, host: HostId) -> HostNet {
        HostNet {
            wire: self.clone(),
            host,
        }
    }
}

impl Inner {
    fn local_now(&self) -> u64 {
        let begun = self.running;
        self.now + begun.map_or(0, |begun| begun.elapsed().as_millis() as u64)
    }

    fn plan(&mut self, at: u64, event: NetworkEvent) {
        self.events += 1;
        self.agenda.insert((at, self.events), event);
    }

    fn delay(&mut self) -> u64 {
        let LinkConditions {
            delay_min,
            delay_max,
            loss,
        } = self.link_conditions;
        let mut delay = self.random.u64(delay_min..=delay_max);
        if self.random.u64(0..1000) < loss {
            delay += RESEND_MS + self.random.u64(0..RESEND_MS);
        }
        delay
    }

    /// Returns the arrival time of a segment sent now, which is never before that of an earlier segment on the pipe.
    fn due(&mut self, name: u64) -> u64 {
        let (mut at, mut backoff) = (self.local_now() + self.delay(), RESEND_MS);
        let pipe = self.pipes.get_mut(&name).expect("the pipe exists");
        let is_lossy = [Some(pipe.from), Some(pipe.to)].contains(&self.lossy_host);
        while is_lossy && backoff < SILENT_MAX_MS / 4 && self.random.u64(..1000) < HEAVY_LOSS {
            (at, backoff) = (at + backoff, 2 * backoff);
        }
        let detour = self.extra_delays.get(&(pipe.from, pipe.to)).copied();
        pipe.last_due = pipe.last_due.max(at + detour.unwrap_or(0));
        pipe.last_due
    }

    pub(crate) fn send(&mut self, name: u64, cargo: Segment) {
        let Some(pipe) = self.pipes.get_mut(&name) else {
            return;
        };
        if let Segment::Data(data) = &cargo {
            pipe.in_flight += data.len();
        }
        pipe.cargo.push_back(cargo);
        if pipe.stalled > 0 {
            pipe.stalled += 1;
            return;
        }
        let due = self.due(name);
        self.plan(due, NetworkEvent::Segment(name));
    }

    /// Retransmits the stalled segments of the matching pipes.
    fn resend(&mut self, whose: impl Fn(&Pipe) -> bool) {
        let now = self.now;
        let mut again = Vec::new();
        for (name, pipe) in &mut self.pipes {
            if whose(pipe) && pipe.stalled > 0 {
                // This approximates exponential backoff between retransmissions.
                let pause = self.random.u64(0..=now.saturating_sub(pipe.stalled_since));
                pipe.last_due = pipe.last_due.max(now + pause);
                again.extend(std::iter::repeat_n(
                    *name,
                    std::mem::take(&mut pipe.stalled),
                ));
            }
        }
        for name in again {
            let due = self.due(name);
            self.plan(due, NetworkEvent::Segment(name));
        }
    }

    /// Processes an event, and returns the actions to run after the lock is released.
    fn happen(&mut self, event: NetworkEvent, wire: &SimNetwork) -> Vec<DeferredAction> {
        match event {
            NetworkEvent::Segment(name) => self.arrive(name),
            NetworkEvent::Reset(name) => self.break_off(name),
            NetworkEvent::GiveUp(name, since) => self.give_up(name, since),
            NetworkEvent::Silent(name) => self.end(name),
            NetworkEvent::Syn(from, to, connected) => self.connect(from, to, connected, wire),
            NetworkEvent::Accepted(connected, socket) => {
                vec![DeferredAction::Answer(connected, socket)]
            }
        }
    }

    fn arrive(&mut self, name: u64) -> Vec<DeferredAction> {
        let now = self.now;
        let Some(pipe) = self.pipes.get_mut(&name) else {
            return Vec::new();
        };
        let is_closed =
            name < pipe.twin && pipe.from != pipe.to && self.closed_ports.contains(&pipe.to);
        let is_cut = is_closed || self.cuts.contains(&(pipe.from, pipe.to));
        if is_cut || !self.machines[pipe.to].is_on {
            pipe.stalled += 1;
            if pipe.stalled == 1 {
                pipe.stalled_since = now;
                self.plan(now + SILENT_MAX_MS, NetworkEvent::GiveUp(name, now));
            }
            return Vec::new();
        }
        let Some(cargo) = pipe.cargo.pop_front() else {
            return Vec::new();
        };
        if pipe.is_reader_closed {
            let twin = pipe.twin;
            if matches!(cargo, Segment::End) || !self.pipes.contains_key(&twin) {
                self.pipes.remove(&name);
                return Vec::new();
            }
            let due = self.due(twin);
            self.plan(due, NetworkEvent::Reset(twin));
            return Vec::new();
        }
        match cargo {
            Segment::Data(data) => {
                match &mut self.census {
                    Some(census) => census.packet(name, pipe.from, pipe.to, &data),
                    None => self.trace.packet(now, pipe.from, pipe.to, &data),
                }
                pipe.in_flight -= data.len();
                // Requests travel on the connecting side's pipe, which has the lower ID.
                let duplicator = self.duplicator.as_mut().filter(|_| name < pipe.twin);
                let copy = duplicator.and_then(|it| it.packet(name, now, &data));
                pipe.inbox.push_back(data);
                pipe.inbox.extend(copy);
            }
            Segment::End => pipe.is_ended = true,
        }
        let woken = [pipe.reader.take(), pipe.writer.take()];
        woken
            .into_iter()
            .flatten()
            .map(DeferredAction::Wake)
            .collect()
    }

    /// Breaks the stream for a pipe's writer if nothing has arrived since `since`. The other end times out later.
    fn give_up(&mut self, name: u64, since: u64) -> Vec<DeferredAction> {
        let pipe = self.pipes.get_mut(&name);
        let Some(pipe) = pipe.filter(|pipe| pipe.stalled > 0 && pipe.stalled_since == since) else {
            return Vec::new();
        };
        pipe.stalled = 0;
        pipe.cargo.clear();
        pipe.is_writer_dead = true;
        let twin = pipe.twin;
        self.plan(self.now + SILENT_MAX_MS, NetworkEvent::Silent(name));
        self.end(twin)
    }

    /// Delivers a reset to the reader of this pipe, which is also the writer of its twin.
    fn break_off(&mut self, name: u64) -> Vec<DeferredAction> {
        let Some(pipe) = self.pipes.get_mut(&name) else {
            return Vec::new();
        };
        if self.cuts.contains(&(pipe.from, pipe.to)) || !self.machines[pipe.to].is_on {
            // The reset is lost, and the peer notices at its next transmission.
            return Vec::new();
        }
        self.end(name)
    }

    /// Reports a broken stream to the reader of this pipe.
    fn end(&mut self, name: u64) -> Vec<DeferredAction> {
        let Some(pipe) = self.pipes.get_mut(&name) else {
            return Vec::new();
        };
        pipe.is_reset = true;
        let mut woken: Vec<Waker> = pipe.reader.take().into_iter().collect();
        let twin = pipe.twin;
        woken.extend(
            self.pipes
                .get_mut(&twin)
                .and_then(|twin| twin.writer.take()),
        );
        woken.into_iter().map(DeferredAction::Wake).collect()
    }

    fn connect(
        &mut self,
        from: HostId,
        to: HostId,
        connected: Connected,
        wire: &SimNetwork,
    ) -> Vec<DeferredAction> {
        if connected.is_closed() {
            return Vec::new();
        }
        let is_cut = self.cuts.contains(&(from, to)) || self.cuts.contains(&(to, from));
        let is_closed = from != to && self.closed_ports.contains(&to);
        if is_cut || is_closed || !self.machines[to].is_on {
            let again = self.now + SYN_AGAIN_MS;
            self.plan(again, NetworkEvent::Syn(from, to, connected));
            return Vec::new();
        }
        let at = self.now + self.delay();
        let listener = self.machines[to].listener.clone();
        let Some(listener) = listener.filter(|_| self.machines[to].is_up) else {
            let refused = Err(io::ErrorKind::ConnectionRefused.into());
            self.plan(at, NetworkEvent::Accepted(connected, refused));
            return Vec::new();
        };
        let (there, back) = (self.names, self.names + 1);
        self.names += 2;
        self.pipes.insert(there, Pipe::new(from, to, back));
        self.pipes.insert(back, Pipe::new(to, from, there));
        let ours = SimSocket::new(wire.clone(), back, there);
        self.plan(at, NetworkEvent::Accepted(connected, Ok(ours)));
        let theirs = SimSocket::new(wire.clone(), there, back);
        vec![DeferredAction::Take(listener, theirs)]
    }

    /// Closes one end of a stream.
    pub(crate) fn close_end(&mut self, reads: u64, writes: u64, is_shut: bool) {
        if let Some(pipe) = self.pipes.get_mut(&reads) {
            pipe.is_reader_closed = true;
            if pipe.is_ended || pipe.is_reset {
                self.pipes.remove(&reads);
            }
        }
        let is_writer_dead = self
            .pipes
            .get(&writes)
            .is_none_or(|pipe| pipe.is_writer_dead);
        if !is_writer_dead && !is_shut {
            self.send(writes, Segment::End);
        }
    }
}

/// An action deferred until the lock is released, because dropping a socket takes the lock.
enum DeferredAction {
    Wake(Waker),
    Answer(Connected, io::Result<SimSocket>),
    Take(mpsc::UnboundedSender<SimSocket>, SimSocket),
}

impl DeferredAction {
    fn run(self) {
        match self {
            DeferredAction::Wake(waker) => waker.wake(),
            // If the connecting side has given up or the listener is gone, the socket is closed.
            DeferredAction::Answer(connected, socket) => drop(connected.send(socket)),
            DeferredAction::Take(listener, socket) => drop(listener.send(socket)),
        }
    }
}

impl Pipe {
    fn new(from: HostId, to: HostId, twin: u64) -> Pipe {
        Pipe {
            from,
            to,
            twin,
            inbox: VecDeque::new(),
            is_ended: false,
            is_reset: false,
            reader: None,
            writer: None,
            in_flight: 0,
            cargo: VecDeque::new(),
            stalled: 0,
            stalled_since: 0,
            last_due: 0,
            is_reader_closed: false,
            is_writer_dead: false,
        }
    }
}

/// Returns the initial peer address of a host.
pub(crate) fn address(host: HostId) -> String {
    format!("host-{host}:1")
}
