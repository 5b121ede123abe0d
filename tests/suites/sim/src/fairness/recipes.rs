//! The probes of the recipes, and the clients that contend with them.

use bytes::Bytes;
use caucus_api::shard::Record;
use caucus_recipes::Freshness;
use caucus_recipes::config::{
    self, ConfigWatch, Edit, Path, Publication, ReadPoint, VersionPolicy, schema,
};
use caucus_recipes::elections::{self, Candidacy, Observer};
use caucus_recipes::locks::{self, AcquireOptions, HeldEntry, LockKind};
use caucus_recipes::members::{self, Joining, MemberWatch};
use caucus_recipes::services::{
    self, Health, Instance, RegistryScan, RegistryWatch, ServiceWatch, Status,
};
use caucus_recipes::topics::{self, Message, Policy, StartOffset, Subscription, TopicGeneration};
use caucus_recipes::{Written, barriers, counters};
use caucus_ring::Revision;
use tokio::time::{Duration, Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::prober::{POLL_INTERVAL, ProbeScript, Prober, probe};
use crate::scene::put;

/// The name of the objects that the load uses too.
const SHARED: &str = "shared";
/// The name of the objects that a probe removes.
const OWN: &str = "own";
/// Paths in several namespaces, and therefore in several groups. The load contends for the first.
const PATHS: [&str; 4] = ["d/x", "c/x", "b/x", "a/x"];
/// No lease or fetched message expires during the phase.
const TTL_S: u64 = 3600;
pub(super) const CONTENDERS: usize = 20;

pub(super) const SCRIPTS: &[ProbeScript] = &[
    |client| Box::pin(use_barrier(client)),
    |client| Box::pin(write_config(client)),
    |client| Box::pin(read_config(client)),
    |client| Box::pin(read_schemas(client)),
    |client| Box::pin(use_counter(client)),
    |client| Box::pin(use_election(client)),
    |client| Box::pin(use_lock(client)),
    |client| Box::pin(use_members(client)),
    |client| Box::pin(use_service(client)),
    |client| Box::pin(use_topic(client)),
    |client| Box::pin(use_consumer(client)),
];

pub(super) async fn prepare(client: &Prober) -> Option<()> {
    publish_config(client, &PATHS[..1]).await?;
    publish_messages(client, SHARED).await?;
    probe!(
        client,
        topics::create_consumer(SHARED, SHARED, StartOffset::First, true)
    )
    .map(drop)
}

/// Runs one round of a client of the load. Consecutive numbers are on different hosts, and 0 and 5 share a router.
pub(super) async fn contend(client: &Prober, number: usize) -> Option<()> {
    match number {
        0 | 5 => publish_config(client, &PATHS[..1]).await.map(drop),
        1 => publish_config(client, &PATHS).await.map(drop),
        2 | 3 => {
            let held = acquire(client, LockKind::Read).await?;
            sleep(POLL_INTERVAL).await;
            probe!(client, locks::release(SHARED, &held.key, held.token, None)).map(drop)
        }
        4 => probe!(client, counters::add(SHARED, 1, None, None)).map(drop),
        6 | 7 => register(client, SHARED).await,
        8 => {
            sleep(POLL_INTERVAL).await;
            publish_messages(client, SHARED).await.map(drop)
        }
        _ => consume(client, &number.to_string()).await,
    }
}

fn path(text: &str) -> Path {
    Path::parse(text).expect("the path is valid")
}

async fn publish_config(client: &Prober, paths: &[&str]) -> Option<Revision> {
    let mut publication = Publication::default();
    for text in paths {
        let edit = Edit::Set(Bytes::from("1"), String::new());
        publication.edits.push((path(text), edit, None));
    }
    Some(probe!(client, config::publish(&publication, None))?.revision)
}

async fn write_config(client: Prober) -> Option<()> {
    let path = path(PATHS[0]);
    probe!(
        client,
        config::set_policy(path.namespace(), &VersionPolicy::default())
    );
    probe!(client, schema::delete(&path, None));
    let after = probe!(client.granted())?;
    let mut watch = probe!(client, ConfigWatch::open(&path, after))?;
    publish_config(&client, &PATHS).await?;
    client.request("ConfigWatch::next", watch.next()).await?;
    Some(())
}

async fn read_config(client: Prober) -> Option<()> {
    let (value, layers) = (path(PATHS[0]), [path("d/"), path("a/")]);
    let point = ReadPoint::default();
    probe!(client, config::policy(value.namespace(), point));
    probe!(client, config::list(&layers[0], None, 10, point));
    probe!(client, config::effective(&layers, point));
    probe!(client, schema::list(&layers[0], None, 10));
    let version = probe!(client, config::get(&value, point))?.0?.meta?.version;
    probe!(client, config::version(&value, version, point));
    probe!(client, config::history(&value, version, 10, point)).map(drop)
}

/// The path has no schema, because the validator's thread would make a run nondeterministic.
async fn read_schemas(client: Prober) -> Option<()> {
    let path = path(PATHS[0]);
    let lookup = async {
        match schema::get(&client.accessor, &path, client.deadline()).await {
            Err(config::Error::NoSchema(_)) => Ok(()),
            result => result.map(drop),
        }
    };
    client.request("schema::get", lookup).await;
    probe!(client, schema::validate(&path, Record::default())).map(drop)
}

async fn use_barrier(client: Prober) -> Option<()> {
    probe!(client, barriers::close(OWN, None));
    probe!(client, barriers::show(OWN));
    probe!(client, barriers::open(OWN, None))?;
    probe!(client, barriers::wait(OWN, client.deadline()));
    let party = probe!(
        client,
        barriers::enter(OWN, (1, TTL_S), None, client.deadline())
    )?;
    probe!(
        client,
        barriers::leave(OWN, (&party.key, party.token), client.deadline())
    )
    .map(drop)
}

async fn use_counter(client: Prober) -> Option<()> {
    probe!(client, counters::set(SHARED, 1, None, None));
    probe!(client, counters::add(SHARED, 1, None, None));
    probe!(client, counters::allocate(SHARED, 10, None, None));
    probe!(client, counters::read(SHARED));
    probe!(client, counters::remove(SHARED, None, None)).map(drop)
}

async fn use_election(client: Prober) -> Option<()> {
    let queue = elections::queue(OWN);
    let candidacy = Candidacy {
        ttl_s: TTL_S,
        wait: None,
        value: Bytes::new(),
        content_type: String::new(),
        lease: None,
    };
    let mut observer = probe!(client, Observer::begin(&queue))?;
    let held = probe!(client, elections::campaign(OWN, &candidacy, None))?;
    client.request("Observer::next", observer.next()).await;
    let leader = (&held.key, held.token);
    probe!(client, elections::proclaim(OWN, leader, put(1), None));
    probe!(client, elections::show(OWN));
    probe!(client, elections::leader(&queue));
    probe!(client, elections::resign(OWN, leader, None)).map(drop)
}

async fn acquire(client: &Prober, kind: LockKind) -> Option<HeldEntry> {
    let options = AcquireOptions {
        kind,
        ttl_s: TTL_S,
        delay_s: 0,
        wait: client.bound(),
        owner: String::new(),
        lease: None,
    };
    probe!(client, locks::acquire(SHARED, &options, None))
}

async fn use_lock(client: Prober) -> Option<()> {
    let held = acquire(&client, LockKind::Write).await?;
    probe!(client, locks::check(SHARED, &held.key, held.token));
    probe!(client, locks::release(SHARED, &held.key, held.token, None))?;
    let held = acquire(&client, LockKind::Read).await?;
    probe!(client, locks::show(SHARED));
    probe!(client, locks::force(SHARED, held.lease)).map(drop)
}

async fn use_members(client: Prober) -> Option<()> {
    let joining = Joining {
        id: Some(OWN.to_owned()),
        metadata: Written::default(),
        ttl_s: TTL_S,
        lease: None,
    };
    let mut watch = probe!(client, MemberWatch::open(OWN))?;
    probe!(client, members::join(OWN, &joining, None))?;
    client.request("MemberWatch::next", watch.next()).await;
    probe!(
        client,
        members::change(OWN, OWN, None, &joining.metadata, None)
    );
    probe!(client, members::list(OWN));
    probe!(client, members::leave(OWN, OWN, None, None)).map(drop)
}

fn health(status: Status) -> Health {
    let note = String::new();
    Health { status, note }
}

async fn register(client: &Prober, id: &str) -> Option<()> {
    let instance = Instance {
        address: "instance.example".to_owned(),
        port: 80,
        tags: Vec::new(),
        metadata: Written::default(),
        ttl: TTL_S,
        critical_after: None,
        check: None,
        options: services::InstanceOptions::default(),
    };
    let health = health(Status::Passing);
    probe!(
        client,
        services::register(SHARED, id, &instance, Some(&health), None)
    )
    .map(drop)
}

async fn use_service(client: Prober) -> Option<()> {
    register(&client, SHARED).await;
    let mut watch = probe!(client, ServiceWatch::open(SHARED, Freshness::Latest))?;
    let after = probe!(client.granted())?;
    let mut registry = probe!(client, RegistryWatch::open(after))?;
    register(&client, OWN).await?;
    client.request("RegistryWatch::next", registry.next()).await;
    drop(registry);
    client
        .request("ServiceWatch::changed", watch.changed())
        .await;
    probe!(
        client,
        services::heartbeat(SHARED, OWN, &health(Status::Warning), None)
    );
    probe!(
        client,
        services::set_maintenance(SHARED, OWN, Some(""), None)
    );
    probe!(client, services::show(SHARED, Freshness::Latest));
    probe!(
        client,
        services::show_instance(SHARED, OWN, Freshness::Latest)
    );
    probe!(client, RegistryScan::serializable());
    probe!(
        client,
        RegistryScan::open(Some(SHARED), Freshness::Serializable)
    );
    let mut scan = probe!(client, RegistryScan::latest(None))?;
    client
        .request("RegistryScan::next", scan.next(client.deadline()))
        .await;
    probe!(client, services::deregister(SHARED, OWN, None)).map(drop)
}

/// Returns the offset of the first message.
async fn publish_messages(client: &Prober, topic: &str) -> Option<u64> {
    let messages = vec![Message::default(); 20];
    Some(probe!(client, topics::publish(topic, messages, None))?.first)
}

async fn use_topic(client: Prober) -> Option<()> {
    let policy = Policy {
        messages_max: Some(1_000_000),
        bytes_max: None,
        age_seconds_max: None,
    };
    probe!(client, topics::set_policy(SHARED, &policy, None));
    probe!(client, topics::show(SHARED));
    probe!(
        client,
        topics::page(
            SHARED,
            StartOffset::First,
            TopicGeneration::ANY,
            (10, 1 << 20)
        )
    );
    publish_messages(&client, OWN).await?;
    probe!(
        client,
        topics::create_consumer(OWN, OWN, StartOffset::First, false)
    )?;
    probe!(client, topics::unacknowledged(OWN, OWN, (10, 1 << 20)));
    probe!(client, topics::deleted());
    probe!(client, topics::remove_consumer(OWN, OWN));
    probe!(client, topics::remove(OWN)).map(drop)
}

async fn consume(client: &Prober, member: &str) -> Option<()> {
    let (claim, stop) = (
        (member, 1, Duration::from_secs(TTL_S)),
        CancellationToken::new(),
    );
    let fetch = topics::fetch(
        &client.accessor,
        SHARED,
        SHARED,
        claim,
        (Instant::now(), &stop),
        client.accessor.options().timeout,
    );
    let fetched = client.request("topics::fetch", fetch).await?;
    for message in fetched.messages {
        let offsets = (message.offset, message.offset + 1);
        probe!(
            client,
            topics::ack(SHARED, SHARED, offsets, message.generation)
        )?;
    }
    Some(())
}

async fn use_consumer(client: Prober) -> Option<()> {
    consume(&client, OWN).await;
    probe!(client, topics::consumer(SHARED, SHARED));
    probe!(client, topics::consumers(SHARED));
    let mut subscription = probe!(client, Subscription::open(SHARED, StartOffset::Last))?;
    let offset = publish_messages(&client, SHARED).await?;
    client
        .request("Subscription::next", subscription.next())
        .await;
    probe!(
        client,
        topics::seek(SHARED, SHARED, offset, TopicGeneration::ANY)
    )
    .map(drop)
}
