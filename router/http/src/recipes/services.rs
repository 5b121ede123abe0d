//! The HTTP API of the service registry.

use caucus_http_types::Json;
use caucus_http_types::names::ServiceNames;
use caucus_http_types::services::{
    self as shown, InstanceChanges, InstanceSnapshot, Instances, ServiceCheck, ServiceHeartbeat,
    ServiceMessage, ServiceRegister, ServiceStatus,
};
use caucus_recipes::Written;
use caucus_recipes::services::check::is_checkable;
use caucus_recipes::services::discovery::{TAGS_MAX, warnings};
use caucus_recipes::services::{
    self, Error, Health, Instance, InstanceCheck, Probe, Registered, ServiceWatch, Status,
};
use http::HeaderValue;

use crate::call::{HttpCall, TIMEOUT, check_length};
use crate::condition;
use crate::frames::{self, Frames, MessageSource};
use crate::lease::ttl;
use crate::openapi::{self, Operation};
use crate::problem::{Code, Problem, invalid};
use crate::recipes::listing;
use crate::recipes::members::check_metadata;
use crate::reply::{self, Answer, Reply, Streamed};

/// The default TTL in seconds.
const TTL_S_DEFAULT: i64 = 30;
/// The maximum length of a tag, an address or a note.
const TEXT_BYTES_MAX: usize = 1024;
/// The maximum check interval in seconds.
const INTERVAL_S_MAX: u64 = 3600;
/// The number of missed checks after which an instance becomes critical.
const MISSING_MAX: u64 = 3;

pub(crate) fn operations() -> Vec<Operation> {
    const SERVICE: &str = "/v1/services/{service}";
    const INSTANCE: &str = "/v1/services/{service}/{instance}";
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
        .query(&["timeout", "healthy", "tag"]),
        openapi::get(
            "watch_instances",
            watch,
            "Streams the instances of a service",
        )
        .handler(self::watch)
        .query(&["timeout", "changes"])
        .streams_of::<ServiceMessage>(),
        openapi::get("get_instance", INSTANCE, "Returns an instance")
            .handler(get)
            .query(TIMEOUT)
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
            .query(TIMEOUT)
            .done()
            .fails(&[Code::InstanceNotFound]),
        openapi::post("heartbeat", beat, "Sends a heartbeat for an instance")
            .preconditions(openapi::PreconditionUse::Existing)
            .repeated()
            .handler(heartbeat)
            .query(TIMEOUT)
            .takes::<ServiceHeartbeat>()
            .done()
            .fails(&[Code::InstanceNotFound]),
    ]
}

fn instance(requested: ServiceRegister) -> Result<(Instance, Health), Problem> {
    let fits = |text: &String| (1..=TEXT_BYTES_MAX).contains(&text.len());
    let all_fit = fits(&requested.address) && requested.tags.iter().all(fits);
    if !all_fit || requested.tags.len() > TAGS_MAX {
        return Err(invalid(format!(
            "the address and each tag must have 1 to {TEXT_BYTES_MAX} bytes, and at most {TAGS_MAX} \
             tags are allowed"
        )));
    }
    let metadata = requested.metadata.0.as_deref();
    let metadata = metadata.map(Written::from).unwrap_or_default();
    check_metadata(&metadata)?;
    let check = requested.check.map(check).transpose()?;
    if check.is_some() && !is_checkable(&requested.address) {
        return Err(invalid(
            "a checked `address` must be a host name or an IP address, without `http://`, a port or spaces",
        ));
    }
    let ttl = match (&check, requested.ttl) {
        (None, given) => ttl(given.unwrap_or(TTL_S_DEFAULT))?,
        (Some(check), None) => MISSING_MAX * (check.interval + check.timeout),
        (Some(_), Some(_)) => return Err(invalid("`ttl` cannot be combined with `check`")),
    };
    // A checked instance is critical until its first check. For other instances, the registration counts as a
    // heartbeat.
    let status = requested.status.map(status).unwrap_or(match check {
        Some(_) => Status::Critical,
        None => Status::Passing,
    });
    let instance = Instance {
        address: requested.address,
        port: requested.port,
        tags: requested.tags,
        metadata,
        ttl,
        critical_after: requested.critical_after,
        check,
    };
    let note = match (&instance.check, requested.status) {
        (Some(_), None) => "not checked yet",
        (_, _) => "",
    };
    let health = Health {
        status,
        note: note.to_owned(),
    };
    Ok((instance, health))
}

fn status(requested: ServiceStatus) -> Status {
    match requested {
        ServiceStatus::Passing => Status::Passing,
        ServiceStatus::Warning => Status::Warning,
        ServiceStatus::Critical => Status::Critical,
    }
}

fn check(requested: ServiceCheck) -> Result<InstanceCheck, Problem> {
    let probe = match (requested.http, requested.tcp) {
        (Some(path), None) if is_path(&path) => Probe::Http(path),
        (None, Some(port)) if port > 0 => Probe::Tcp(port),
        (_, _) => {
            return Err(invalid(
                "a check needs either `http` (a path that starts with `/`) or `tcp` (a port)",
            ));
        }
    };
    let timeout = requested.timeout.unwrap_or(requested.interval.min(2));
    let fits = (1..=INTERVAL_S_MAX).contains(&requested.interval);
    if !fits || !(1..=requested.interval).contains(&timeout) {
        return Err(invalid(format!(
            "`interval` must be 1 to {INTERVAL_S_MAX} seconds, and `timeout` 1 to `interval`"
        )));
    }
    Ok(InstanceCheck {
        probe,
        interval: requested.interval,
        timeout,
    })
}

fn is_path(path: &str) -> bool {
    path.starts_with('/')
        && path.len() <= TEXT_BYTES_MAX
        && path.bytes().all(|b| b.is_ascii_graphic())
}

async fn register(mut call: HttpCall<'_>, service: &str, id: &str) -> Result<Answer, Problem> {
    let (requested, _) = call.json::<ServiceRegister>().await?;
    let (instance, health) = instance(requested)?;
    let (frontend, deadline) = (call.frontend, call.deadline);
    let must_exist = condition::required_existence(condition::of_write(&call.parts.headers)?)?;
    let revision = services::register(
        frontend, service, id, &instance, &health, must_exist, deadline,
    )
    .await?;
    let revision = revision.ok_or_else(|| condition::wrong_existence(must_exist == Some(false)))?;
    let mut answer = reply::done_at(revision);
    for warning in warnings(service, &instance) {
        let warning = HeaderValue::try_from(warning).expect("a warning is printable ASCII");
        answer.headers_mut().append("caucus-warning", warning);
    }
    Ok(answer)
}

async fn deregister(call: HttpCall<'_>, service: &str, id: &str) -> Result<Answer, Problem> {
    let revision = services::deregister(call.frontend, service, id, call.deadline).await?;
    Ok(reply::done_at(revision))
}

async fn get(
    call: HttpCall<'_>,
    service: &str,
    id: &str,
) -> Result<Reply<shown::Instance>, Problem> {
    let (found, revision) =
        services::show_instance(call.frontend, service, id, call.deadline).await?;
    let found = found.ok_or(Error::NotFound)?;
    Ok(Reply::at(revision, &shown_instance(found)))
}

async fn heartbeat(mut call: HttpCall<'_>, service: &str, id: &str) -> Result<Answer, Problem> {
    let (requested, _) = call.json::<ServiceHeartbeat>().await?;
    check_length("note", requested.note.len(), TEXT_BYTES_MAX)?;
    let health = Health {
        status: requested.status.map_or(Status::Passing, status),
        note: requested.note,
    };
    let revision = services::heartbeat(call.frontend, service, id, &health, call.deadline).await?;
    Ok(reply::done_at(revision))
}

async fn list(call: HttpCall<'_>, service: &str) -> Result<Reply<Instances>, Problem> {
    let healthy = call.params.flag("healthy")?;
    let tag = call.params.text("tag")?;
    let (mut all, revision) = services::show(call.frontend, service, call.deadline).await?;
    all.retain(|found| !healthy || found.health.status != Status::Critical);
    if let Some(tag) = tag {
        all.retain(|found| found.instance.tags.iter().any(|has| has == tag));
    }
    let instances = all.into_iter().map(shown_instance).collect();
    Ok(Reply::at(revision, &Instances { instances }))
}

fn shown_instance(found: Registered) -> shown::Instance {
    let instance = found.instance;
    let check = instance.check.map(|check| {
        let (http, tcp) = match check.probe {
            Probe::Http(path) => (Some(path), None),
            Probe::Tcp(port) => (None, Some(port)),
        };
        shown::InstanceCheck {
            http,
            tcp,
            interval: check.interval,
            timeout: check.timeout,
        }
    });
    shown::Instance {
        id: found.id,
        address: instance.address,
        port: instance.port,
        tags: instance.tags,
        metadata: Json::parse(instance.metadata.get().as_bytes()),
        status: found.health.status.name().into(),
        note: found.health.note,
        ttl: instance.ttl,
        critical_after: instance.critical_after,
        check,
        revision: found.revision,
    }
}

async fn watch(call: HttpCall<'_>, service: &str) -> Result<Streamed, Problem> {
    let sends_changes = call.params.flag("changes")?;
    let watch = ServiceWatch::open(call.frontend, service, call.deadline).await?;
    let mut frames = Frames::requested(call.parts);
    write_all(&mut frames, &watch);
    Ok(frames::respond(
        frames,
        None,
        call.shutdown,
        call.frontend.until_unreadable(),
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
