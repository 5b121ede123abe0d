//! The stored objects, and the conditional writes that change them.

use bytes::Bytes;
use caucus_etcd_wire::OpRequest;
use futures::{StreamExt as _, TryStreamExt as _};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::api_server::ApiServer;
use super::client::{Client, ConditionalWrite, delete, put, within};
use super::model::{self, BUSY_KINDS, KINDS, KubernetesModel, ObjectKind};
use super::run::KubernetesRun;
use crate::error::RequestFailure;

const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
const PRELOAD_CONCURRENCY: usize = 6;
/// Objects per transaction of the preload. The largest objects stay below etcd's request limit of 1.5 MiB.
const PRELOAD_BATCH: usize = 64;
const EVENTS_PER_LEASE: usize = 1_000;

/// The last known state of an object.
#[derive(Default)]
struct ObjectState {
    generation: i64,
    /// The revision of the last change; 0 if the object does not exist.
    mod_revision: i64,
}

/// All objects that receive writes. A write holds its object's lock, because it needs the revision of the previous write.
pub(super) struct Objects {
    pods: Vec<Mutex<ObjectState>>,
    nodes: Vec<Mutex<ObjectState>>,
    leases: Vec<Mutex<ObjectState>>,
    /// The current lease for events, and the number of events that can still be attached to it.
    event_lease: Mutex<(i64, usize)>,
}

impl Objects {
    /// Writes the initial objects of all kinds.
    pub(super) async fn preload(
        servers: &[ApiServer],
        prefix: &str,
        model: &KubernetesModel,
    ) -> Result<Objects, RequestFailure> {
        let load = |kind: ObjectKind, count: usize, bytes: usize| {
            let batches = (0..count.div_ceil(PRELOAD_BATCH)).map(move |batch| async move {
                let client = &servers[batch % servers.len()].client;
                let indexes = batch * PRELOAD_BATCH..count.min((batch + 1) * PRELOAD_BATCH);
                let create = |index| put(&kind.key(prefix, index, 0), bytes, 0);
                let mod_revision = client.batch(indexes.clone().map(create)).await?;
                let object = |_| {
                    Mutex::new(ObjectState {
                        generation: 0,
                        mod_revision,
                    })
                };
                Ok::<_, RequestFailure>(indexes.map(object).collect::<Vec<_>>())
            });
            let batches = futures::stream::iter(batches).buffered(PRELOAD_CONCURRENCY);
            batches.try_concat()
        };
        let quiet = (BUSY_KINDS..KINDS)
            .map(|kind| load(ObjectKind(kind), model::QUIET_OBJECTS, model::QUIET_BYTES));
        futures::future::try_join_all(quiet).await?;
        Ok(Objects {
            pods: load(ObjectKind::PODS, model.pods, model::POD_BYTES).await?,
            nodes: load(ObjectKind::NODES, model.nodes, model::NODE_BYTES).await?,
            leases: load(ObjectKind::LEASES, model.nodes, model::HEARTBEAT_BYTES).await?,
            event_lease: Mutex::new((0, 0)),
        })
    }

    async fn lease_for_event(&self, client: &Client) -> Result<i64, RequestFailure> {
        let mut lease = self.event_lease.lock().await;
        if lease.1 == 0 {
            *lease = (client.grant().await?, EVENTS_PER_LEASE);
        }
        lease.1 -= 1;
        Ok(lease.0)
    }
}

/// One scheduled write.
pub(super) struct Write<'a> {
    pub(super) run: &'a KubernetesRun,
    pub(super) kind: ObjectKind,
    /// The index of this write among the writes of its kind.
    pub(super) number: usize,
    pub(super) due: Instant,
}

impl Write<'_> {
    /// Performs the write and records its result.
    pub(super) async fn perform(self) {
        let result = within(self.due, WRITE_TIMEOUT, self.change_object()).await;
        self.run.schedule.writes.record(self.due, result);
    }

    fn client(&self) -> &Client {
        &self.run.servers[self.number % self.run.servers.len()].client
    }

    async fn change_object(&self) -> Result<(), RequestFailure> {
        let (objects, cluster) = (&self.run.objects, &self.run.model);
        let node = self.number % cluster.nodes;
        let (all, (index, bytes)) = match self.kind {
            ObjectKind::PODS => (&objects.pods, cluster.pod_write(self.number)),
            ObjectKind::NODES => (&objects.nodes, (node, Some(model::NODE_BYTES))),
            ObjectKind::LEASES => (&objects.leases, (node, Some(model::HEARTBEAT_BYTES))),
            _ => return self.create_event().await,
        };
        let mut object = all[index].lock().await;
        let key = self.kind.key(self.run.prefix(), index, object.generation);
        match bytes {
            Some(bytes) => self.send(&key, &mut object, put(&key, bytes, 0)).await,
            None => {
                self.send(&key, &mut object, delete(&key)).await?;
                // The revision of the deletion makes the next name unique, also across runs.
                object.generation = std::mem::take(&mut object.mod_revision);
                Ok(())
            }
        }
    }

    async fn create_event(&self) -> Result<(), RequestFailure> {
        let run = self.run;
        let lease = run.objects.lease_for_event(self.client()).await?;
        // As in Kubernetes, the name of an event is that of its object with a unique suffix.
        let pod = run.model.scattered_pod(self.number);
        let key = self.kind.key(run.prefix(), pod, run.first_revision);
        let key = Bytes::from([&key[..], format!(".{}", self.number).as_bytes()].concat());
        let change = put(&key, model::EVENT_BYTES, lease);
        self.send(&key, &mut ObjectState::default(), change).await
    }

    async fn send(
        &self,
        key: &Bytes,
        object: &mut ObjectState,
        change: OpRequest,
    ) -> Result<(), RequestFailure> {
        let previous = object.mod_revision;
        // The event can arrive before the response.
        self.run.deliveries.expect(key.clone(), previous, self.due);
        match self.client().write(key.clone(), previous, change).await? {
            ConditionalWrite::Applied(revision) => {
                object.mod_revision = revision;
                Ok(())
            }
            ConditionalWrite::Conflict(revision) => {
                object.mod_revision = revision;
                let key = String::from_utf8_lossy(key);
                let message = format!("{key} has revision {revision}, expected {previous}");
                Err(RequestFailure::Refused(message))
            }
        }
    }
}
