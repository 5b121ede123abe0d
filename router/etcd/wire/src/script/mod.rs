//! Differential testing: runs the same operations on two servers and compares their responses.
//!
//! ```text
//!  seed ─▶ steps ─┬─▶ server A ─▶ responses, normalised ─┐
//!                 └─▶ server B ─▶ responses, normalised ─┴─▶ the first difference
//! ```
//!
//! Servers number revisions differently, some with gaps. A request therefore refers to "the revision of step N", and
//! each revision in a response is replaced by the step that created it. Both servers must start empty.

mod generate;
mod normal;

use std::fmt;

use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::etcdserverpb::kv_client::KvClient;
use crate::etcdserverpb::range_request::SortTarget;
use crate::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, TxnRequest,
};

use normal::Revisions;

/// The number of operations in a script.
pub const STEPS: usize = 600;

/// One operation of a script. Its revisions refer to steps.
#[derive(Debug, Clone, PartialEq)]
enum ScriptStep {
    Range(RangeRequest),
    Put(PutRequest),
    DeleteRange(DeleteRangeRequest),
    Txn(TxnRequest),
    Compact(CompactionRequest),
}

/// A step's request and the server's response, with revisions replaced by steps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TranscriptEntry {
    /// The request, in readable form.
    pub request: String,
    /// The response as JSON, or the error.
    pub response: String,
}

/// A server's responses to a script.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transcript {
    /// The seed that generated the script.
    pub seed: u64,
    /// The steps, in order.
    pub entries: Vec<TranscriptEntry>,
}

/// The first difference between two transcripts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// The seed of both scripts.
    pub seed: u64,
    /// The step at which the responses differ.
    pub step: usize,
    /// The request.
    pub request: String,
    /// The first server's response.
    pub left: String,
    /// The second server's response.
    pub right: String,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "seed {}, step {}: {}",
            self.seed, self.step, self.request
        )?;
        writeln!(f, "   left: {}", self.left)?;
        write!(f, "  right: {}", self.right)
    }
}

/// Runs the script for a seed against a server, one operation at a time.
pub async fn run(channel: Channel, seed: u64) -> Transcript {
    let mut client = KvClient::new(channel);
    let mut revisions = Revisions::new(base(&mut client).await);
    let mut entries = Vec::with_capacity(STEPS);
    for (number, step) in generate::steps(seed).into_iter().enumerate() {
        let request = normal::request(&step);
        let response = exchange(&mut client, step, number, &mut revisions).await;
        let response = response.unwrap_or_else(|status| normal::error(&status));
        revisions.step_ends();
        entries.push(TranscriptEntry { request, response });
    }
    Transcript { seed, entries }
}

/// Returns the first difference between two servers' responses to the same script, or `None` if they agree.
pub fn compare(left: &Transcript, right: &Transcript) -> Option<Difference> {
    const NOTHING: &str = "(nothing)";
    let both = left.entries.len().max(right.entries.len());
    for step in 0..both {
        let (a, b) = (left.entries.get(step), right.entries.get(step));
        if a == b {
            continue;
        }
        let describe = |entry: Option<&TranscriptEntry>| {
            entry.map_or_else(|| NOTHING.to_owned(), |entry| entry.response.clone())
        };
        return Some(Difference {
            seed: left.seed,
            step,
            request: a
                .or(b)
                .map(|entry| entry.request.clone())
                .unwrap_or_default(),
            left: describe(a),
            right: describe(b),
        });
    }
    None
}

/// Returns the server's revision before the first step.
async fn base(client: &mut KvClient<Channel>) -> i64 {
    let request = RangeRequest {
        key: "k".into(),
        ..RangeRequest::default()
    };
    let response = client.range(request).await;
    let header = response
        .ok()
        .and_then(|response| response.into_inner().header);
    header.map_or(0, |header| header.revision)
}

async fn exchange(
    client: &mut KvClient<Channel>,
    mut step: ScriptStep,
    number: usize,
    revisions: &mut Revisions,
) -> Result<String, Status> {
    revisions.resolve(&mut step);
    match step {
        ScriptStep::Range(request) => {
            let response = client.range(request.clone()).await;
            let mut response = response.map(Response::into_inner)?;
            let request = reveal_values(client, request, &mut response).await?;
            normal::order(&request, &mut response);
            Ok(revisions.respond(&response))
        }
        ScriptStep::Put(request) => {
            let response = client.put(request).await?.into_inner();
            revisions.made(number, response.header.as_ref());
            Ok(revisions.respond(&response))
        }
        ScriptStep::DeleteRange(request) => {
            let response = client.delete_range(request).await?.into_inner();
            if response.deleted > 0 {
                revisions.made(number, response.header.as_ref());
            }
            Ok(revisions.respond(&response))
        }
        ScriptStep::Txn(request) => {
            let response = client.txn(request.clone()).await;
            let mut response = response.map(Response::into_inner)?;
            if normal::wrote(&response) {
                revisions.made(number, response.header.as_ref());
            }
            normal::order_txn(&request, &mut response);
            Ok(revisions.respond(&response))
        }
        ScriptStep::Compact(request) => {
            let response = client.compact(request).await?.into_inner();
            Ok(revisions.respond(&response))
        }
    }
}

/// Adds the values to a response that is sorted by value but omits them, so that its order can be compared. Returns the
/// request that matches the response.
async fn reveal_values(
    client: &mut KvClient<Channel>,
    mut request: RangeRequest,
    response: &mut RangeResponse,
) -> Result<RangeRequest, Status> {
    let omits = request.keys_only && response.kvs.iter().all(|pair| pair.value.is_empty());
    if omits && request.sort_target == SortTarget::Value as i32 {
        request.keys_only = false;
        let all = RangeRequest {
            limit: 0,
            ..request.clone()
        };
        let all = client.range(all).await?.into_inner().kvs;
        for pair in &mut response.kvs {
            let full = all.iter().find(|full| full.key == pair.key);
            pair.value = full.map(|full| full.value.clone()).unwrap_or_default();
        }
    }
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_determines_the_script() {
        assert_eq!(generate::steps(1), generate::steps(1));
        assert_ne!(generate::steps(1), generate::steps(2));
        assert_eq!(generate::steps(1).len(), STEPS);
    }

    #[test]
    fn the_first_difference_is_found() {
        let transcript = |responses: &[&str]| Transcript {
            seed: 3,
            entries: responses
                .iter()
                .map(|response| TranscriptEntry {
                    request: "get".to_owned(),
                    response: (*response).to_owned(),
                })
                .collect(),
        };
        let left = transcript(&["1", "2", "3"]);
        assert_eq!(compare(&left, &left), None);
        let found = compare(&left, &transcript(&["1", "4", "5"])).expect("a difference");
        let text = "seed 3, step 1: get\n   left: 2\n  right: 4";
        assert_eq!(found.to_string(), text);
        let found = compare(&left, &transcript(&["1", "2"])).expect("a difference");
        assert_eq!((found.step, found.right.as_str()), (2, "(nothing)"));
    }
}
