//! The HTTP API of group membership.

use caucus_recipes::Written;
use caucus_recipes::members::{self, GroupMember, Joining, MemberEvent, MemberWatch};
use http::StatusCode;

use crate::body::or_default;
use crate::call::{self, HttpCall, TIMEOUT, check_length};
use crate::frames::{self, Frames, MessageSource};
use crate::json::ObjectWriter;
use crate::lease::{existing, show, ttl};
use crate::media;
use crate::openapi::{self, Operation, fields, message};
use crate::problem::{Code, Problem, invalid};
use crate::recipes::listing;
use crate::reply::{self, Answer, Streamed};

/// The default TTL in seconds.
const TTL_S_DEFAULT: i64 = 10;
/// The maximum size of a member's metadata.
const METADATA_BYTES_MAX: usize = 64 << 10;

#[derive(Default, serde::Deserialize, schemars::JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "MemberJoin")]
struct JoinBody {
    /// The member ID. If omitted, one is generated.
    id: Option<String>,
    /// The TTL of the member's lease in seconds. Defaults to 10.
    ttl: Option<i64>,
    /// Metadata that is visible to other clients.
    #[serde(deserialize_with = "or_default")]
    metadata: Written,
    lease: Option<String>,
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "MemberChange")]
struct ChangeBody {
    metadata: Written,
}

const ONE_PARAMS: &[&str] = &["timeout", "joined"];

/// Returns the schema of the output of [`write_member`].
fn member() -> openapi::ObjectSchema {
    let member = fields().texts("id lease").numbers("joined changed");
    member.has("metadata", serde_json::json!({}))
}

pub(crate) fn operations() -> Vec<Operation> {
    const CLUSTER: &str = "/v1/members/{cluster}";
    const MEMBER: &str = "/v1/members/{cluster}/{member}";
    let all = || fields().list("members", member().named("Member"));
    let about = |event| message(event, member().numbers("revision"));
    let messages = [
        message("members", all().numbers("revision")),
        about("joined"),
        about("changed"),
        about("left"),
    ];
    let watch = "/v1/members/{cluster}/watch";
    vec![
        listing::operation("list_member_clusters", "/v1/members", "member", "groups"),
        openapi::get("list_members", CLUSTER, "Lists the members in join order")
            .handler(list)
            .query(TIMEOUT)
            .gives(200, all()),
        openapi::post("join", CLUSTER, "Joins")
            .preconditions(openapi::PreconditionUse::Absent)
            .handler(join)
            .query(TIMEOUT)
            .takes::<JoinBody>()
            .example(serde_json::json!({ "id": "example", "ttl": 60, "metadata": { "zone": "a" } }))
            .named()
            .gives(201, member().named("Member"))
            .fails(&[Code::Exists, Code::LeaseNotFound]),
        openapi::get("watch_members", watch, "Streams membership changes")
            .handler(self::watch)
            .query(TIMEOUT)
            .streams(messages),
        openapi::put("change_member", MEMBER, "Updates a member's metadata")
            .preconditions(openapi::PreconditionUse::Existing)
            .handler(change)
            .query(ONE_PARAMS)
            .takes::<ChangeBody>()
            .named()
            .done()
            .fails(&[Code::MemberNotFound]),
        openapi::delete("leave", MEMBER, "Leaves")
            .handler(leave)
            .query(ONE_PARAMS)
            .named()
            .done()
            .fails(&[Code::MemberNotFound]),
    ]
}

async fn join(mut call: HttpCall<'_>, group: &str) -> Result<Answer, Problem> {
    let (requested, body) = call.json::<JoinBody>().await?;
    let lease = existing(requested.lease.as_deref(), requested.ttl)?;
    if let Some(id) = &requested.id {
        call::check_name(id)?;
    }
    check_metadata(&requested.metadata)?;
    let joining = Joining {
        id: requested.id,
        metadata: requested.metadata,
        ttl_s: ttl(requested.ttl.unwrap_or(TTL_S_DEFAULT))?,
        lease,
    };
    let name = call.idempotency_key(&body)?;
    let joined = members::join(call.frontend, group, &joining, name, call.deadline).await;
    let (member, revision) = joined?;
    let mut answer = reply::object_at(revision, |object| write_member(object, &member));
    *answer.status_mut() = StatusCode::CREATED;
    Ok(answer)
}

pub(crate) fn check_metadata(metadata: &Written) -> Result<(), Problem> {
    check_length("metadata", metadata.get().len(), METADATA_BYTES_MAX)?;
    let readable = media::check_readable(metadata.get());
    readable.map_err(|why| invalid(format!("`metadata`: {why}")))
}

async fn list(call: HttpCall<'_>, group: &str) -> Result<Answer, Problem> {
    let (members, revision) = members::list(call.frontend, group, call.deadline).await?;
    Ok(reply::object_at(revision, |object| {
        object.objects("members", &members, write_member);
    }))
}

/// Parses `joined`, which restricts a request to the member that joined at that revision.
fn joined(call: &HttpCall<'_>) -> Result<Option<u64>, Problem> {
    let joined = call.params.number("joined", 1..=usize::MAX >> 1)?;
    Ok(joined.map(|joined| joined as u64))
}

async fn change(mut call: HttpCall<'_>, group: &str, member: &str) -> Result<Answer, Problem> {
    let (frontend, joined, deadline) = (call.frontend, joined(&call)?, call.deadline);
    let (ChangeBody { metadata }, body) = call.json().await?;
    check_metadata(&metadata)?;
    let name = call.idempotency_key(&body)?;
    let changed = members::change(frontend, group, member, joined, &metadata, name, deadline);
    Ok(reply::done_at(changed.await?))
}

async fn leave(call: HttpCall<'_>, group: &str, member: &str) -> Result<Answer, Problem> {
    let (joined, name) = (joined(&call)?, call.idempotency_key(b"")?);
    let left = members::leave(call.frontend, group, member, joined, name, call.deadline);
    Ok(reply::done_at(left.await?))
}

fn write_member(object: &mut ObjectWriter<'_>, member: &GroupMember) {
    object.text("id", &member.id);
    object.json("metadata", member.metadata.get());
    object.text("lease", &show(member.lease));
    object.number("joined", member.joined);
    object.number("changed", member.changed);
}

async fn watch(call: HttpCall<'_>, group: &str) -> Result<Streamed, Problem> {
    let watch = MemberWatch::open(call.frontend, group, call.deadline).await?;
    let mut frames = Frames::requested(call.parts);
    frames.shared(watch.results(), "members", |frames| {
        let (members, revision) = (watch.members(), watch.revision().0);
        frames.message("members", Some(revision), |object| {
            object.objects("members", &members, write_member);
            object.number("revision", revision);
        });
    });
    Ok(frames::respond(
        frames,
        None,
        call.shutdown,
        call.frontend.until_abandoned(),
        watch,
    ))
}

impl MessageSource for MemberWatch {
    async fn next(&mut self, frames: &mut Frames) -> Result<(), Problem> {
        let events = MemberWatch::next(self).await?;
        let revision = self.revision().0;
        frames.shared(self.results(), "events", |frames| {
            for event in events.iter() {
                let (name, member) = match event {
                    MemberEvent::Joined(member) => ("joined", member),
                    MemberEvent::Changed(member) => ("changed", member),
                    MemberEvent::Left(member) => ("left", member),
                };
                frames.message(name, Some(revision), |object| {
                    write_member(object, member);
                    object.number("revision", revision);
                });
            }
        });
        Ok(())
    }
}
