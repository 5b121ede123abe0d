//! The HTTP API of elections.

use bytes::Bytes;
use caucus_api::shard::Put;
use caucus_http_types::Key;
use caucus_http_types::elections::{
    Campaign, Candidacy, CandidateInfo, Elected, Election, ElectionEvent, Proclaimed, Resigned,
};
use caucus_http_types::names::ElectionNames;
use caucus_recipes::elections::{self, ElectionCandidate, Error, Observer};
use serde_json::value::RawValue;

use crate::call::{HttpCall, TIMEOUT, WAIT_S_MAX, wait};
use crate::frames::{self, Frames, MessageSource};
use crate::json::value_fields;
use crate::lease::{existing, show, ttl};
use crate::openapi::{self, Operation};
use crate::problem::{Code, Problem};
use crate::recipes::listing;
use crate::recipes::locks::holder;
use crate::reply::{Reply, Streamed};
use crate::{body, media, value};

/// The default TTL in seconds.
const TTL_S_DEFAULT: i64 = 10;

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
    let operations = [
        openapi::get("get_election", ELECTION, "Lists the candidates in order").handler(candidates),
        openapi::get("get_leader", leader, "Returns the current leader")
            .handler(self::leader)
            .fails(&[Code::NoLeader]),
        openapi::get("observe_election", observe, "Streams leader changes")
            .handler(self::observe)
            .streams_of::<ElectionEvent>(),
        openapi::post(
            "campaign",
            campaign,
            "Campaigns and waits until the caller is the leader",
        )
        .handler(self::campaign)
        .long()
        .takes::<Campaign<'_>>()
        .stores_idempotency_key()
        .fails(&[Code::LeaseNotFound, Code::NotAcquired, Code::SessionExpired]),
        openapi::post("proclaim", proclaim, "Updates the leader's value")
            .preconditions(openapi::PreconditionUse::Existing)
            .handler(self::proclaim)
            .takes::<Candidacy<'_>>()
            .stores_idempotency_key()
            .fails(&[Code::NotLeading]),
        openapi::post("resign", resign, "Gives up leadership or a candidacy")
            .preconditions(openapi::PreconditionUse::Existing)
            .handler(self::resign)
            .takes::<Candidacy<'_>>()
            .stores_idempotency_key()
            .fails(&[Code::NotLeading]),
    ];
    let names = listing::operation::<ElectionNames>("list_elections", "/v1/elections", "election");
    let operations = operations.into_iter().map(|it| it.query(TIMEOUT));
    operations.chain([names]).collect()
}

async fn campaign(call: HttpCall<'_>, election: &str) -> Result<Reply<Elected>, Problem> {
    let body = call.payload.read().await?;
    let requested: Campaign<'_> = body::parse_any(&body)?;
    let lease = existing(requested.lease.as_deref(), requested.ttl)?;
    let put = put_of(requested.value, &body)?;
    let candidacy = elections::Candidacy {
        ttl_s: ttl(requested.ttl.unwrap_or(TTL_S_DEFAULT))?,
        wait: Some(wait(requested.wait.unwrap_or(WAIT_S_MAX))?),
        value: put.value,
        content_type: put.content_type,
        lease,
    };
    let name = call.idempotency_key(&body)?;
    let elected =
        elections::campaign(call.accessor, election, &candidacy, name, call.deadline).await?;
    let holder = holder(&elected.key, elected.token, elected.lease);
    let ttl = lease.is_none().then_some(candidacy.ttl_s);
    Ok(Reply::at(elected.revision, &Elected { holder, ttl }))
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

async fn proclaim(call: HttpCall<'_>, election: &str) -> Result<Reply<Proclaimed>, Problem> {
    let body = call.payload.read().await?;
    let requested: Candidacy<'_> = body::parse_any(&body)?;
    let name = call.idempotency_key(&body)?;
    let put = put_of(requested.value, &body)?;
    let key = Bytes::from(requested.key);
    let candidate = (&key, requested.token);
    let proclaimed =
        elections::proclaim(call.accessor, election, candidate, put, name, call.deadline);
    Ok(Reply::at(
        proclaimed.await?,
        &Proclaimed { proclaimed: true },
    ))
}

async fn resign(call: HttpCall<'_>, election: &str) -> Result<Reply<Resigned>, Problem> {
    let body = call.payload.read().await?;
    let requested: Candidacy<'_> = body::parse_any(&body)?;
    let name = call.idempotency_key(&body)?;
    let key = Bytes::from(requested.key);
    let candidate = (&key, requested.token);
    let resigned = elections::resign(call.accessor, election, candidate, name, call.deadline);
    Ok(Reply::at(resigned.await?, &Resigned { resigned: true }))
}

async fn leader(call: HttpCall<'_>, election: &str) -> Result<Reply<CandidateInfo>, Problem> {
    let queue = elections::queue(election);
    let (leader, revision) = elections::leader(call.accessor, &queue, call.deadline).await?;
    let leader = leader.ok_or(Error::NoLeader)?;
    Ok(Reply::at(revision, &shown(&leader)))
}

async fn candidates(call: HttpCall<'_>, election: &str) -> Result<Reply<Election>, Problem> {
    let (candidates, revision) = elections::show(call.accessor, election, call.deadline).await?;
    let election = Election {
        election: election.to_owned(),
        candidates: candidates.iter().map(shown).collect(),
    };
    Ok(Reply::at(revision, &election))
}

fn shown(candidate: &ElectionCandidate) -> CandidateInfo {
    let record = &candidate.record;
    let (value, value64, content_type) = value_fields(&record.content_type, &record.value);
    CandidateInfo {
        key: Key::of(&candidate.key),
        token: record.create_revision,
        lease: show(record.lease),
        value,
        value64,
        content_type,
        revision: record.mod_revision,
    }
}

async fn observe(call: HttpCall<'_>, election: &str) -> Result<Streamed, Problem> {
    let observer =
        Observer::begin(call.accessor, &elections::queue(election), call.deadline).await?;
    let mut frames = Frames::requested(call.parts);
    // Report immediately that there is no leader.
    if !observer.has_unreported_change() {
        frames.send(None, &ElectionEvent::None { at: None });
    }
    Ok(frames::respond(
        frames,
        None,
        call.shutdown,
        call.accessor.until_abandoned_or_lapsed(),
        observer,
    ))
}

impl MessageSource for Observer {
    async fn next(&mut self, frames: &mut Frames) -> Result<(), Problem> {
        let (revision, leader) = Observer::next(self).await?;
        let name = if leader.is_some() { "leader" } else { "none" };
        frames.shared(self.results(), name, |frames| {
            let at = revision.0;
            let event = match leader {
                Some(leader) => ElectionEvent::Leader {
                    leader: shown(&leader),
                    at,
                },
                None => ElectionEvent::None { at: Some(at) },
            };
            frames.send(Some(at), &event);
        });
        Ok(())
    }
}
