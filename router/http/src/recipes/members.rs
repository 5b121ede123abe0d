//! The HTTP API of group membership, at `/v1/members/{group}`.
//!
//! `GET` lists the members in join order, `POST {"ttl", "id", "metadata", "lease"}` joins, and `GET …/watch` streams
//! membership changes. `PUT …/{id} {"metadata"}` updates a member and `DELETE …/{id}` removes it; with `joined`, both
//! apply only to the member that joined at that revision. `GET /v1/members` lists the groups.

use caucus_recipes::Written;
use caucus_recipes::members::{self, Error, GroupMember, Joining, MemberEvent, MemberWatch};
use http::{Method, Response, StatusCode};

use crate::body::or_default;
use crate::call::{self, HttpCall, TIMEOUT, check_length};
use crate::frames::{self, Frames, MessageSource};
use crate::json::ObjectWriter;
use crate::lease::{existing, show, ttl};
use crate::media;
use crate::openapi::{self, Operation, fields, message};
use crate::problem::{Code, Problem, invalid};
use crate::recipes::listing;
use crate::reply::{self, Answer};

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
        listing::operation("list_member_clusters", "/v1/members", "groups"),
        openapi::get("list_members", CLUSTER, "Lists the members in join order")
            .query(TIMEOUT)
            .gives(200, all()),
        openapi::post("join", CLUSTER, "Joins")
            .query(TIMEOUT)
            .takes::<JoinBody>()
            .example(serde_json::json!({ "id": "example", "ttl": 60, "metadata": { "zone": "a" } }))
            .named()
            .gives(201, member().named("Member"))
            .fails(&[Code::Exists, Code::LeaseNotFound]),
        openapi::get("watch_members", watch, "Streams membership changes")
            .query(TIMEOUT)
            .streams(messages),
        openapi::put("change_member", MEMBER, "Updates a member's metadata")
            .query(ONE_PARAMS)
            .takes::<ChangeBody>()
            .named()
            .done()
            .fails(&[Code::MemberNotFound]),
        openapi::delete("leave", MEMBER, "Leaves")
            .query(ONE_PARAMS)
            .named()
            .done()
            .fails(&[Code::MemberNotFound]),
    ]
}

pub(crate) async fn handle(call: HttpCall<'_>) -> Result<Response<reply::Body>, Problem> {
    let answer = match call.segments()[..] {
        [] => listing::names(call, "member", "groups").await,
        [group] if call.method() == Method::GET => list(call, &call::name(group)?).await,
        [group] => {
            call.only("GET, POST")?;
            join(call, &call::name(group)?).await
        }
        [group, "watch"] if call.method() == Method::GET => {
            return watch(call, &call::name(group)?).await;
        }
        [group, member] => one(call, &call::name(group)?, &call::name(member)?).await,
        _ => Err(call.no_route()),
    };
    answer.map(reply::whole)
}

async fn join(mut call: HttpCall<'_>, group: &str) -> Result<Answer, Problem> {
    let deadline = call.deadline(&call.params(TIMEOUT)?)?;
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
    let joined = members::join(call.frontend, group, &joining, name, deadline).await;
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
    let deadline = call.deadline(&call.params(TIMEOUT)?)?;
    let (members, revision) = members::list(call.frontend, group, deadline).await?;
    Ok(reply::object_at(revision, |object| {
        object.objects("members", &members, write_member);
    }))
}

async fn one(mut call: HttpCall<'_>, group: &str, member: &str) -> Result<Answer, Problem> {
    let (params, deadline) = call.query(ONE_PARAMS)?;
    let joined = params.number("joined", 1..=usize::MAX >> 1)?;
    let joined = joined.map(|joined| joined as u64);
    let frontend = call.frontend;
    let revision = match *call.method() {
        Method::PUT => {
            let (requested, body) = call.json::<ChangeBody>().await?;
            check_metadata(&requested.metadata)?;
            let name = call.idempotency_key(&body)?;
            let metadata = &requested.metadata;
            members::change(frontend, group, member, joined, metadata, name, deadline).await?
        }
        Method::DELETE => {
            let name = call.idempotency_key(b"")?;
            members::leave(frontend, group, member, joined, name, deadline).await?
        }
        _ => return Err(Problem::method_not_allowed("PUT, DELETE")),
    };
    Ok(reply::done_at(revision))
}

fn write_member(object: &mut ObjectWriter<'_>, member: &GroupMember) {
    object.text("id", &member.id);
    object.json("metadata", member.metadata.get());
    object.text("lease", &show(member.lease));
    object.number("joined", member.joined);
    object.number("changed", member.changed);
}

async fn watch(call: HttpCall<'_>, group: &str) -> Result<Response<reply::Body>, Problem> {
    let deadline = call.deadline(&call.params(TIMEOUT)?)?;
    let watch = MemberWatch::open(call.frontend, group, deadline).await?;
    let mut frames = Frames::requested(call.parts);
    let (members, revision) = (watch.members(), watch.revision().0);
    frames.message("members", Some(revision), |object| {
        object.objects("members", &members, write_member);
        object.number("revision", revision);
    });
    let answer = frames::respond(frames, None, call.shutdown, watch);
    Ok(reply::streamed(answer))
}

impl MessageSource for MemberWatch {
    async fn next(&mut self, frames: &mut Frames) -> Result<(), Problem> {
        let events = MemberWatch::next(self).await?;
        let revision = self.revision().0;
        for event in &events {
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
        Ok(())
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Problem {
        let code = match error {
            Error::Store(error) => return error.into(),
            Error::LeaseNotFound => Code::LeaseNotFound,
            Error::Exists => Code::Exists,
            Error::NotFound => Code::MemberNotFound,
        };
        Problem::new(code, error.to_string()).of_write()
    }
}
