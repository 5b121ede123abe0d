//! The cases of counters, members, configuration, services and topics.

use caucus_cancellation::TrialResult;
use caucus_recipes::config::{self, Edit, Path, Publication};
use caucus_recipes::members::{self, Joining};
use caucus_recipes::services::{self, Health, Instance, Status};
use caucus_recipes::topics::{self, Message, StartOffset, TopicGeneration};
use caucus_recipes::{Written, counters};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::client::{TTL_S, TrialClient, WAIT, succeeded};
use crate::scene::deadline;

cases![
    update_counter,
    join_group,
    update_member_and_leave,
    publish_config,
    register_instance,
    register_instance_again,
    send_heartbeat,
    deregister_instance,
    publish_message,
    fetch_and_acknowledge,
    remove_topic,
];

/// The ID of the member, the instance or the consumer.
const ID: &str = "one";
pub(super) const PLAIN_INSTANCE: &str = r#"{"address": "host", "port": 1, "ttl": 600}"#;
/// No node of the simulator runs health checks.
const CHECKED_INSTANCE: &str = r#"{"address": "host", "port": 1, "ttl": 600, "critical_after": 600,
    "check": {"tcp": 1, "interval": 60}}"#;

async fn update_counter(client: TrialClient) -> TrialResult {
    let (accessor, name) = client.object();
    let request = async {
        counters::allocate(accessor, name, 2, None, None, deadline()).await?;
        counters::set(accessor, name, 5, None, None, deadline()).await?;
        counters::read(accessor, name, deadline()).await
    };
    succeeded(client.trial.abandon(request).await)
}

/// Joins a group, and returns the member's lease.
pub(super) async fn join(client: &TrialClient) -> TrialResult<u64> {
    let (accessor, name) = client.object();
    let joining = Joining {
        id: Some(ID.to_owned()),
        metadata: Written::default(),
        ttl_s: TTL_S,
        lease: None,
    };
    let (member, _) = members::join(accessor, name, &joining, None, deadline()).await?;
    Ok(member.lease)
}

async fn join_group(client: TrialClient) -> TrialResult {
    let request = join(&client);
    succeeded(client.trial.abandon(request).await)
}

async fn update_member_and_leave(client: TrialClient) -> TrialResult {
    let (accessor, name) = client.object();
    let (lease, metadata) = (join(&client).await?, Written::default());
    client.put_both(lease).await?;
    let request = async {
        members::change(accessor, name, ID, None, &metadata, None, deadline()).await?;
        members::leave(accessor, name, ID, None, None, deadline()).await
    };
    succeeded(client.trial.abandon(request).await)
}

pub(super) fn config_path(client: &TrialClient) -> Path {
    Path::parse(&format!("{}/value", client.trial.name)).expect("a valid path")
}

pub(super) async fn set_config(client: &TrialClient) -> TrialResult {
    let edit = Edit::Set("1".into(), "text/plain".to_owned());
    let publication = Publication {
        edits: vec![(config_path(client), edit, None)],
        ..Publication::default()
    };
    config::publish(&client.accessor, &publication, None, deadline()).await?;
    Ok(())
}

async fn publish_config(client: TrialClient) -> TrialResult {
    set_config(&client).await?;
    let request = set_config(&client);
    succeeded(client.trial.abandon(request).await)
}

fn health(status: Status) -> Health {
    let note = String::new();
    Health { status, note }
}

pub(super) async fn register(client: &TrialClient, instance: &str) -> TrialResult {
    let (accessor, name) = client.object();
    let instance: Instance = serde_json::from_str(instance)?;
    let health = health(Status::Passing);
    services::register(
        accessor,
        name,
        ID,
        &instance,
        Some(&health),
        None,
        deadline(),
    )
    .await?;
    Ok(())
}

async fn register_instance(client: TrialClient) -> TrialResult {
    let request = register(&client, CHECKED_INSTANCE);
    succeeded(client.trial.abandon(request).await)
}

async fn register_instance_again(client: TrialClient) -> TrialResult {
    register(&client, CHECKED_INSTANCE).await?;
    let request = register(&client, CHECKED_INSTANCE);
    succeeded(client.trial.abandon(request).await)
}

async fn send_heartbeat(client: TrialClient) -> TrialResult {
    let (accessor, name) = client.object();
    register(&client, PLAIN_INSTANCE).await?;
    let health = health(Status::Critical);
    let request = services::heartbeat(accessor, name, ID, &health, None, deadline());
    succeeded(client.trial.abandon(request).await)
}

async fn deregister_instance(client: TrialClient) -> TrialResult {
    let (accessor, name) = client.object();
    register(&client, CHECKED_INSTANCE).await?;
    let request = services::deregister(accessor, name, ID, None, deadline());
    succeeded(client.trial.abandon(request).await)
}

pub(super) async fn publish(client: &TrialClient) -> TrialResult {
    let (accessor, name) = client.object();
    topics::publish(accessor, name, vec![Message::default()], None, deadline()).await?;
    Ok(())
}

async fn publish_message(client: TrialClient) -> TrialResult {
    let request = publish(&client);
    succeeded(client.trial.abandon(request).await)
}

/// The second fetch waits. The last call needs the consumer's latch, which a cancelled call must not keep.
async fn fetch_and_acknowledge(client: TrialClient) -> TrialResult {
    let (accessor, name) = client.object();
    publish(&client).await?;
    topics::create_consumer(accessor, name, ID, StartOffset::First, true, deadline()).await?;
    let (member, stop) = ((ID, 1, WAIT * 100), CancellationToken::new());
    let timeout = accessor.options().timeout;
    let fetch = |until: Instant| topics::fetch(accessor, name, ID, member, (until, &stop), timeout);
    let request = async {
        fetch(Instant::now()).await?;
        topics::ack(accessor, name, ID, (0, 1), TopicGeneration::ANY, deadline()).await?;
        fetch(Instant::now() + WAIT).await
    };
    succeeded(client.trial.abandon(request).await)?;
    topics::seek(accessor, name, ID, 0, TopicGeneration::ANY, deadline()).await?;
    Ok(())
}

async fn remove_topic(client: TrialClient) -> TrialResult {
    let (accessor, name) = client.object();
    publish(&client).await?;
    let request = topics::remove(accessor, name, deadline());
    succeeded(client.trial.abandon(request).await)
}
