//! The HTTP API of group membership.

use caucus_http_types::Json;
use caucus_http_types::members::{
    Member, MemberChange, MemberJoin, MemberList, MemberUpdate, MembershipEvent,
};
use caucus_http_types::names::MemberGroupNames;
use caucus_recipes::Written;
use caucus_recipes::members::{self, GroupMember, Joining, MemberEvent, MemberWatch};
use http::StatusCode;

use crate::call::{self, HttpCall, TIMEOUT, check_length};
use crate::frames::{self, Frames, MessageSource};
use crate::lease::{existing, show, ttl};
use crate::media;
use crate::openapi::{self, Operation};
use crate::problem::{Code, Problem, invalid};
use crate::recipes::listing;
use crate::reply::{self, FullResponse, Reply, Streamed};

/// The default TTL in seconds.
const TTL_S_DEFAULT: i64 = 10;
/// The maximum size of a member's metadata.
const METADATA_BYTES_MAX: usize = 64 << 10;

const ONE_PARAMS: &[&str] = &["timeout", "joined"];

pub(crate) fn operations() -> Vec<Operation> {
    const CLUSTER: &str = "/v1/members/{cluster}";
    const MEMBER: &str = "/v1/members/{cluster}/{member}";
    let watch = "/v1/members/{cluster}/watch";
    vec![
        listing::operation::<MemberGroupNames>("list_member_clusters", "/v1/members", "member"),
        openapi::get("list_members", CLUSTER, "Lists the members in join order")
            .handler(list)
            .query(TIMEOUT),
        openapi::post("join", CLUSTER, "Joins")
            .preconditions(openapi::PreconditionUse::Absent)
            .handler(join)
            .query(TIMEOUT)
            .takes::<MemberJoin>()
            .example(serde_json::json!({ "id": "example", "ttl": 60, "metadata": { "zone": "a" } }))
            .stores_idempotency_key()
            .creates()
            .fails(&[Code::Exists, Code::LeaseNotFound]),
        openapi::get("watch_members", watch, "Streams membership changes")
            .handler(self::watch)
            .query(TIMEOUT)
            .streams_of::<MembershipEvent>(),
        openapi::put("change_member", MEMBER, "Updates a member's metadata")
            .preconditions(openapi::PreconditionUse::Existing)
            .handler(change)
            .query(ONE_PARAMS)
            .takes::<MemberChange>()
            .stores_idempotency_key()
            .done()
            .fails(&[Code::MemberNotFound]),
        openapi::delete("leave", MEMBER, "Leaves")
            .handler(leave)
            .query(ONE_PARAMS)
            .stores_idempotency_key()
            .done()
            .fails(&[Code::MemberNotFound]),
    ]
}

async fn join(mut call: HttpCall<'_>, group: &str) -> Result<Reply<Member>, Problem> {
    let (requested, body) = call.json::<MemberJoin>().await?;
    let lease = existing(requested.lease.as_deref(), requested.ttl)?;
    if let Some(id) = &requested.id {
        call::check_name(id)?;
    }
    let joining = Joining {
        id: requested.id,
        metadata: checked(&requested.metadata)?,
        ttl_s: ttl(requested.ttl.unwrap_or(TTL_S_DEFAULT))?,
        lease,
    };
    let name = call.idempotency_key(&body)?;
    let joined = members::join(call.accessor, group, &joining, name, call.deadline).await;
    let (member, revision) = joined?;
    Ok(Reply::at(revision, &shown(&member)).with_status(StatusCode::CREATED))
}

/// Returns the metadata to store, which is `null` if the request has none.
fn checked(metadata: &Json) -> Result<Written, Problem> {
    let metadata = metadata.0.as_deref().map(Written::from).unwrap_or_default();
    check_metadata(&metadata)?;
    Ok(metadata)
}

pub(crate) fn check_metadata(metadata: &Written) -> Result<(), Problem> {
    check_length("metadata", metadata.get().len(), METADATA_BYTES_MAX)?;
    let readable = media::check_readable(metadata.get());
    readable.map_err(|why| invalid(format!("`metadata`: {why}")))
}

async fn list(call: HttpCall<'_>, group: &str) -> Result<Reply<MemberList>, Problem> {
    let (members, revision) = members::list(call.accessor, group, call.deadline).await?;
    let members = members.iter().map(shown).collect();
    Ok(Reply::at(revision, &MemberList { members }))
}

/// Parses `joined`, which restricts a request to the member that joined at that revision.
fn joined(call: &HttpCall<'_>) -> Result<Option<u64>, Problem> {
    let joined = call.params.number("joined", 1..=usize::MAX >> 1)?;
    Ok(joined.map(|joined| joined as u64))
}

async fn change(
    mut call: HttpCall<'_>,
    group: &str,
    member: &str,
) -> Result<FullResponse, Problem> {
    let (accessor, joined, deadline) = (call.accessor, joined(&call)?, call.deadline);
    let (MemberChange { metadata }, body) = call.json().await?;
    let metadata = checked(&metadata)?;
    let name = call.idempotency_key_with_legacy(call.params, &body, &[&body])?;
    let changed = members::change(accessor, group, member, joined, &metadata, name, deadline);
    Ok(reply::done_at(changed.await?))
}

async fn leave(call: HttpCall<'_>, group: &str, member: &str) -> Result<FullResponse, Problem> {
    let joined = joined(&call)?;
    let name = call.idempotency_key_with_legacy(call.params, b"", &[])?;
    let left = members::leave(call.accessor, group, member, joined, name, call.deadline);
    Ok(reply::done_at(left.await?))
}

fn shown(member: &GroupMember) -> Member {
    Member {
        id: member.id.clone(),
        metadata: Json::parse(member.metadata.get().as_bytes()),
        lease: show(member.lease),
        joined: member.joined,
        changed: member.changed,
    }
}

async fn watch(call: HttpCall<'_>, group: &str) -> Result<Streamed, Problem> {
    let watch = MemberWatch::open(call.accessor, group, call.deadline).await?;
    let mut frames = Frames::requested(call.parts);
    frames.shared(watch.results(), "members", |frames| {
        let members = watch.members().iter().map(shown).collect();
        let revision = watch.revision().0;
        frames.send(
            Some(revision),
            &MembershipEvent::Members { members, revision },
        );
    });
    Ok(frames::respond(
        frames,
        None,
        call.shutdown,
        call.accessor.until_abandoned_or_lapsed(),
        watch,
    ))
}

impl MessageSource for MemberWatch {
    async fn next(&mut self, frames: &mut Frames) -> Result<(), Problem> {
        let events = MemberWatch::next(self).await?;
        let revision = self.revision().0;
        frames.shared(self.results(), "events", |frames| {
            let update = |member: &GroupMember| MemberUpdate {
                member: shown(member),
                revision,
            };
            for event in events.iter() {
                let event = match event {
                    MemberEvent::Joined(member) => MembershipEvent::Joined(update(member)),
                    MemberEvent::Changed(member) => MembershipEvent::Changed(update(member)),
                    MemberEvent::Left(member) => MembershipEvent::Left(update(member)),
                };
                frames.send(Some(revision), &event);
            }
        });
        Ok(())
    }
}
