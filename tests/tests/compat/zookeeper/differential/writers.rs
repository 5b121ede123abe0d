//! Checks atomicity and counts events under concurrent writers. Their order differs between the servers, so the checker
//! judges each server alone, and ZooKeeper is its control.
//!
//! Each `multi` sets the first znode, adds a child to a list, and sets the second znode. Both versions therefore always
//! equal the number of children.

use std::io::{Error, Result};

use caucus_planted::NameProfile;
use caucus_zookeeper_wire::MultiStepResult::{Applied, Refused};
use caucus_zookeeper_wire::client::Client;
use caucus_zookeeper_wire::{Code, EventType, Path, Read, Request, Versioned, WatchOf, ZkResponse};
use futures::future::{try_join_all, try_join3};

use crate::zookeeper::SESSION_MS;
use crate::zookeeper::calls::{create, read, set};

const WRITERS: usize = 3;
const COMMITS_PER_WRITER: usize = 8;
const COMMITS: usize = WRITERS * COMMITS_PER_WRITER;
const EVENTS_PER_COMMIT: usize = 4;

macro_rules! require {
    ($condition:expr, $($message:tt)*) => {
        if !$condition {
            return Err(Error::other(format!($($message)*)));
        }
    };
}

/// The type and the path of each event.
type ZkEventList = Vec<(Option<EventType>, String)>;

struct ContendedZnodes {
    first: String,
    second: String,
    list: String,
}

async fn call(client: &mut Client, request: Request) -> Result<ZkResponse> {
    let name = Request::name(request.kind());
    let response = client.call(request).await?.response;
    response.map_err(|code| Error::other(format!("{name} failed with {code:?}")))
}

fn take_events(client: &mut Client) -> ZkEventList {
    let events = client.take_events().into_iter();
    events.map(|it| (EventType::of(it.kind), it.path)).collect()
}

pub(super) async fn check(nodes: &[String], seed: u64) -> Result<()> {
    let profile = NameProfile::ZNODE_PATH.without_slashes().bytes_max(40);
    let (names, top) = (profile.texts(seed, COMMITS), format!("/{seed}"));
    let [list, first, second] = [0, 1, 2].map(|at| format!("{top}/{}", names[at]));
    let addresses = nodes.iter().cycle().skip(seed as usize % nodes.len());
    let clients = addresses
        .take(WRITERS + 2)
        .map(|it| Client::open(it, SESSION_MS));
    let mut clients = try_join_all(clients).await?;
    let [reader, watcher, writers @ ..] = &mut clients[..] else {
        unreachable!("there are more than two clients");
    };
    for path in [&list, &first, &second] {
        call(reader, create(path, 0)).await?;
    }
    // Two watches cover the first znode, and must cause one event.
    for (path, kind) in [(top, 1), (list.clone(), 0), (first.clone(), 0)] {
        call(reader, Request::AddWatch(WatchOf { path, kind })).await?;
    }
    let znodes = ContendedZnodes {
        first,
        second,
        list,
    };
    let writes = writers.iter_mut().zip(names.chunks(COMMITS_PER_WRITER));
    let writes = try_join_all(writes.map(|(client, names)| znodes.write(client, names)));
    let (commits, events, ()) =
        try_join3(writes, znodes.read(reader), znodes.watch(watcher)).await?;
    let mut commits = commits.concat();
    commits.sort();
    let versions = commits.iter().map(|it| it.0 as usize);
    require!(
        versions.eq(1..=COMMITS),
        "the commits lack consecutive versions\n{commits:?}"
    );
    let mut expected = ZkEventList::new();
    for (_, child) in commits {
        expected.extend([
            (Some(EventType::NodeDataChanged), znodes.first.clone()),
            (Some(EventType::NodeCreated), child),
            (Some(EventType::NodeChildrenChanged), znodes.list.clone()),
            (Some(EventType::NodeDataChanged), znodes.second.clone()),
        ]);
    }
    require!(
        events == expected,
        "the events differ from the commits\n  expected: {expected:?}\n  received: {events:?}"
    );
    for client in &mut clients {
        call(client, Request::Close).await?;
    }
    Ok(())
}

impl ContendedZnodes {
    /// Pipelines each `multi` behind one that fails at its last step. Returns the version and the child of each commit.
    async fn write(&self, client: &mut Client, names: &[String]) -> Result<Vec<(i32, String)>> {
        let mut commits = Vec::new();
        for name in names {
            let start = [
                set(&self.first, name.as_bytes()),
                create(&format!("{}/{name}", self.list), 0),
            ];
            let failing = Request::Check(Versioned {
                path: self.second.clone(),
                version: i32::MAX,
            });
            for last in [failing, set(&self.second, name.as_bytes())] {
                client.enqueue(Request::Multi([&start[..], &[last]].concat()));
            }
            client.flush().await?;
            let (failed, done) = (
                client.respond().await?.response,
                client.respond().await?.response,
            );
            let refusal =
                ZkResponse::Multi([Code::Ok, Code::Ok, Code::BadVersion].map(Refused).into());
            require!(failed == Ok(refusal), "a failing multi returned {failed:?}");
            if let Ok(ZkResponse::Multi(steps)) = &done
                && let [
                    Applied(_, ZkResponse::Stat(first)),
                    Applied(_, ZkResponse::Path(child)),
                    Applied(_, ZkResponse::Stat(second)),
                ] = &steps[..]
                && (first.version, first.mzxid) == (second.version, second.mzxid)
            {
                commits.push((first.version, child.clone()));
            } else {
                return Err(Error::other(format!("a multi is not atomic\n{done:?}")));
            }
        }
        Ok(commits)
    }

    /// Reads until the last commit, and returns the events of the persistent watches.
    async fn read(&self, client: &mut Client) -> Result<ZkEventList> {
        let reads = [
            Request::GetData(read(&self.first)),
            Request::GetChildren(read(&self.list)),
            Request::GetData(read(&self.second)),
        ];
        let (mut events, mut seen) = (ZkEventList::new(), 0);
        // A server may execute a long request in several parts.
        for length in [3, 70, 3, 0].into_iter().cycle() {
            let request = match length {
                0 => Request::GetChildren2(read(&self.list)),
                _ => Request::MultiRead(reads.iter().cycle().take(length).cloned().collect()),
            };
            let name = Request::name(request.kind());
            let response = call(client, request).await?;
            let counts = commits_shown(&response);
            require!(
                counts.len() == length.max(3),
                "a {name} is incomplete\n{response:?}"
            );
            let count = counts[0];
            require!(
                counts.iter().all(|it| *it == count),
                "a {name} is not atomic\nversions: {counts:?}"
            );
            let is_current = count >= seen;
            require!(is_current, "a {name} shows version {count} after {seen}");
            events.extend(take_events(client));
            let is_notified = events.len() >= count * EVENTS_PER_COMMIT;
            require!(
                is_notified,
                "version {count} precedes its events\n{events:?}"
            );
            seen = count.max(events.len().div_ceil(EVENTS_PER_COMMIT));
            if count >= COMMITS {
                break;
            }
        }
        call(client, Request::Sync(Path { path: "/".into() })).await?;
        events.extend(take_events(client));
        Ok(events)
    }

    /// Renews a one-time watch until the last commit. Each watch must fire once, before a read shows a newer version.
    async fn watch(&self, client: &mut Client) -> Result<()> {
        let get = |watch| {
            Request::GetData(Read {
                watch,
                ..read(&self.second)
            })
        };
        loop {
            let watched = commits_shown(&call(client, get(true)).await?);
            let events = take_events(client);
            require!(
                events.is_empty(),
                "events arrived without a watch\n{events:?}"
            );
            if watched[0] >= COMMITS {
                return Ok(());
            }
            while commits_shown(&call(client, get(false)).await?) == watched {}
            let events = take_events(client);
            let expected = [(Some(EventType::NodeDataChanged), self.second.clone())];
            require!(
                events == expected,
                "the watch on version {watched:?} did not fire once\n{events:?}"
            );
        }
    }
}

/// Returns the number of commits that each part of a response reflects.
fn commits_shown(response: &ZkResponse) -> Vec<usize> {
    match response {
        ZkResponse::Data(_, stat) => vec![stat.version as usize],
        ZkResponse::Names(names) => vec![names.len()],
        ZkResponse::Children(names, stat) => {
            vec![names.len(), stat.children as usize, stat.cversion as usize]
        }
        ZkResponse::Multi(steps) => {
            let counts = steps.iter().flat_map(|step| match step {
                Applied(_, response) => commits_shown(response),
                Refused(_) => Vec::new(),
            });
            counts.collect()
        }
        _ => Vec::new(),
    }
}
