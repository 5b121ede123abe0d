//! In-memory data groups with scripted failures.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use caucus_api::shard::{
    Condition, Found, Item, List, Listed, OpResponse as OneResponse, Outcome, Problem, Record,
    Remove, Removed, Reply, Request, RequestId, SessionProgress, Span, Txn, TxnDone, Write,
};
use caucus_api::{
    ConditionKind, Failure, Groups, OutcomeKind, ProblemKind, ReplyBody, ReplyTo, RequestBody,
    TxnOp, TxnOpResponse, WriteAction,
};
use caucus_ring::{ClusterMap, VnodeSet};
use prost::Message;

/// The maximum number of keys that one transaction deletes. Real groups allow more.
pub const REMOVED_MAX: usize = 100;

pub struct MemoryGroups {
    map: Arc<ClusterMap>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    revision: u64,
    groups: HashMap<u32, BTreeMap<Bytes, Record>>,
    /// The highest revision that each group has applied.
    applied: HashMap<u32, u64>,
    done: HashMap<(u64, u64), Outcome>,
    /// The scripted failures of the next requests. `None` means no response.
    script: VecDeque<Option<Failure>>,
    /// The number of requests that succeed before the script starts.
    script_delay: usize,
    /// The reply handles of requests that never get a response.
    silenced: Vec<ReplyTo>,
    ids: Vec<RequestId>,
    /// If set, every transaction commits with this path and without results.
    forgotten_path: Option<Vec<bool>>,
    at_least: u64,
    progress: u64,
}

impl MemoryGroups {
    pub fn new(map: Arc<ClusterMap>) -> MemoryGroups {
        MemoryGroups {
            map,
            state: Mutex::default(),
        }
    }

    /// Makes the next requests fail, one per item. `None` means no response.
    pub fn fail(&self, failures: impl IntoIterator<Item = Option<Failure>>) {
        self.state.lock().unwrap().script.extend(failures);
    }

    /// Makes one request fail after this number of successful ones.
    pub fn fail_after(&self, requests: usize, failure: Failure) {
        let mut state = self.state.lock().unwrap();
        state.script_delay = requests;
        state.script.push_back(Some(failure));
    }

    /// Returns the number of scripted failures that no request has reached.
    pub fn pending_failures(&self) -> usize {
        self.state.lock().unwrap().script.len()
    }

    /// Makes all later transactions commit with this path and without results.
    pub fn forget_results(&self, path: &[bool]) {
        self.state.lock().unwrap().forgotten_path = Some(path.to_vec());
    }

    /// Returns the IDs of all received writes, including retries.
    pub fn ids(&self) -> Vec<RequestId> {
        self.state.lock().unwrap().ids.clone()
    }

    /// Returns the `at_least` of the last request.
    pub fn at_least(&self) -> u64 {
        self.state.lock().unwrap().at_least
    }

    /// Returns the number of groups that hold keys.
    pub fn groups_in_use(&self) -> usize {
        let state = self.state.lock().unwrap();
        let used = state.groups.values().filter(|keys| !keys.is_empty());
        used.count()
    }

    fn respond(&self, state: &mut State, request: &Request) -> ReplyBody {
        match &request.body {
            Some(RequestBody::Write(write)) => {
                let write = Write::decode(write.clone()).unwrap();
                let (_, owner) = self.map.locate(&write.key);
                if let Some(WriteAction::Txn(txn)) = &write.action {
                    if let Some(path) = state.forgotten_path.clone() {
                        return ReplyBody::Txn(TxnDone {
                            revision: 5,
                            path,
                            forgotten: true,
                            ..TxnDone::default()
                        });
                    }
                    return match removal(txn).and_then(|remove| remove.span.as_ref()) {
                        Some(span) => ReplyBody::Txn(state.remove(request.group, span)),
                        None => not_here(),
                    };
                }
                if let Some(WriteAction::Own(_) | WriteAction::Prepare(_)) = &write.action {
                    return not_here();
                }
                assert_eq!(
                    owner.0, request.group,
                    "the request must go to the key's owner"
                );
                ReplyBody::Outcome(state.write(request.group, write))
            }
            Some(RequestBody::Get(get)) => {
                let (_, owner) = self.map.locate(&get.key);
                assert_eq!(
                    owner.0, request.group,
                    "the request must go to the key's owner"
                );
                let keys = state.groups.entry(request.group).or_default();
                let mut record = keys.get(&get.key).cloned();
                if let (true, Some(record)) = (get.head, &mut record) {
                    record.value = Bytes::new();
                }
                ReplyBody::Found(Found {
                    record,
                    ..Found::default()
                })
            }
            Some(RequestBody::List(list)) => {
                ReplyBody::Listed(self.list(state, request.group, list))
            }
            Some(
                RequestBody::History(_)
                | RequestBody::CheckTxn(_)
                | RequestBody::Evaluate(_)
                | RequestBody::Compact(_)
                | RequestBody::Follow(_)
                | RequestBody::Replay(_)
                | RequestBody::Latch(_)
                | RequestBody::Lease(_)
                | RequestBody::Resolve(_)
                | RequestBody::Hash(_)
                | RequestBody::TransferLead(_)
                | RequestBody::FindMember(_)
                | RequestBody::ReadIndex(_)
                | RequestBody::Ingest(_)
                | RequestBody::ListRequests(_)
                | RequestBody::PinHistory(_)
                | RequestBody::Relations(_)
                | RequestBody::Move(_),
            )
            | None => not_here(),
        }
    }

    fn list(&self, state: &mut State, group: u32, list: &List) -> Listed {
        let vnodes = VnodeSet::from_packed(&list.vnodes).unwrap();
        assert!(vnodes.iter().all(|v| self.map.owner(v).0 == group));
        let mut listed = Listed::default();
        let mut bytes = 0;
        for (key, record) in state
            .groups
            .entry(group)
            .or_default()
            .range(list.start.clone()..)
        {
            if !list.end.is_empty() && *key >= list.end {
                break;
            }
            if !vnodes.contains(self.map.vnode(key)) {
                continue;
            }
            listed.count += u64::from(list.count);
            let item = fold(list, key, record);
            if listed.items.last().is_some_and(|last| last.key == item.key) {
                continue;
            }
            if listed.items.len() >= list.limit as usize || bytes > list.bytes_max as usize {
                listed.more = true;
                continue;
            }
            bytes += key.len() + record.value.len();
            listed.items.push(item);
        }
        listed
    }
}

fn fold(list: &List, key: &Bytes, record: &Record) -> Item {
    let after_prefix = &key[list.prefix_length as usize..];
    let delimiter = &list.delimiter[..];
    let found = (!delimiter.is_empty())
        .then(|| {
            after_prefix
                .windows(delimiter.len())
                .position(|w| w == delimiter)
        })
        .flatten();
    if let Some(at) = found {
        return Item {
            key: key.slice(..list.prefix_length as usize + at + delimiter.len()),
            record: None,
        };
    }
    let mut record = record.clone();
    if list.keys_only {
        record.value = Bytes::new();
    }
    Item {
        key: key.clone(),
        record: Some(record),
    }
}

/// Returns the range deletion of a transaction that has no other operation.
fn removal(txn: &Txn) -> Option<&Remove> {
    match &txn.then[..] {
        [only] => match &only.operation {
            Some(TxnOp::Remove(remove)) => Some(remove),
            _ => None,
        },
        _ => None,
    }
}

fn not_here() -> ReplyBody {
    let why = "the mock groups support only key operations and range deletions".to_owned();
    ReplyBody::Error(Failure::Invalid(why).into())
}

impl State {
    fn remove(&mut self, group: u32, span: &Span) -> TxnDone {
        let keys = self.groups.entry(group).or_default();
        let found = keys.range(span.start.clone()..);
        let found = found.take_while(|(key, _)| span.end.is_empty() || **key < span.end);
        let found: Vec<Bytes> = found.map(|(key, _)| key.clone()).collect();
        if found.len() > REMOVED_MAX {
            let kind = ProblemKind::TooManyKeys as i32;
            return TxnDone {
                problem: Some(Problem { operation: 0, kind }),
                ..TxnDone::default()
            };
        }
        for key in &found {
            keys.remove(key);
        }
        self.revision += 1;
        self.applied.insert(group, self.revision);
        let removed = Removed {
            count: found.len() as u64,
            ..Removed::default()
        };
        TxnDone {
            revision: self.revision,
            path: vec![true],
            responses: vec![OneResponse {
                response: Some(TxnOpResponse::Removed(removed)),
            }],
            ..TxnDone::default()
        }
    }

    fn write(&mut self, group: u32, write: Write) -> Outcome {
        let id = write.id.expect("an id");
        if let Some(outcome) = self.done.get(&(id.session, id.sequence)) {
            return *outcome;
        }
        self.revision += 1;
        let revision = self.revision;
        self.applied.insert(group, revision);
        let keys = self.groups.entry(group).or_default();
        let found = keys.get(&write.key);
        let mut outcome = Outcome {
            revision,
            ..Outcome::default()
        };
        if !holds(&write.condition, found.map(|record| record.mod_revision)) {
            outcome.kind = OutcomeKind::ConditionFailed as i32;
            outcome.found_revision = found.map_or(0, |record| record.mod_revision);
            return outcome;
        }
        match write.action.expect("an action") {
            WriteAction::Put(put) => {
                let record = Record {
                    create_revision: found.map_or(revision, |record| record.create_revision),
                    mod_revision: revision,
                    version: found.map_or(1, |record| record.version + 1),
                    content_type: put.content_type,
                    value: put.value,
                    ..Record::default()
                };
                outcome.kind = OutcomeKind::Put as i32;
                outcome.create_revision = record.create_revision;
                outcome.version = record.version;
                keys.insert(write.key, record);
            }
            WriteAction::Delete(_) => {
                let existed = keys.remove(&write.key).is_some();
                outcome.kind = if existed {
                    OutcomeKind::Deleted
                } else {
                    OutcomeKind::Absent
                } as i32;
            }
            WriteAction::Txn(_)
            | WriteAction::Prepare(_)
            | WriteAction::Decide(_)
            | WriteAction::Settle(_)
            | WriteAction::Commit(_)
            | WriteAction::Abort(_)
            | WriteAction::Forget(_)
            | WriteAction::Own(_)
            | WriteAction::Take(_) => panic!("these tests do not send this action"),
        }
        self.done.insert((id.session, id.sequence), outcome);
        outcome
    }
}

fn holds(condition: &Option<Condition>, found: Option<u64>) -> bool {
    match condition
        .as_ref()
        .and_then(|condition| condition.kind.as_ref())
    {
        None => true,
        Some(ConditionKind::Absent(_)) => found.is_none(),
        Some(ConditionKind::Present(_)) => found.is_some(),
        Some(ConditionKind::RevisionIs(is)) => {
            found.is_some_and(|found| is.revisions.contains(&found))
        }
        Some(ConditionKind::RevisionIsNot(not)) => {
            found.is_none_or(|found| !not.revisions.contains(&found))
        }
    }
}

impl Groups for MemoryGroups {
    fn submit(&self, request: Request, reply: ReplyTo) {
        let mut state = self.state.lock().unwrap();
        state.at_least = request.at_least;
        if let Some(RequestBody::Write(write)) = &request.body {
            let id = Write::decode(write.clone()).unwrap().id.expect("an id");
            state.ids.push(id);
        }
        let scripted = if state.script_delay > 0 {
            state.script_delay -= 1;
            None
        } else {
            state.script.pop_front()
        };
        let body = match scripted {
            None => self.respond(&mut state, &request),
            Some(Some(failure)) => {
                if failure.is_unknown() {
                    // Simulate the worst case: the write is applied and only the response is lost.
                    self.respond(&mut state, &request);
                }
                ReplyBody::Error(failure.into())
            }
            Some(None) => {
                state.silenced.push(reply);
                return;
            }
        };
        let applied = state.applied.get(&request.group).copied();
        let revision = applied.unwrap_or(0).max(request.at_least);
        drop(state);
        reply(Reply {
            call: request.call,
            revision,
            body: Some(body),
            ..Reply::default()
        });
    }

    fn progress(&self, progress: SessionProgress) {
        self.state.lock().unwrap().progress = progress.finished_below;
    }
}

impl MemoryGroups {
    /// Returns the session progress that the groups last received.
    pub fn finished_below(&self) -> u64 {
        self.state.lock().unwrap().progress
    }
}
