//! The HTTP API of elections.

use bytes::Bytes;
use caucus_api::shard::Put;
use caucus_recipes::elections::{self, Candidacy, ElectionCandidate, Error, Observer};
use serde_json::value::RawValue;

use crate::call::{HttpCall, TIMEOUT, WAIT_S_MAX, wait};
use crate::frames::{self, Frames, MessageSource};
use crate::json::ObjectWriter;
use crate::lease::{existing, show, ttl};
use crate::openapi::{self, Operation, fields, message};
use crate::problem::{Code, Problem};
use crate::recipes::listing;
use crate::reply::{self, Answer, Streamed};
use crate::{body, media, value};

/// The default TTL in seconds.
const TTL_S_DEFAULT: i64 = 10;

#[derive(Default, serde::Deserialize, schemars::JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "Campaign")]
struct CampaignBody<'a> {
    /// The TTL of the candidate's lease in seconds. Defaults to 10.
    ttl: Option<i64>,
    /// The maximum wait in seconds. Defaults to one hour.
    wait: Option<f64>,
    /// The candidate's value, which observers see.
    #[serde(borrow, deserialize_with = "value::given")]
    value: Option<&'a RawValue>,
    /// An existing lease to use instead of `ttl`.
    lease: Option<String>,
}

/// Identifies a candidate. The response of a campaign can be passed as is.
#[derive(serde::Deserialize, schemars::JsonSchema)]
#[schemars(rename = "Candidacy")]
struct CandidateBody<'a> {
    key: String,
    token: u64,
    #[serde(borrow, default, deserialize_with = "value::given")]
    value: Option<&'a RawValue>,
}

fn candidate() -> openapi::ObjectSchema {
    let candidate = fields().key().numbers("token").texts("lease");
    candidate.value().numbers("revision")
}

pub(crate) fn operations() -> Vec<Operation> {
    const ELECTION: &str = "/v1/elections/{election}";
    let (leader, observe) = (
        "/v1/elections/{election}/leader",
        "/v1/elections/{election}/observe",
    );
    let (campaign, resign) = (
        "/v1/elections/{election}/campaign",
        "/v1/elections/{election}/resign",
    );
    let proclaim = "/v1/elections/{election}/proclaim";
    let all = fields()
        .texts("election")
        .list("candidates", candidate().named("Candidate"));
    let elected = fields().key().numbers("token ttl?").texts("lease");
    let messages = [
        message("leader", candidate().numbers("at")),
        message("none", fields().numbers("at?")),
    ];
    let operations = [
        openapi::get("get_election", ELECTION, "Lists the candidates in order")
            .handler(candidates)
            .gives(200, all),
        openapi::get("get_leader", leader, "Returns the current leader")
            .handler(self::leader)
            .gives(200, candidate().named("Candidate"))
            .fails(&[Code::NoLeader]),
        openapi::get("observe_election", observe, "Streams leader changes")
            .handler(self::observe)
            .streams(messages),
        openapi::post(
            "campaign",
            campaign,
            "Campaigns and waits until the caller is the leader",
        )
        .handler(self::campaign)
        .long()
        .takes::<CampaignBody<'_>>()
        .named()
        .gives(200, elected)
        .fails(&[Code::LeaseNotFound, Code::NotAcquired, Code::SessionExpired]),
        openapi::post("proclaim", proclaim, "Updates the leader's value")
            .preconditions(openapi::PreconditionUse::Existing)
            .handler(self::proclaim)
            .takes::<CandidateBody<'_>>()
            .named()
            .gives(200, fields().booleans("proclaimed"))
            .fails(&[Code::NotLeading]),
        openapi::post("resign", resign, "Gives up leadership or a candidacy")
            .preconditions(openapi::PreconditionUse::Existing)
            .handler(self::resign)
            .takes::<CandidateBody<'_>>()
            .named()
            .gives(200, fields().booleans("resigned"))
            .fails(&[Code::NotLeading]),
    ];
    let names = listing::operation("list_elections", "/v1/elections", "election", "elections");
    let operations = operations.into_iter().map(|it| it.query(TIMEOUT));
    operations.chain([names]).collect()
}

async fn campaign(call: HttpCall<'_>, election: &str) -> Result<Answer, Problem> {
    let body = call.payload.read().await?;
    let requested: CampaignBody<'_> = body::parse_any(&body)?;
    let lease = existing(requested.lease.as_deref(), requested.ttl)?;
    let put = put_of(requested.value, &body)?;
    let candidacy = Candidacy {
        ttl_s: ttl(requested.ttl.unwrap_or(TTL_S_DEFAULT))?,
        wait: Some(wait(requested.wait.unwrap_or(WAIT_S_MAX))?),
        value: put.value,
        content_type: put.content_type,
        lease,
    };
    let name = call.idempotency_key(&body)?;
    let elected =
        elections::campaign(call.frontend, election, &candidacy, name, call.deadline).await?;
    Ok(reply::object_at(elected.revision, |object| {
        object.bytes("key", "key64", &elected.key);
        object.number("token", elected.token);
        object.text("lease", &show(elected.lease));
        if lease.is_none() {
            object.number("ttl", candidacy.ttl_s);
        }
    }))
}

/// Builds the put for a value. A string is stored as text, and any other value as verbatim JSON.
fn put_of(value: Option<&RawValue>, body: &Bytes) -> Result<Put, Problem> {
    let (value, content_type) = match value {
        None => (Bytes::new(), media::TEXT),
        value => value::of((value, None), None, body)?,
    };
    Ok(Put {
        value,
        content_type: content_type.to_owned(),
        ..Put::default()
    })
}

async fn proclaim(call: HttpCall<'_>, election: &str) -> Result<Answer, Problem> {
    let body = call.payload.read().await?;
    let requested: CandidateBody<'_> = body::parse_any(&body)?;
    let name = call.idempotency_key(&body)?;
    let put = put_of(requested.value, &body)?;
    let key = Bytes::from(requested.key);
    let candidate = (&key, requested.token);
    let proclaimed =
        elections::proclaim(call.frontend, election, candidate, put, name, call.deadline);
    Ok(reply::true_at("proclaimed", proclaimed.await?))
}

async fn resign(call: HttpCall<'_>, election: &str) -> Result<Answer, Problem> {
    let body = call.payload.read().await?;
    let requested: CandidateBody<'_> = body::parse_any(&body)?;
    let name = call.idempotency_key(&body)?;
    let key = Bytes::from(requested.key);
    let candidate = (&key, requested.token);
    let resigned = elections::resign(call.frontend, election, candidate, name, call.deadline);
    Ok(reply::true_at("resigned", resigned.await?))
}

async fn leader(call: HttpCall<'_>, election: &str) -> Result<Answer, Problem> {
    let queue = elections::queue(election);
    let (leader, revision) = elections::leader(call.frontend, &queue, call.deadline).await?;
    let leader = leader.ok_or(Error::NoLeader)?;
    Ok(reply::object_at(revision, |object| {
        write_candidate(object, &leader);
    }))
}

async fn candidates(call: HttpCall<'_>, election: &str) -> Result<Answer, Problem> {
    let (candidates, revision) = elections::show(call.frontend, election, call.deadline).await?;
    Ok(reply::object_at(revision, |object| {
        object.text("election", election);
        object.objects("candidates", &candidates, write_candidate);
    }))
}

fn write_candidate(object: &mut ObjectWriter<'_>, candidate: &ElectionCandidate) {
    object.bytes("key", "key64", &candidate.key);
    object.number("token", candidate.record.create_revision);
    object.text("lease", &show(candidate.record.lease));
    object.value(&candidate.record);
    object.number("revision", candidate.record.mod_revision);
}

async fn observe(call: HttpCall<'_>, election: &str) -> Result<Streamed, Problem> {
    let observer =
        Observer::begin(call.frontend, &elections::queue(election), call.deadline).await?;
    let mut frames = Frames::requested(call.parts);
    // Report immediately that there is no leader.
    if !observer.has_unreported_change() {
        frames.message("none", None, |_| {});
    }
    Ok(frames::respond(
        frames,
        None,
        call.shutdown,
        call.frontend.until_abandoned(),
        observer,
    ))
}

impl MessageSource for Observer {
    async fn next(&mut self, frames: &mut Frames) -> Result<(), Problem> {
        let (revision, leader) = Observer::next(self).await?;
        let name = if leader.is_some() { "leader" } else { "none" };
        frames.shared(self.results(), name, |frames| {
            frames.message(name, Some(revision.0), |object| {
                if let Some(leader) = leader {
                    write_candidate(object, &leader);
                }
                object.number("at", revision.0);
            });
        });
        Ok(())
    }
}
