//! The steps of a seed: sessions open, authenticate, send requests, move between nodes, close and expire.

use std::time::Duration;

use caucus_zookeeper_wire::{Code, ConnectResponse, Path, Request, WatchOf};
use tokio::time::{Instant, sleep};

use super::pair::{ComparedSession, OBSERVER, ZkEventOrder, ZkServerPair, differs};
use super::requests::{ALL, ALL_BUT_READ, BUILT_IN, ZkRequestGenerator, permit};
use super::{Compared, uses_root};
use crate::zookeeper::SESSION_MS;
use crate::zookeeper::calls::{create, delete, read, set, show};

const STEPS: usize = 60;
/// The number of sessions besides the observer.
const SESSIONS: usize = 3;
/// The timeout of a session that expires. It exceeds a step on a busy machine.
const SHORT_SESSION_MS: i32 = 8000;
/// The other sessions are silent for this long, so it must be below their timeout.
const EXPIRY_WAIT: Duration = Duration::from_secs(25);

pub(super) struct SessionLives {
    pub(super) pair: ZkServerPair,
    seed: u64,
    /// The znode that contains everything of this seed.
    home: String,
    generator: ZkRequestGenerator,
    /// The node of each session, modulo the number of nodes.
    nodes: [usize; SESSIONS + 1],
}

/// Returns the handshake and the last zxid, with which a client resumes its session.
fn credentials(both: &[ComparedSession; 2]) -> [(ConnectResponse, i64); 2] {
    both.each_ref()
        .map(|it| (it.client.session().clone(), it.client.zxid()))
}

impl SessionLives {
    pub(super) fn new(addresses: &[Vec<String>; 2], seed: u64) -> SessionLives {
        // The second level keeps the sequence numbers independent of other seeds.
        let (home, top) = match uses_root(seed) {
            true => ("/".to_owned(), String::new()),
            false => (format!("/{seed}"), format!("/{seed}/t")),
        };
        let mut pair = ZkServerPair::default();
        pair.addresses.clone_from(addresses);
        SessionLives {
            pair,
            seed,
            home,
            generator: ZkRequestGenerator::new(seed, &top),
            nodes: [0; SESSIONS + 1],
        }
    }

    pub(super) async fn run(&mut self) -> Compared {
        for id in 0..=SESSIONS {
            self.open(id, SESSION_MS).await?;
        }
        self.pair.step(OBSERVER, &[show("super:secret")]).await?;
        let path = self.home.clone();
        let mut setup = vec![
            create(&path, 0),
            Request::AddWatch(WatchOf { path, kind: 1 }),
        ];
        setup.extend(self.generator.paths.iter().map(|path| create(path, 0)));
        self.pair.step(OBSERVER, &setup).await?;
        for step in 0..STEPS * if uses_root(self.seed) { 3 } else { 1 } {
            let id = 1 + self.generator.below(SESSIONS);
            match self.generator.below(30) {
                _ if step == STEPS / 2 && self.seed % 4 == 1 => self.expire(id).await?,
                0..=2 => self.reconnect(id).await?,
                3 => {
                    self.close(id).await?;
                    self.open(id, SESSION_MS).await?;
                }
                4 => self.authenticate(id).await?,
                // Without this step, restrictive ACLs would accumulate.
                5 => {
                    self.pair
                        .step(OBSERVER, &[permit(&self.generator.valid_path(), ALL)])
                        .await?
                }
                _ => self.send_batch(id).await?,
            }
        }
        self.finish().await
    }

    async fn open(&mut self, id: usize, timeout_ms: i32) -> Compared {
        self.nodes[id] = self.generator.below(3);
        self.pair
            .connect(id, self.nodes[id], timeout_ms, None)
            .await
    }

    /// ZooKeeper answers `auth` out of order, so it is never pipelined.
    async fn authenticate(&mut self, id: usize) -> Compared {
        self.pair.exchange(id, [&[show("ann:secret")]; 2]).await
    }

    async fn send_batch(&mut self, id: usize) -> Compared {
        let batch = self.generator.batch(&self.pair.znodes);
        self.pair.step(id, &batch).await
    }

    fn detach(&mut self, id: usize) -> [ComparedSession; 2] {
        self.pair
            .note(format!("session {id} stops using its connection"));
        self.pair.sessions.remove(&id).expect("a connected session")
    }

    /// Moves a session to another node, while other sessions change its watched znodes and their ACLs.
    async fn reconnect(&mut self, id: usize) -> Compared {
        let mut old = self.detach(id);
        let resumed = credentials(&old);
        let watches = old.each_mut().map(|it| std::mem::take(&mut it.watches));
        // A server may not have noticed the loss of the old connection.
        let _old = (self.generator.below(3) == 0).then_some(old);
        for _ in 0..self.generator.below(3) {
            self.send_batch(id % SESSIONS + 1).await?;
        }
        let mut listed = watches[0].list();
        listed.retain(|watch| self.pair.znodes.contains(&watch.path));
        let hides = !listed.is_empty() && self.generator.below(3) == 0;
        let hidden = hides.then(|| self.generator.pick(&listed).path);
        if let Some(path) = &hidden {
            self.pair
                .step(OBSERVER, &[permit(path, ALL_BUT_READ)])
                .await?;
        }
        self.nodes[id] += 1 + self.generator.below(2);
        self.pair
            .connect(id, self.nodes[id], SESSION_MS, Some(&resumed))
            .await?;
        if self.generator.below(3) == 0 {
            self.authenticate(id).await?;
        }
        let [theirs, ours] = [0, 1].map(|side| [watches[side].restore(resumed[side].1)]);
        for (session, watches) in self.pair.session(id).iter_mut().zip(watches) {
            session.watches = watches;
        }
        self.pair.exchange(id, [&theirs, &ours]).await?;
        self.pair.compare_events(id, ZkEventOrder::Missed)?;
        let restored = self.pair.session(id)[0].watches.list().into_iter();
        let checks: Vec<_> = restored.map(Request::CheckWatches).collect();
        self.pair.step(id, &checks).await?;
        if let Some(path) = &hidden {
            self.pair
                .step(OBSERVER, &[permit(path, ALL), set(path, b"open")])
                .await?;
        }
        Ok(())
    }

    async fn close(&mut self, id: usize) -> Compared {
        let requests = [set(&self.generator.valid_path(), b"last"), Request::Close];
        self.pair.exchange(id, [&requests; 2]).await?;
        self.pair.compare_events(id, ZkEventOrder::ByPath)?;
        let resumed = credentials(&self.detach(id));
        self.compare_end(id, &resumed).await
    }

    /// Compares the events of a session's end, and the refusals to resume it.
    async fn compare_end(&mut self, id: usize, resumed: &[(ConnectResponse, i64); 2]) -> Compared {
        self.pair.settle(ZkEventOrder::ByPath).await?;
        self.pair
            .connect(id, self.nodes[id] + 1, SESSION_MS, Some(resumed))
            .await
    }

    /// Replaces a session by one that creates ephemeral znodes, and then disconnects or stays silent.
    async fn expire(&mut self, id: usize) -> Compared {
        self.close(id).await?;
        self.open(id, SHORT_SESSION_MS).await?;
        let marker = format!("{}/expiring", self.home);
        let mut creates = vec![create(&marker, 1)];
        creates.extend([1, 1, 1, 3, 3].map(|flags| create(&self.generator.valid_path(), flags)));
        let started = Instant::now();
        self.pair.step(id, &creates).await?;
        let old = self.detach(id);
        let resumed = credentials(&old);
        let _old = (self.generator.below(2) == 0).then_some(old);
        let mut lifetimes = [None; 2];
        while lifetimes.contains(&None) && started.elapsed() < EXPIRY_WAIT {
            sleep(Duration::from_millis(250)).await;
            for (observer, lifetime) in self.pair.session(OBSERVER).iter_mut().zip(&mut lifetimes) {
                if observer
                    .probe(Request::Exists(read(&marker)))
                    .await?
                    .response
                    == Err(Code::NoNode)
                {
                    lifetime.get_or_insert(started.elapsed());
                }
            }
        }
        let timeout = Duration::from_millis(SHORT_SESSION_MS as u64);
        if lifetimes
            .iter()
            .any(|it| it.is_none_or(|lifetime| lifetime < timeout))
        {
            return differs(
                "a session expires early or never",
                &lifetimes[0],
                &lifetimes[1],
            );
        }
        self.pair.count("expiry");
        self.compare_end(id, &resumed).await?;
        self.open(id, SESSION_MS).await
    }

    /// Compares the remaining znodes, and deletes them.
    async fn finish(&mut self) -> Compared {
        for id in 1..=SESSIONS {
            self.close(id).await?;
        }
        let mut requests = Vec::new();
        for path in self.pair.znodes.iter().rev() {
            requests.extend([
                Request::GetData(read(path)),
                Request::GetChildren2(read(path)),
                Request::GetAcl(Path { path: path.clone() }),
            ]);
        }
        requests.extend(self.pair.znodes.iter().rev().map(|path| delete(path)));
        if uses_root(self.seed) {
            requests.extend(BUILT_IN.map(|path| permit(path, ALL)));
        }
        for batch in requests.chunks(64) {
            self.pair.step(OBSERVER, batch).await?;
        }
        self.close(OBSERVER).await
    }
}
