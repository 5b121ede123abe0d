//! `GET /v1/discovery/prometheus`: service instances or nodes in the format of Prometheus' HTTP service discovery.

use std::collections::BTreeMap;

use caucus_access::Accessor;
use caucus_accounts::ClusterPrivilege;
use caucus_http_admin::operator::no_map;
use caucus_http_types::services::TargetGroup;
use caucus_recipes::services::probe::{host, is_checkable};
use caucus_recipes::services::{Instance, RegistryScan, Status};
use caucus_ring::Node;
use http::StatusCode;
use serde_json::value::RawValue;
use tokio::time::Instant;

use crate::call::{HttpCall, require};
use crate::openapi::{self, Operation, text, word};
use crate::params::{Params, impossible};
use crate::problem::{Code, Problem, invalid};
use crate::reply::{self, FullResponse};
use crate::serializable::freshness;

const LABEL_PREFIX: &str = "__meta_caucus_";
/// The format has no pagination, so the size of a response needs a limit.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

pub(super) fn operations() -> Vec<Operation> {
    let summary = "Lists scrape targets for Prometheus";
    vec![
        openapi::get(
            "list_prometheus_targets",
            "/v1/discovery/prometheus",
            summary,
        )
        .handler(list)
        .long()
        .query(&[
            "source",
            "service",
            "tag",
            "healthy",
            "port",
            "consistency",
            "timeout",
        ])
        .param(
            "source",
            word("services nodes"),
            "the kind of targets; the default is `services`",
        )
        .param("service", text(), "only the instances of this service")
        .param(
            "port",
            openapi::range(1..=65_535),
            "a port that replaces the port of every target",
        )
        .fails(&[Code::BadName])
        .returns::<Vec<TargetGroup>>(200),
    ]
}

async fn list(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    let (accessor, params, deadline) = (call.accessor, call.params, call.deadline);
    let mut targets = Targets {
        body: vec![b'['],
        port: params.number("port", 1..=65_535)?,
    };
    match params.text("source")? {
        None | Some("services") => add_services(&mut targets, accessor, params, deadline).await?,
        Some("nodes") => add_nodes(&mut targets, accessor, params, deadline).await?,
        Some(_) => return Err(impossible("source", "`services` or `nodes`")),
    }
    targets.body.push(b']');
    Ok(reply::json(StatusCode::OK, targets.body))
}

async fn add_services(
    targets: &mut Targets,
    accessor: &Accessor,
    params: &Params<'_>,
    deadline: Instant,
) -> Result<(), Problem> {
    let (service, tag) = (params.text("service")?, params.text("tag")?);
    let only_healthy = params.flag("healthy")?;
    service.map(crate::call::check_name).transpose()?;
    let scan = RegistryScan::open(accessor, service, freshness(params)?, deadline).await?;
    let add = |name, instance: &Instance, status| {
        if tag.is_none_or(|tag| instance.tags.iter().any(|has| has == tag))
            && (!only_healthy || status != Status::Critical)
            && is_checkable(&instance.address)
        {
            let labels = instance_labels(name, instance, status);
            targets.push(&instance.address, &instance.port.to_string(), labels)?;
        }
        Ok(())
    };
    scan.for_each_instance(deadline, add).await
}

/// Lists the nodes of the cached cluster map, so that monitoring continues without a quorum.
async fn add_nodes(
    targets: &mut Targets,
    accessor: &Accessor,
    params: &Params<'_>,
    deadline: Instant,
) -> Result<(), Problem> {
    require(accessor, ClusterPrivilege::Status, deadline).await?;
    // The cached map satisfies `serializable`, and no other value.
    if params.get("consistency").is_some() && !params.wants_serializable() {
        return Err(impossible(
            "consistency",
            "`serializable` with `source=nodes`",
        ));
    }
    let mut filters = ["service", "tag", "healthy"].into_iter();
    if let Some(filter) = filters.find(|name| params.get(name).is_some()) {
        return Err(invalid(format!(
            "`{filter}` cannot be combined with `source=nodes`"
        )));
    }
    for node in accessor.map().ok_or_else(no_map)?.nodes() {
        if let Some((address, port)) = node.client_address.rsplit_once(':') {
            targets.push(address, port, node_labels(node))?;
        }
    }
    Ok(())
}

/// Label values by name, without [`LABEL_PREFIX`].
type Labels = BTreeMap<String, String>;

fn node_labels(node: &Node) -> Labels {
    let roles = node.roles.to_string().replace('+', ",");
    Labels::from([
        ("node_id".into(), node.id.0.to_string()),
        ("node_zone".into(), node.zone.clone()),
        ("node_roles".into(), format!(",{roles},")),
    ])
}

fn instance_labels((service, id): (String, String), instance: &Instance, status: Status) -> Labels {
    let mut labels = Labels::from([
        ("service".into(), service),
        ("service_id".into(), id),
        ("health".into(), status.name().to_owned()),
        ("tags".into(), format!(",{},", instance.tags.join(","))),
        ("weight".into(), instance.options.weight().to_string()),
    ]);
    if instance.options.maintenance.is_some() {
        labels.insert("maintenance".into(), "true".into());
    }
    // Raw values preserve the digits of numbers.
    let metadata: BTreeMap<String, &RawValue> =
        serde_json::from_str(instance.metadata.get()).unwrap_or_default();
    for (name, value) in metadata {
        let value = value.get();
        if value != "null" && !value.starts_with(['{', '[']) {
            // One invalid label name would make Prometheus reject the whole response.
            let name = name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
            let value = serde_json::from_str(value).unwrap_or_else(|_| value.to_owned());
            labels.insert(format!("metadata_{name}"), value);
        }
    }
    labels
}

/// An unfinished JSON array with one target group per target.
struct Targets {
    body: Vec<u8>,
    /// The port that replaces the port of every target.
    port: Option<usize>,
}

impl Targets {
    fn push(&mut self, address: &str, port: &str, labels: Labels) -> Result<(), Problem> {
        let port = self.port.map_or(port.to_owned(), |port| port.to_string());
        let target = match host(address) {
            ipv6 if ipv6.contains(':') => format!("[{ipv6}]:{port}"),
            host => format!("{host}:{port}"),
        };
        if self.body.len() > 1 {
            self.body.push(b',');
        }
        let prefixed = |(name, value)| (format!("{LABEL_PREFIX}{name}"), value);
        let group = TargetGroup {
            targets: vec![target],
            labels: labels.into_iter().map(prefixed).collect(),
        };
        serde_json::to_writer(&mut self.body, &group).expect("a body has only string keys");
        if self.body.len() > RESPONSE_BYTES_MAX {
            let limit = RESPONSE_BYTES_MAX >> 20;
            return Err(invalid(format!(
                "the targets exceed {limit} MiB; select fewer with `service` or `tag`"
            )));
        }
        Ok(())
    }
}
