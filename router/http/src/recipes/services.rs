//! The HTTP API of the service registry.

mod instance;

use caucus_http_types::names::ServiceNames;
use caucus_http_types::services::{
    self as shown, InstanceChanges, InstanceMaintenance, InstanceSnapshot, Instances,
    ServiceHeartbeat, ServiceMaintenance, ServiceMessage, ServiceRegister, ServiceStatus,
};
use caucus_recipes::services::discovery::warnings;
use caucus_recipes::services::{self, Error, Health, ServiceWatch, Status};
use http::HeaderValue;

use self::instance::{TEXT_BYTES_MAX, requested_instance, shown_instance};
use crate::call::{HttpCall, TIMEOUT, check_length};
use crate::condition;
use crate::frames::{self, Frames, MessageSource};
use crate::openapi::{self, Operation};
use crate::problem::{Code, Problem};
use crate::recipes::listing;
use crate::reply::{self, FullResponse, Reply, Streamed};
use crate::serializable::freshness;

const SERVICE: &str = "/v1/services/{service}";
const INSTANCE: &str = "/v1/services/{service}/{instance}";
const MAINTENANCE: &str = "/v1/services/{service}/{instance}/maintenance";
/// The parameters and the errors of a write that can be restricted to one registration.
const OWNER_PARAMS: &[&str] = &["timeout", "registered"];
const OWNER_ERRORS: &[Code] = &[Code::InstanceNotFound, Code::ConditionFailed];

const HIDDEN_ID: &str = "an instance with the ID `watch` cannot be read alone, because its path opens the service's watch";

pub(crate) fn operations() -> Vec<Operation> {
    let (beat, watch) = (
        "/v1/services/{service}/{instance}/heartbeat",
        "/v1/services/{service}/watch",
    );
    vec![
        listing::operation::<ServiceNames>("list_services", "/v1/services", "service"),
        openapi::get(
            "list_instances",
            SERVICE,
            "Lists the instances of a service",
        )
        .handler(list)
        .query(&["timeout", "healthy", "tag", "consistency"]),
        openapi::get(
            "watch_instances",
            watch,
            "Streams the instances of a service",
        )
        .handler(self::watch)
        .query(&["timeout", "changes", "consistency"])
        .streams_of::<ServiceMessage>(),
        openapi::get("get_instance", INSTANCE, "Returns an instance")
            .handler(get)
            .query(&["timeout", "consistency"])
            .fails(&[Code::InstanceNotFound]),
        openapi::put("register_instance", INSTANCE, "Registers an instance")
            .conditional()
            .handler(register)
            .query(TIMEOUT)
            .takes::<ServiceRegister>()
            .example(serde_json::json!({ "address": "127.0.0.1", "port": 7400, "tags": ["blue"] }))
            .done(),
        openapi::delete("remove_instance", INSTANCE, "Removes an instance")
            .handler(deregister)
            .query(OWNER_PARAMS)
            .done()
            .fails(OWNER_ERRORS),
        openapi::post("heartbeat", beat, "Sends a heartbeat for an instance")
            .preconditions(openapi::PreconditionUse::Existing)
            .repeated()
            .handler(heartbeat)
            .query(OWNER_PARAMS)
            .more("With `registered`, an instance in maintenance receives status 200 and that maintenance.")
            .takes::<ServiceHeartbeat>()
            .returns::<InstanceMaintenance>(200)
            .done()
            .fails(OWNER_ERRORS),
        openapi::put("start_maintenance", MAINTENANCE, "Starts a maintenance")
            .preconditions(openapi::PreconditionUse::Existing)
            .handler(start_maintenance)
            .query(OWNER_PARAMS)
            .takes::<ServiceMaintenance>()
            .done()
            .fails(OWNER_ERRORS),
        openapi::delete("end_maintenance", MAINTENANCE, "Ends a maintenance")
            .handler(end_maintenance)
            .query(OWNER_PARAMS)
            .done()
            .fails(OWNER_ERRORS),
    ]
}

fn status(requested: ServiceStatus) -> Status {
    match requested {
        ServiceStatus::Passing => Status::Passing,
        ServiceStatus::Warning => Status::Warning,
        ServiceStatus::Critical => Status::Critical,
    }
}

/// Parses `registered`, which restricts a request to the registration with that revision.
fn registered(call: &HttpCall<'_>) -> Result<Option<u64>, Problem> {
    let revision = call.params.number("registered", 1..=usize::MAX >> 1)?;
    Ok(revision.map(|revision| revision as u64))
}

async fn register(
    mut call: HttpCall<'_>,
    service: &str,
    id: &str,
) -> Result<FullResponse, Problem> {
    let (requested, _) = call.json::<ServiceRegister>().await?;
    let health = requested.status.map(|named| Health {
        status: status(named),
        note: String::new(),
    });
    let (instance, health) = (requested_instance(requested)?, health.as_ref());
    let (accessor, deadline) = (call.accessor, call.deadline);
    let must_exist = condition::required_existence(condition::of_write(&call.parts.headers)?)?;
    let revision = services::register(
        accessor, service, id, &instance, health, must_exist, deadline,
    )
    .await?;
    let revision = revision.ok_or_else(|| condition::wrong_existence(must_exist == Some(false)))?;
    let mut response = reply::done_at(revision);
    let is_hidden = (id == "watch").then(|| HIDDEN_ID.to_owned());
    for warning in warnings(service, &instance).into_iter().chain(is_hidden) {
        let warning = HeaderValue::try_from(warning).expect("a warning is printable ASCII");
        response.headers_mut().append("caucus-warning", warning);
    }
    Ok(response)
}

async fn deregister(call: HttpCall<'_>, service: &str, id: &str) -> Result<FullResponse, Problem> {
    let (accessor, registered, deadline) = (call.accessor, registered(&call)?, call.deadline);
    let revision = services::deregister(accessor, service, id, registered, deadline).await?;
    Ok(reply::done_at(revision))
}

async fn start_maintenance(
    mut call: HttpCall<'_>,
    service: &str,
    id: &str,
) -> Result<FullResponse, Problem> {
    let (accessor, registered, deadline) = (call.accessor, registered(&call)?, call.deadline);
    let (ServiceMaintenance { reason }, _) = call.json().await?;
    check_length("reason", reason.len(), TEXT_BYTES_MAX)?;
    let reason = Some(reason.as_str());
    let set = services::set_maintenance(accessor, service, id, reason, registered, deadline);
    Ok(reply::done_at(set.await?))
}

async fn end_maintenance(
    call: HttpCall<'_>,
    service: &str,
    id: &str,
) -> Result<FullResponse, Problem> {
    let (accessor, registered, deadline) = (call.accessor, registered(&call)?, call.deadline);
    let ended = services::set_maintenance(accessor, service, id, None, registered, deadline);
    Ok(reply::done_at(ended.await?))
}

async fn get(
    call: HttpCall<'_>,
    service: &str,
    id: &str,
) -> Result<Reply<shown::Instance>, Problem> {
    let freshness = freshness(call.params)?;
    let (found, revision) =
        services::show_instance(call.accessor, service, id, freshness, call.deadline).await?;
    let found = found.ok_or(Error::NotFound)?;
    Ok(Reply::at(revision, &shown_instance(found)))
}

async fn heartbeat(
    mut call: HttpCall<'_>,
    service: &str,
    id: &str,
) -> Result<FullResponse, Problem> {
    let (accessor, registered, deadline) = (call.accessor, registered(&call)?, call.deadline);
    let (requested, _) = call.json::<ServiceHeartbeat>().await?;
    check_length("note", requested.note.len(), TEXT_BYTES_MAX)?;
    let health = Health {
        status: requested.status.map_or(Status::Passing, status),
        note: requested.note,
    };
    let (maintenance, revision) =
        services::heartbeat(accessor, service, id, &health, registered, deadline).await?;
    // A heartbeat without `registered` always receives status 204.
    let Some(maintenance) = maintenance.filter(|_| registered.is_some()) else {
        return Ok(reply::done_at(revision));
    };
    let shown = InstanceMaintenance {
        maintenance: maintenance.reason,
        maintenance_by_operator: !maintenance.is_owned,
    };
    Ok(Reply::at(revision, &shown).into())
}

async fn list(call: HttpCall<'_>, service: &str) -> Result<Reply<Instances>, Problem> {
    let healthy = call.params.flag("healthy")?;
    let tag = call.params.text("tag")?;
    let freshness = freshness(call.params)?;
    let (mut all, revision) =
        services::show(call.accessor, service, freshness, call.deadline).await?;
    all.retain(|found| !healthy || found.health.status != Status::Critical);
    if let Some(tag) = tag {
        all.retain(|found| found.instance.tags.iter().any(|has| has == tag));
    }
    let instances = all.into_iter().map(shown_instance).collect();
    Ok(Reply::at(revision, &Instances { instances }))
}

async fn watch(call: HttpCall<'_>, service: &str) -> Result<Streamed, Problem> {
    let sends_changes = call.params.flag("changes")?;
    let freshness = freshness(call.params)?;
    let watch = ServiceWatch::open(call.accessor, service, freshness, call.deadline).await?;
    let mut frames = Frames::requested(call.parts);
    write_all(&mut frames, &watch);
    Ok(frames::respond(
        frames,
        None,
        call.shutdown,
        call.accessor.until_unreadable_or_lapsed(),
        InstanceStream {
            watch,
            sends_changes,
        },
    ))
}

fn write_all(frames: &mut Frames, watch: &ServiceWatch) {
    frames.shared(watch.results(), "instances", |frames| {
        let (instances, revision) = watch.instances();
        let message = ServiceMessage::Instances(InstanceSnapshot {
            instances: instances.into_iter().map(shown_instance).collect(),
            revision: revision.0,
        });
        frames.send(Some(revision.0), &message);
    });
}

struct InstanceStream {
    watch: ServiceWatch,
    /// Whether the messages after the first contain only the changed instances.
    sends_changes: bool,
}

impl MessageSource for InstanceStream {
    async fn next(&mut self, frames: &mut Frames) -> Result<(), Problem> {
        let change = self.watch.changed().await?;
        if !self.sends_changes {
            write_all(frames, &self.watch);
            return Ok(());
        }
        frames.shared(self.watch.results(), "changed", |frames| {
            let (updated, removed) = self.watch.difference(&change);
            let revision = self.watch.revision().0;
            let message = ServiceMessage::Changed(InstanceChanges {
                instances: updated.into_iter().map(shown_instance).collect(),
                removed,
                revision,
            });
            frames.send(Some(revision), &message);
        });
        Ok(())
    }
}
