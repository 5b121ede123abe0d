//! Builds a log from request specs, including commands that a leader should never propose.

use std::collections::BTreeMap;

use bytes::Bytes;
use caucus_api::shard::{
    Abort, Batch, Bootstrap, Command, Commit, Compact, Compared, Condition, Convert, Decide,
    Delete, Forget, Part, Participant, Prepare, Problem, Put, Record, RequestId, Revisions,
    SessionProgress, Settle, Txn, Unit, Write,
};
use caucus_api::{CommandBody, ConditionKind, ProblemKind, TxnOp, WriteAction};
use caucus_engine::keys::state_kind;
use caucus_ring::{Ring, Rule, RuleEntry, Rules, VnodeSet, wire};
use proptest::prelude::*;
use prost::Message;

use super::super::WriteVerdict;
use super::super::packing::pack_write;
pub(super) use super::generators::KEYS;
use super::generators::{Attach, RequestBuilder, TxnSpec, VALUES, attach, tree};
use super::harness::TestLogEntry;
use super::model::{GroupModel, ModelFault};

pub(super) const VNODES: u32 = 16;
const SESSIONS: u8 = 3;

/// The group under test. `OTHER` is its peer in cross-group transactions.
pub(super) const GROUP: u32 = 5;
pub(super) const OTHER: u32 = 6;

/// The spec of one write that a leader might propose.
#[derive(Clone, Debug)]
pub(super) struct WriteSpec {
    session: u8,
    /// The idempotency key and the fingerprint of the body, if any.
    named: Option<(u8, u8)>,
    /// Resends this earlier request of the session instead of a new one.
    again: Option<u8>,
    /// Whether the session knows the latest revision.
    informed: bool,
    what: WriteKind,
    flaw: Flaw,
}

#[derive(Clone, Debug)]
enum WriteKind {
    Put(usize, ConditionSpec, usize, Option<Attach>),
    Delete(usize, ConditionSpec),
    Txn(TxnSpec),
    Own(TxnSpec),
    /// The flag says whether this group is the coordinator.
    Prepare(TxnSpec, bool),
    /// An index into the attempts so far, and the path.
    Decide(u8, [bool; 3]),
    Commit(u8, [bool; 3]),
    Abort(u8),
    Forget(u8, u8),
    /// The other participants' results for the compares and for the operations.
    Settle(TxnSpec, u8, u8),
}

#[derive(Clone, Copy, Debug)]
enum ConditionSpec {
    Nothing,
    Absent,
    Present,
    /// The flag says whether the list includes the key's revision.
    RevisionIs(bool),
    RevisionIsNot(bool),
}

#[derive(Clone, Copy, Debug)]
enum Flaw {
    None,
    OtherRules,
    Unreadable,
}

#[derive(Clone, Debug)]
pub(super) enum LogAction {
    Batch {
        writes: Vec<WriteSpec>,
        /// For each session, the number of its latest requests that are unfinished.
        progress: Vec<(u8, u8)>,
        /// The offset of the batch's first revision from the first unused revision.
        gap: i64,
        /// Expires idempotency keys that are older than this many batches.
        forget: Option<u8>,
    },
    /// Other groups are granted a revision, and one of them decides.
    Elsewhere(u8),
    /// Compacts up to this many revisions ago.
    Compact(u8),
    /// A step of the conversion, up to a vnode of CURRENT or HISTORY.
    Convert(u8),
    /// A no-op command.
    Idle,
    /// A duplicate bootstrap command.
    Bootstrap,
}

fn what() -> impl Strategy<Value = WriteKind> {
    let must = prop_oneof![
        4 => Just(ConditionSpec::Nothing),
        1 => Just(ConditionSpec::Absent),
        1 => Just(ConditionSpec::Present),
        2 => any::<bool>().prop_map(ConditionSpec::RevisionIs),
        1 => any::<bool>().prop_map(ConditionSpec::RevisionIsNot),
    ];
    let key = 0..KEYS.len();
    let put = (key.clone(), must.clone(), 0..VALUES.len(), attach());
    prop_oneof![
        6 => put.prop_map(|(key, must, value, lease)| WriteKind::Put(key, must, value, lease)),
        3 => (key, must).prop_map(|(key, must)| WriteKind::Delete(key, must)),
        6 => tree().prop_map(WriteKind::Txn),
        1 => tree().prop_map(WriteKind::Own),
        3 => (tree(), any::<bool>()).prop_map(|(tree, ours)| WriteKind::Prepare(tree, ours)),
        3 => any::<(u8, [bool; 3])>().prop_map(|(pick, path)| WriteKind::Decide(pick, path)),
        3 => any::<(u8, [bool; 3])>().prop_map(|(pick, path)| WriteKind::Commit(pick, path)),
        2 => any::<u8>().prop_map(WriteKind::Abort),
        1 => any::<(u8, u8)>().prop_map(|(pick, other)| WriteKind::Forget(pick, other)),
        2 => (tree(), any::<u8>(), any::<u8>())
            .prop_map(|(tree, found, wrong)| WriteKind::Settle(tree, found, wrong)),
    ]
}

fn spec() -> impl Strategy<Value = WriteSpec> {
    let flaw = prop_oneof![
        40 => Just(Flaw::None),
        1 => Just(Flaw::OtherRules),
        1 => Just(Flaw::Unreadable),
    ];
    let who = (
        0..SESSIONS,
        prop::option::weighted(0.15, (0..3_u8, 1..3_u8)),
        prop::option::weighted(0.2, any::<u8>()),
        prop::bool::weighted(0.7),
    );
    (who, what(), flaw).prop_map(
        |((session, named, again, informed), what, flaw)| WriteSpec {
            session,
            named,
            again,
            informed,
            what,
            flaw,
        },
    )
}

pub(super) fn acts() -> impl Strategy<Value = Vec<LogAction>> {
    let progress = prop::collection::vec((0..SESSIONS, 0..4_u8), 0..3);
    let gap = prop_oneof![30 => 0..3_i64, 1 => -4..0_i64];
    let forget = prop::option::weighted(0.2, 0..6_u8);
    let writes = prop::collection::vec(spec(), 0..6);
    let batch = (writes, progress, gap, forget).prop_map(|(writes, progress, gap, forget)| {
        LogAction::Batch {
            writes,
            progress,
            gap,
            forget,
        }
    });
    let act = prop_oneof![
        24 => batch,
        2 => any::<u8>().prop_map(LogAction::Elsewhere),
        2 => (0..8_u8).prop_map(LogAction::Compact),
        1 => any::<u8>().prop_map(|step| step.checked_sub(32).map_or(LogAction::Idle, LogAction::Convert)),
        1 => Just(LogAction::Bootstrap),
    ];
    prop::collection::vec(act, 1..30)
}

pub(super) fn rules() -> Rules {
    let entry = RuleEntry {
        prefix: b"/whole/".to_vec(),
        rule: Rule::WholeKey,
    };
    Rules::new(3, vec![entry]).unwrap()
}

/// Returns all vnodes except every third one.
pub(super) fn owned() -> VnodeSet {
    let all = Ring::new(VNODES).unwrap();
    all.iter().filter(|vnode| vnode.0 % 3 != 1).collect()
}

pub(super) fn command(kind: CommandBody) -> Bytes {
    let command = Command {
        command: Some(kind),
    };
    command.encode_to_vec().into()
}

pub(super) fn bootstrap() -> Bytes {
    command(CommandBody::Bootstrap(Bootstrap {
        cluster_id: Bytes::from_static(&[7; 16]),
        group: GROUP,
        vnodes: VNODES,
        owned: owned().to_packed().into(),
        rules_version: rules().version(),
        rules: wire::Rules::from(&rules()).encode_to_vec().into(),
    }))
}

/// A log with the expected result of each entry.
pub(super) struct GeneratedHistory {
    pub(super) model: GroupModel,
    pub(super) entries: Vec<TestLogEntry>,
    /// `None` for an entry that is not a batch.
    pub(super) verdicts: Vec<Option<Vec<WriteVerdict>>>,
    /// Whether the log uses revisions that the oracle would never grant.
    pub(super) overlaps: bool,
    sessions: Vec<GeneratedSession>,
    /// The last revision granted to any group.
    granted: u64,
    /// All attempts that were ever prepared. `decided` holds the commit revisions that other groups chose.
    attempts: Vec<u64>,
    decided: BTreeMap<u64, u64>,
    /// The Prepares that other coordinators sent to this group.
    sent_prepares: BTreeMap<u64, Bytes>,
    /// The revisions that were granted as attempt ids.
    names: Vec<u64>,
    separates_values: bool,
}

#[derive(Default)]
struct GeneratedSession {
    sent: Vec<Bytes>,
    /// The stamp of the last request. Stamps never decrease.
    stamp: u64,
}

impl GeneratedHistory {
    /// Starts a history with the bootstrap command at index 1.
    pub(super) fn new(items_max: usize) -> GeneratedHistory {
        GeneratedHistory::with(items_max, None)
    }

    /// Like `new`, with an optional fault in the model.
    pub(super) fn with(items_max: usize, fault: Option<ModelFault>) -> GeneratedHistory {
        let ring = Ring::new(VNODES).unwrap();
        let mut model = GroupModel::new(ring, rules(), (GROUP, owned()), items_max);
        model.fault = fault;
        let mut history = GeneratedHistory {
            model,
            entries: Vec::new(),
            verdicts: Vec::new(),
            overlaps: false,
            sessions: (0..SESSIONS).map(|_| GeneratedSession::default()).collect(),
            granted: 0,
            attempts: Vec::new(),
            decided: BTreeMap::new(),
            sent_prepares: BTreeMap::new(),
            names: Vec::new(),
            separates_values: false,
        };
        history.push(bootstrap(), None);
        history
    }

    pub(super) fn of(acts: &[LogAction], items_max: usize) -> GeneratedHistory {
        let mut history = GeneratedHistory::new(items_max);
        for act in acts {
            history.extend(act);
        }
        history
    }

    fn push(&mut self, command: Bytes, verdicts: Option<Vec<WriteVerdict>>) {
        let index = self.next_index();
        self.entries.push(TestLogEntry { index, command });
        self.verdicts.push(verdicts);
    }

    /// Returns the next index, leaving gaps for Raft's own entries.
    fn next_index(&self) -> u64 {
        let entries = self.entries.len() as u64;
        1 + entries + entries / 3
    }

    fn grant(&mut self) -> u64 {
        self.granted = self.granted.max(self.model.highest) + 1;
        self.granted
    }

    pub(super) fn extend(&mut self, act: &LogAction) {
        match act {
            LogAction::Idle => {
                let nothing = CommandBody::Compact(Compact {
                    revision: 0,
                    keeps_history: false,
                    breaks_pins: false,
                });
                self.push(command(nothing), None);
            }
            LogAction::Bootstrap => self.push(bootstrap(), None),
            LogAction::Convert(step) => {
                let (kind, vnode) = (step / VNODES as u8 % 3, step % VNODES as u8);
                let until = vec![state_kind::CURRENT + kind, 0, vnode].into();
                self.separates_values = true;
                self.push(command(CommandBody::Convert(Convert { until })), None);
            }
            LogAction::Compact(back) => {
                let revision = self.model.highest.saturating_sub(u64::from(*back));
                self.model.compact(revision);
                self.push(
                    command(CommandBody::Compact(Compact {
                        revision,
                        keeps_history: false,
                        breaks_pins: false,
                    })),
                    None,
                );
            }
            LogAction::Elsewhere(pick) => {
                let revision = self.grant();
                let attempt = self.attempt(*pick);
                self.decided.entry(attempt).or_insert(revision);
            }
            LogAction::Batch {
                writes,
                progress,
                gap,
                forget,
            } => {
                let writes: Vec<Bytes> = writes.iter().map(|spec| self.write(spec)).collect();
                self.leaders(writes, progress, *gap, *forget);
            }
        }
    }

    fn leaders(&mut self, writes: Vec<Bytes>, progress: &[(u8, u8)], gap: i64, forget: Option<u8>) {
        let progress = progress.iter().map(|(session, open)| {
            let of = &self.sessions[usize::from(*session)];
            SessionProgress {
                session: u64::from(*session),
                finished_below: (of.sent.len() as u64).saturating_sub(u64::from(*open)),
                stamp: of.stamp,
            }
        });
        let progress = progress.collect();
        self.overlaps |= gap < 0;
        let free = match gap < 0 {
            true => self.model.highest + 1,
            false => self.granted.max(self.model.highest) + 1,
        };
        let mut first_revision = free.saturating_add_signed(gap).max(1);
        // The oracle never grants a revision twice, so no Prepare can reuse the id of a settled attempt.
        let block = first_revision..first_revision + writes.len() as u64;
        if self.names.iter().any(|name| block.contains(name)) {
            first_revision = self.granted.max(self.model.highest) + 1;
        }
        let last = first_revision + writes.len() as u64;
        self.granted = self.granted.max(last);
        // The clock sometimes does not advance, and a new leader's clock lags.
        let entries = self.entries.len() as u64;
        let lag = if entries % 5 == 4 { 3 } else { 0 };
        let time_ms = 1000 * (entries / 2 + 10 - lag);
        let forget_before_ms = forget.map_or(0, |back| time_ms - 1000 * u64::from(back));
        self.batch(Batch {
            first_revision,
            writes,
            progress,
            time_ms,
            forget_before_ms,
            // The map of a new leader may still show the previous level.
            level: 13 * u32::from(entries % 7 > 2),
            ..Batch::default()
        });
    }

    pub(super) fn batch(&mut self, mut batch: Batch) {
        let verdicts = self.model.batch(self.next_index(), &batch);
        for verdict in &verdicts {
            if let WriteVerdict::Prepared { attempt, .. } = verdict
                && !self.attempts.contains(attempt)
            {
                self.attempts.push(*attempt);
            }
        }
        if self.separates_values {
            batch.writes = batch.writes.iter().map(pack_write).collect();
        }
        self.push(command(CommandBody::Batch(batch)), Some(verdicts));
    }

    fn attempt(&self, pick: u8) -> u64 {
        let prepared: Vec<u64> = self.model.attempts.keys().copied().collect();
        // Usually pick an attempt that is still in the state.
        let pool = match prepared.is_empty() || pick >= 224 {
            true => &self.attempts,
            false => &prepared,
        };
        let pick = usize::from(pick) % pool.len().max(1);
        pool.get(pick).copied().unwrap_or(999)
    }

    fn write(&mut self, spec: &WriteSpec) -> Bytes {
        let at = usize::from(spec.session);
        let theirs = matches!(spec.what, WriteKind::Prepare(_, false));
        if let Some(back) = spec.again {
            let sent: Vec<&Bytes> = match theirs {
                // Include finished attempts, to simulate a long-delayed duplicate.
                true => self.sent_prepares.values().collect(),
                false => self.sessions[at].sent.iter().collect(),
            };
            if !sent.is_empty() {
                return sent[usize::from(back) % sent.len()].clone();
            }
        }
        let action = self.action(&spec.what);
        let session = &mut self.sessions[at];
        if spec.informed {
            session.stamp = session.stamp.max(self.model.highest);
        }
        let (must, key) = match &spec.what {
            WriteKind::Put(key, must, ..) | WriteKind::Delete(key, must) => (*must, KEYS[*key]),
            // The home key of a transaction.
            _ => (ConditionSpec::Nothing, first_mine(&self.model)),
        };
        let name = RequestId {
            session: u64::from(spec.session),
            sequence: session.sent.len() as u64,
            stamp: session.stamp,
        };
        let (id, fingerprint) = match spec.named {
            Some((name, body)) => {
                let name = u64::from(name);
                let id = RequestId {
                    session: 1000 + name,
                    sequence: name,
                    stamp: 0,
                };
                (id, u64::from(body))
            }
            None => (name, 0),
        };
        let write = Write {
            id: Some(id),
            fingerprint,
            key: Bytes::from_static(key),
            condition: condition(must, self.model.keys.get(key)),
            rules_version: match spec.flaw {
                Flaw::OtherRules => rules().version() - 1,
                Flaw::None | Flaw::Unreadable => rules().version(),
            },
            action: Some(action),
            ..Write::default()
        };
        let mut bytes = write.encode_to_vec();
        if matches!(spec.flaw, Flaw::Unreadable) {
            bytes.push(0xff);
        }
        let bytes = Bytes::from(bytes);
        match &write.action {
            Some(WriteAction::Prepare(prepare)) if theirs => {
                self.sent_prepares.insert(prepare.attempt, bytes.clone());
            }
            _ => session.sent.push(bytes.clone()),
        }
        bytes
    }

    fn action(&mut self, what: &WriteKind) -> WriteAction {
        let plan = |alone| RequestBuilder {
            model: &self.model,
            alone,
        };
        match what {
            WriteKind::Put(_, _, value, attach) => {
                let put = Put {
                    value: Bytes::from_static(VALUES[*value]),
                    content_type: "text/plain".to_owned(),
                    ..Put::default()
                };
                WriteAction::Put(plan(true).attached(*attach, put))
            }
            WriteKind::Delete(..) => WriteAction::Delete(Delete {}),
            WriteKind::Txn(tree) => WriteAction::Txn(plan(true).tree(tree)),
            WriteKind::Own(tree) => WriteAction::Own(plan(true).tree(tree)),
            WriteKind::Prepare(tree, ours) => {
                let participant = |group, vnodes: VnodeSet| Participant {
                    group,
                    vnodes: vnodes.to_packed().into(),
                };
                let txn = Some(plan(false).tree(tree));
                let theirs = VnodeSet::full(VNODES).difference(&owned());
                let attempt = if *ours { 0 } else { self.grant() };
                WriteAction::Prepare(Prepare {
                    txn,
                    coordinator: if *ours { GROUP } else { OTHER },
                    attempt,
                    // Some attempts are retries with an older priority.
                    priority: (attempt % 3) * (attempt / 2),
                    participants: vec![participant(OTHER, theirs), participant(GROUP, owned())],
                    ..Prepare::default()
                })
            }
            WriteKind::Decide(pick, path) => WriteAction::Decide(Decide {
                attempt: self.attempt(*pick),
                path: path.to_vec(),
            }),
            WriteKind::Commit(pick, path) => {
                let attempt = self.attempt(*pick);
                let granted = self.grant();
                let revision = *self.decided.entry(attempt).or_insert(granted);
                WriteAction::Commit(Commit {
                    attempt,
                    revision,
                    path: path.to_vec(),
                })
            }
            WriteKind::Abort(pick) => {
                let attempt = self.attempt(*pick);
                WriteAction::Abort(Abort { attempt })
            }
            WriteKind::Forget(pick, other) => WriteAction::Forget(Forget {
                attempt: self.attempt(*pick),
                others: vec![self.attempt(*other)],
            }),
            WriteKind::Settle(tree, found, wrong) => {
                let WriteAction::Prepare(mut prepare) =
                    self.action(&WriteKind::Prepare(tree.clone(), true))
                else {
                    unreachable!("the action is a Prepare");
                };
                prepare.attempt = self.grant();
                self.names.push(prepare.attempt);
                let compares = prepare.txn.as_ref().map_or(0, compares);
                let compared = (0..compares).map(|number| Compared {
                    keys: u64::from(found >> (number % 8) & 1),
                    failed: found >> ((number + 3) % 8) & 1 == 1,
                });
                let problem = Problem {
                    operation: u32::from(wrong / 8 % 4),
                    kind: ProblemKind::KeyNotFound as i32,
                };
                let part = Part {
                    compared: compared.collect(),
                    problems: (wrong % 8 == 0).then_some(problem).into_iter().collect(),
                    responses: Vec::new(),
                };
                WriteAction::Settle(Settle {
                    prepare: Some(prepare),
                    parts: vec![part],
                })
            }
        }
    }
}

/// Returns the number of compares in a tree.
fn compares(txn: &Txn) -> usize {
    let operations = txn.then.iter().chain(&txn.otherwise);
    let inner = operations.map(|operation| match &operation.operation {
        Some(TxnOp::Txn(inner)) => compares(inner),
        Some(_) | None => 0,
    });
    txn.compares.len() + inner.sum::<usize>()
}

fn first_mine(model: &GroupModel) -> &'static [u8] {
    let mine = |key: &&&[u8]| model.owned.contains(model.vnode(key));
    KEYS.iter().find(mine).copied().unwrap_or_default()
}

fn condition(must: ConditionSpec, known: Option<&Record>) -> Option<Condition> {
    let of = |hit: bool| Revisions {
        revisions: match known {
            Some(record) if hit => vec![9_999_999, record.mod_revision],
            Some(_) | None => vec![9_999_999, 0],
        },
    };
    let kind = match must {
        ConditionSpec::Nothing => None,
        ConditionSpec::Absent => Some(ConditionKind::Absent(Unit {})),
        ConditionSpec::Present => Some(ConditionKind::Present(Unit {})),
        ConditionSpec::RevisionIs(hit) => Some(ConditionKind::RevisionIs(of(hit))),
        ConditionSpec::RevisionIsNot(hit) => Some(ConditionKind::RevisionIsNot(of(hit))),
    };
    kind.map(|kind| Condition { kind: Some(kind) })
}
