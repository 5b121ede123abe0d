//! The HTTP API of the service registry.

use caucus_recipes::Written;
use caucus_recipes::services::check::is_checkable;
use caucus_recipes::services::discovery::{TAGS_MAX, warnings};
use caucus_recipes::services::{
    self, Error, Health, Instance, InstanceCheck, Probe, Registered, ServiceWatch, Status,
};
use http::HeaderValue;

use crate::body::or_default;
use crate::call::{HttpCall, TIMEOUT, check_length};
use crate::condition;
use crate::frames::{self, Frames, MessageSource};
use crate::json::{self, ObjectWriter};
use crate::lease::ttl;
use crate::openapi::{self, Operation, fields, message, text, word};
use crate::problem::{Code, Problem, invalid};
use crate::recipes::listing;
use crate::recipes::members::check_metadata;
use crate::reply::{self, Answer, Streamed};

/// The default TTL in seconds.
const TTL_S_DEFAULT: i64 = 30;
/// The maximum length of a tag, an address or a note.
const TEXT_BYTES_MAX: usize = 1024;
/// The maximum check interval in seconds.
const INTERVAL_S_MAX: u64 = 3600;
/// The number of missed checks after which an instance becomes critical.
const MISSING_MAX: u64 = 3;

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ServiceRegister")]
struct RegisterBody {
    /// A host name or an IP address. The response header `Caucus-Warning` names what DNS or Prometheus cannot serve.
    address: String,
    port: u16,
    #[serde(default, deserialize_with = "or_default")]
    tags: Vec<String>,
    #[serde(default, deserialize_with = "or_default")]
    metadata: Written,
    /// The seconds without a heartbeat until the instance is critical. Defaults to 30; not allowed with `check`.
    #[serde(default)]
    ttl: Option<i64>,
    /// The seconds that the instance may stay critical before it is removed.
    #[serde(default)]
    critical_after: Option<u64>,
    /// An active health check, which the nodes run.
    #[serde(default)]
    check: Option<CheckBody>,
    #[serde(default)]
    status: Option<Status>,
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ServiceCheck")]
struct CheckBody {
    /// The path of an HTTP check. A status of 200 to 299 passes, and 429 is a warning.
    #[serde(default)]
    http: Option<String>,
    /// The port of a TCP check, as an alternative to `http`.
    #[serde(default)]
    tcp: Option<u16>,
    /// The check interval in seconds.
    interval: u64,
    #[serde(default)]
    timeout: Option<u64>,
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ServiceHeartbeat")]
struct HeartbeatBody {
    #[serde(default)]
    status: Option<Status>,
    #[serde(default, deserialize_with = "or_default")]
    note: String,
}

/// Returns the schema of the output of [`write_instance`].
fn described() -> serde_json::Value {
    let check = fields().texts("http?").numbers("tcp? interval timeout");
    fields()
        .texts("id address note")
        .numbers("port ttl critical_after? revision")
        .list("tags", text())
        .has("metadata", serde_json::json!({}))
        .has("status", word("passing warning critical"))
        .has("check?", check)
        .named("Instance")
}

pub(crate) fn operations() -> Vec<Operation> {
    const SERVICE: &str = "/v1/services/{service}";
    const INSTANCE: &str = "/v1/services/{service}/{instance}";
    let (beat, watch) = (
        "/v1/services/{service}/{instance}/heartbeat",
        "/v1/services/{service}/watch",
    );
    let all = || fields().list("instances", described());
    vec![
        listing::operation("list_services", "/v1/services", "service", "services"),
        openapi::get(
            "list_instances",
            SERVICE,
            "Lists the instances of a service",
        )
        .handler(list)
        .query(&["timeout", "healthy", "tag"])
        .gives(200, all()),
        openapi::get(
            "watch_instances",
            watch,
            "Streams the instances of a service",
        )
        .handler(self::watch)
        .query(&["timeout", "changes"])
        .streams([
            message("instances", all().numbers("revision")),
            message("changed", all().list("removed", text()).numbers("revision")),
        ]),
        openapi::get("get_instance", INSTANCE, "Returns an instance")
            .handler(get)
            .query(TIMEOUT)
            .gives(200, described())
            .fails(&[Code::InstanceNotFound]),
        openapi::put("register_instance", INSTANCE, "Registers an instance")
            .conditional()
            .handler(register)
            .query(TIMEOUT)
            .takes::<RegisterBody>()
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
            .takes::<HeartbeatBody>()
            .done()
            .fails(&[Code::InstanceNotFound]),
    ]
}

fn instance(requested: RegisterBody) -> Result<(Instance, Health), Problem> {
    let fits = |text: &String| (1..=TEXT_BYTES_MAX).contains(&text.len());
    let all_fit = fits(&requested.address) && requested.tags.iter().all(fits);
    if !all_fit || requested.tags.len() > TAGS_MAX {
        return Err(invalid(format!(
            "the address and each tag must have 1 to {TEXT_BYTES_MAX} bytes, and at most {TAGS_MAX} \
             tags are allowed"
        )));
    }
    check_metadata(&requested.metadata)?;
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
    let status = requested.status.unwrap_or(match check {
        Some(_) => Status::Critical,
        None => Status::Passing,
    });
    let instance = Instance {
        address: requested.address,
        port: requested.port,
        tags: requested.tags,
        metadata: requested.metadata,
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

fn check(requested: CheckBody) -> Result<InstanceCheck, Problem> {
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
    let (requested, _) = call.json::<RegisterBody>().await?;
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

async fn get(call: HttpCall<'_>, service: &str, id: &str) -> Result<Answer, Problem> {
    let (found, revision) =
        services::show_instance(call.frontend, service, id, call.deadline).await?;
    let found = found.ok_or(Error::NotFound)?;
    Ok(reply::object_at(revision, |object| {
        write_instance(object, &found)
    }))
}

async fn heartbeat(mut call: HttpCall<'_>, service: &str, id: &str) -> Result<Answer, Problem> {
    let (requested, _) = call.json::<HeartbeatBody>().await?;
    check_length("note", requested.note.len(), TEXT_BYTES_MAX)?;
    let health = Health {
        status: requested.status.unwrap_or(Status::Passing),
        note: requested.note,
    };
    let revision = services::heartbeat(call.frontend, service, id, &health, call.deadline).await?;
    Ok(reply::done_at(revision))
}

async fn list(call: HttpCall<'_>, service: &str) -> Result<Answer, Problem> {
    let healthy = call.params.flag("healthy")?;
    let tag = call.params.text("tag")?;
    let (mut all, revision) = services::show(call.frontend, service, call.deadline).await?;
    all.retain(|found| !healthy || found.health.status != Status::Critical);
    if let Some(tag) = tag {
        all.retain(|found| found.instance.tags.iter().any(|has| has == tag));
    }
    Ok(reply::object_at(revision, |object| {
        object.objects("instances", &all, write_instance);
    }))
}

fn write_instance(object: &mut ObjectWriter<'_>, found: &Registered) {
    let Registered {
        id,
        instance,
        health,
        revision,
    } = found;
    object.text("id", id);
    object.text("address", &instance.address);
    object.number("port", u64::from(instance.port));
    json::array(object.field("tags"), &instance.tags, |out, tag| {
        json::text(out, tag);
    });
    object.json("metadata", instance.metadata.get());
    object.text("status", health.status.name());
    object.text("note", &health.note);
    object.number("ttl", instance.ttl);
    if let Some(after) = instance.critical_after {
        object.number("critical_after", after);
    }
    if let Some(check) = &instance.check {
        let mut inner = ObjectWriter::begin(object.field("check"));
        match &check.probe {
            Probe::Http(path) => inner.text("http", path),
            Probe::Tcp(port) => inner.number("tcp", u64::from(*port)),
        }
        inner.number("interval", check.interval);
        inner.number("timeout", check.timeout);
        inner.end();
    }
    object.number("revision", *revision);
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
        frames.message("instances", Some(revision.0), |object| {
            object.objects("instances", &instances, write_instance);
            object.number("revision", revision.0);
        });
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
            frames.message("changed", Some(revision), |object| {
                object.objects("instances", &updated, write_instance);
                json::array(object.field("removed"), &removed, |out, id| {
                    json::text(out, id)
                });
                object.number("revision", revision);
            });
        });
        Ok(())
    }
}
