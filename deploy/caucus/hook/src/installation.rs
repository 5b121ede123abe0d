//! The two objects that outlive a release, as its volumes do: the Secret with `cluster.secret`, and the ConfigMap that records the
//! creation of the cluster. A template could create neither only once, because `lookup` is empty under Argo CD.
//!
//! The pods take `cluster.create_before` from the ConfigMap. That time is past once the cluster exists, so pods that have all
//! lost their volumes do not create another cluster.

use std::time::Duration;

use caucus_cli::endpoints::connect;
use caucus_cli::fatal::Fatal;
use caucus_cli::notice;
use caucus_cli::request::get;
use caucus_tls::{ClientFiles, Secret};
use serde_json::{Value, json};
use time::UtcDateTime;
use time::format_description::well_known::Rfc3339;

use crate::kubernetes::{CLAIMS, CONFIG_MAPS, Namespace, SECRETS, STATEFUL_SETS};

/// The time in which the pods of a new release must be scheduled. It matters only if `record-creation` does not complete.
const CREATION_WINDOW: Duration = Duration::from_hours(24);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The name of a release.
#[derive(Debug, clap::Args)]
struct Release {
    /// The name of the StatefulSet. The ConfigMap is NAME-creation.
    #[arg(long, value_name = "NAME")]
    statefulset: String,
}

impl Release {
    fn record(&self) -> String {
        format!("{}-creation", self.statefulset)
    }

    /// The label is that of the volume claims, so one selector finds all that an uninstallation keeps.
    fn metadata(&self, name: &str) -> Value {
        json!({ "name": name, "labels": { "app.kubernetes.io/name": self.statefulset } })
    }
}

/// Options of `caucus hook prepare`.
#[derive(Debug, clap::Args)]
pub struct PrepareArgs {
    #[command(flatten)]
    release: Release,

    /// The number of initial pods.
    #[arg(long, value_name = "COUNT")]
    initial_pods: u32,

    /// The Secret to create if the release has never had it.
    #[arg(long, value_name = "NAME")]
    create_secret: Option<String>,
}

/// Options of `caucus hook record-creation`.
#[derive(Debug, clap::Args)]
pub struct RecordArgs {
    #[command(flatten)]
    release: Release,

    /// The comma-separated URLs of the probe ports.
    #[arg(long, required = true, value_delimiter = ',', value_name = "URL")]
    probes: Vec<String>,
}

/// Returns the data of the ConfigMap.
fn record_data(is_created: bool) -> Result<Value, Fatal> {
    let (state, window) = if is_created {
        ("created", Duration::ZERO)
    } else {
        ("pending", CREATION_WINDOW)
    };
    let deadline = (UtcDateTime::now() + window).truncate_to_second();
    let deadline = deadline.format(&Rfc3339).map_err(Fatal::failed)?;
    Ok(json!({ "state": state, "createBefore": deadline }))
}

fn is_created(record: Option<&Value>) -> bool {
    record.is_some_and(|record| record["data"]["state"] == "created")
}

pub(crate) async fn prepare(args: PrepareArgs) -> Result<(), Fatal> {
    let (namespace, release) = (Namespace::of_pod()?, &args.release);
    let installed = namespace.get(STATEFUL_SETS, &release.statefulset).await?;
    let name = release.record();
    let record = namespace.get(CONFIG_MAPS, &name).await?;
    if record.is_none() {
        // A StatefulSet without a record comes from the plain manifests or an earlier chart, and has its cluster.
        let object = json!({ "metadata": release.metadata(&name), "data": record_data(installed.is_some())? });
        namespace.create(CONFIG_MAPS, &object).await?;
    } else if installed.is_none() && is_created(record.as_ref()) {
        require_claims(&namespace, &args).await?;
    } else if installed.is_none() {
        let patch = json!({ "data": record_data(false)? });
        namespace.patch(CONFIG_MAPS, &name, &patch).await?;
    }
    let Some(secret) = &args.create_secret else {
        return Ok(());
    };
    if namespace.get(SECRETS, secret).await?.is_none() {
        let is_recorded = record.is_some_and(|record| record["data"]["secret"] == *secret);
        if is_recorded || installed.as_ref().is_some_and(has_cluster_secret) {
            return Err(Fatal::failed(format!(
                "the Secret {secret} is missing, and a new one would invalidate the certificates of all nodes and clients; create \
                 it from your copy of cluster.secret, or from /run/caucus/cluster-secret/cluster.secret in a running pod"
            )));
        }
        let file = Secret::generate().map_err(Fatal::failed)?.to_text();
        let object = json!({ "metadata": release.metadata(secret), "stringData": { "cluster.secret": file } });
        namespace.create(SECRETS, &object).await?;
        notice!("created the Secret {secret}");
    }
    let patch = json!({ "data": { "secret": secret } });
    namespace.patch(CONFIG_MAPS, &name, &patch).await
}

fn has_cluster_secret(statefulset: &Value) -> bool {
    let volumes = statefulset["spec"]["template"]["spec"]["volumes"].as_array();
    let mut volumes = volumes.into_iter().flatten();
    volumes.any(|volume| volume["name"] == "cluster-secret")
}

/// Refuses an installation whose pods would wait forever for a cluster that has no volume left.
async fn require_claims(namespace: &Namespace, args: &PrepareArgs) -> Result<(), Fatal> {
    let name = &args.release.statefulset;
    for ordinal in 1..=args.initial_pods {
        let claim = format!("data-{name}-{ordinal}");
        if namespace.get(CLAIMS, &claim).await?.is_some() {
            return Ok(());
        }
    }
    Err(Fatal::failed(format!(
        "the cluster {name} was created before, but its volume claims are missing; restore them, or permit a new and empty \
         cluster with `kubectl -n {} delete configmap {}`",
        namespace.name,
        args.release.record()
    )))
}

pub(crate) async fn record_creation(args: RecordArgs) -> Result<(), Fatal> {
    let (namespace, name) = (Namespace::of_pod()?, args.release.record());
    if is_created(namespace.get(CONFIG_MAPS, &name).await?.as_ref()) {
        return Ok(());
    }
    notice!("waiting for the cluster");
    // No node is ready before all initial nodes have registered. The Job's deadline limits the wait.
    let probes = connect(&args.probes, PROBE_TIMEOUT, &ClientFiles::default())?;
    while probes.send(&get("/readyz").fail_fast()).await.is_err() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let patch = json!({ "data": record_data(true)? });
    namespace.patch(CONFIG_MAPS, &name, &patch).await?;
    notice!("the cluster exists, and its pods will not create another one");
    Ok(())
}
