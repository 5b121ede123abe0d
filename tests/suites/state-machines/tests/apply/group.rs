//! Validates and sequences commands as the leader of a data group does, and applies them to two replicas.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use caucus_api::limits::{is_valid_key, is_valid_put};
use caucus_api::shard::change::By;
use caucus_api::shard::compare::Target;
use caucus_api::shard::{
    Batch, Command, Convert, Freeze, LeaseStep, Place, Purge, Put, Remove, Span, Txn, TxnDone,
    Unit, Write, ZnodeStep, Znodes,
};
use caucus_api::txn::{TxnBuilder, below};
use caucus_api::{
    CommandBody, ConditionKind, IngestStep, LeaseStepKind, TxnOp, TxnOpResponse, WriteAction,
    ZnodeStepKind,
};
use caucus_fuzz::StepBytes;
use caucus_raft::Reply;
use caucus_ring::FormatLevel;
use caucus_state::{
    AppliedBatch, GroupState, PublishedState, WriteVerdict, compaction, packing, txn,
};
use prost::Message;

use crate::draw::{KindSet, StepChoices, Variants};
use crate::replica::{FuzzedReplica, trace};
use crate::{messages, reads};

pub(crate) const KINDS: &[&[(u8, &str)]] = &[
    CommandBody::KINDS,
    WriteAction::KINDS,
    TxnOp::KINDS,
    By::KINDS,
    Target::KINDS,
    ConditionKind::KINDS,
    LeaseStepKind::KINDS,
    ZnodeStepKind::KINDS,
    IngestStep::KINDS,
];

pub(crate) struct FuzzedGroup<'a> {
    pub(crate) leader: FuzzedReplica<GroupState, Arc<PublishedState>>,
    /// This replica computes no responses, has longer rounds, and restarts.
    follower: FuzzedReplica<GroupState, Arc<PublishedState>>,
    /// The last granted revision, or the frontier.
    pub(crate) granted: u64,
    /// The prepared attempts, each with a revision that was granted after its vote.
    pub(crate) attempts: Vec<(u64, u64)>,
    level: u32,
    pub(crate) executed: &'a mut KindSet,
    accepted: u64,
}

/// Runs one case, whose first step selects the initial state.
pub(crate) fn execute(steps: &[StepBytes], executed: &mut KindSet) -> u64 {
    let d = &mut StepChoices::new(&steps[0], 0);
    d.has_custom_rules = matches!(steps[0], [.., 192..=255]);
    let mut group = FuzzedGroup::new(d, executed);
    for step in &steps[1..] {
        let next = &mut StepChoices::new(step, group.granted);
        next.has_custom_rules = d.has_custom_rules;
        group.step(next);
    }
    group.compare_replicas();
    group.start_purge();
    group.accepted
}

fn is_valid(write: &Write) -> bool {
    let is_txn = |tree: &Txn| txn::check(tree, is_valid_key, is_valid_put).is_ok();
    match write.action.as_ref().unwrap() {
        WriteAction::Put(put) => is_valid_key(&write.key) && is_valid_put(put),
        WriteAction::Delete(_) => is_valid_key(&write.key),
        WriteAction::Txn(tree) | WriteAction::Own(tree) => is_txn(tree),
        WriteAction::Prepare(prepare) => prepare.txn.iter().all(is_txn),
        WriteAction::Settle(settle) => settle.prepare.iter().flat_map(|it| &it.txn).all(is_txn),
        _ => true,
    }
}

fn create_tree() -> TxnOp {
    let found = ZnodeStep {
        kind: ZnodeStepKind::Found as i32,
        ..ZnodeStep::default()
    };
    let tree = Znodes {
        root: messages::ROOT,
        steps: vec![found],
        ..Znodes::default()
    };
    TxnOp::Znodes(tree)
}

impl<'a> FuzzedGroup<'a> {
    pub(crate) fn new(d: &mut StepChoices<'_>, executed: &'a mut KindSet) -> Self {
        let mut group = FuzzedGroup {
            leader: FuzzedReplica::new(GroupState::new),
            follower: FuzzedReplica::new(GroupState::new),
            granted: d.pick(&[
                1,
                1,
                1,
                1 << 32,
                1 << 53,
                (1 << 62) - 20,
                (1 << 63) - 20,
                u64::MAX - 20,
            ]),
            attempts: Vec::new(),
            // A log can hold the batches of any release. Those below level 13 name no level.
            level: d.pick(&[FormatLevel::LATEST.number(), 0, 13, 14]),
            executed,
            accepted: 0,
        };
        group.start(d);
        group
    }

    fn start(&mut self, d: &mut StepChoices<'_>) {
        self.leader.published.set_watched(d.flag());
        self.apply(CommandBody::Bootstrap(messages::bootstrap(d)));
        if !d.one_in(4) {
            self.apply(CommandBody::Convert(Convert {
                until: vec![0xff].into(),
            }));
        }
        if !d.one_in(8) {
            let session = LeaseStep {
                kind: LeaseStepKind::Grant as i32,
                id: 1,
                ttl_s: 1,
                secret: "a".into(),
                ..LeaseStep::default()
            };
            self.propose_own(WriteAction::Own(
                TxnBuilder::new()
                    .operation(TxnOp::Lease(session))
                    .operation(create_tree())
                    .build(),
            ));
        }
    }

    /// Compares the replicas after the first entry of a purge of all vnodes.
    fn start_purge(&mut self) {
        let vnodes = self.leader.published.view().scope.owned.to_packed().into();
        self.apply(CommandBody::Freeze(Freeze { r#move: 1, vnodes }));
        self.apply(CommandBody::Purge(Purge {
            r#move: 1,
            records_max: 1,
        }));
        self.compare_after_restart();
    }

    fn compare_replicas(&mut self) {
        self.compare_after_restart();
        reads::everything(&*self.leader.engine, &self.leader.published.view());
    }

    fn compare_after_restart(&mut self) {
        self.follower.restart();
        let [leader, follower] = [&self.leader, &self.follower].map(|it| {
            let view = it.published.view();
            (
                view.applied,
                view.highest,
                BTreeMap::from_iter(it.published.leases().all()),
                reads::replicated(&*it.engine, &view),
            )
        });
        assert_eq!(leader, follower, "the replicas must agree");
    }

    fn step(&mut self, d: &mut StepChoices<'_>) {
        d.lease = self.leader.published.leases().get(1).unwrap_or_default();
        match d.below(64) {
            63 => self.level = FormatLevel::LATEST.number(),
            62 => self.follower.restart(),
            56.. => return reads::some(d, &self.leader.published, &*self.leader.engine),
            40.. => self.follower.end_round(),
            _ => {}
        }
        let command: CommandBody = d.variant();
        if self.leader.published.view().is_following && !matches!(command, CommandBody::Ingest(_)) {
            self.send(Some(IngestStep::End(Unit {})));
        }
        match command {
            CommandBody::Ingest(ingest) => self.follow(ingest.step, d.one_in(8)),
            CommandBody::Batch(batch) => {
                let version = self
                    .leader
                    .published
                    .view()
                    .scope
                    .routing
                    .as_ref()
                    .unwrap()
                    .rules
                    .version();
                let mut writes = d.list(|d| messages::write(d, version));
                writes.retain(is_valid);
                writes
                    .iter_mut()
                    .for_each(|write| self.coordinate(write, d));
                if d.one_in(8) {
                    self.propose(batch.clone(), &writes);
                }
                self.propose(batch, &writes);
            }
            CommandBody::Compact(_) => {
                self.apply(command);
                let (engine, published) = (&*self.leader.engine, &self.leader.published);
                let view = published.view();
                compaction::remove(
                    engine,
                    published,
                    1,
                    1..view.compacted.min(view.resolved).max(1),
                )
                .unwrap();
            }
            other => _ = self.apply(other),
        }
    }

    fn grant(&mut self) -> u64 {
        self.granted = self.granted.saturating_add(1);
        self.granted
    }

    /// Fills in the fields that only a coordinator chooses.
    fn coordinate(&mut self, write: &mut Write, d: &mut StepChoices<'_>) {
        let known = self.attempts.iter().rev().nth(d.pick(&[0, 0, 0, 1]));
        let (attempt, revision) = known.copied().unwrap_or_default();
        match write.action.as_mut().unwrap() {
            WriteAction::Prepare(it) if it.coordinator != 1 => it.attempt = self.grant(),
            WriteAction::Settle(it) => {
                let prepare = it.prepare.as_mut().unwrap();
                (prepare.coordinator, prepare.attempt) = (1, self.grant());
            }
            WriteAction::Commit(it) => (it.attempt, it.revision) = (attempt, revision),
            WriteAction::Decide(it) => it.attempt = attempt,
            WriteAction::Abort(it) => it.attempt = attempt,
            WriteAction::Forget(it) => it.attempt = attempt,
            _ => {}
        }
    }

    pub(crate) fn propose_own(&mut self, action: WriteAction) {
        self.propose(
            Batch::default(),
            &[Write {
                action: Some(action),
                ..Write::default()
            }],
        );
    }

    fn propose(&mut self, mut batch: Batch, writes: &[Write]) {
        if !writes
            .iter()
            .all(|it| matches!(it.action, Some(WriteAction::Abort(_))))
        {
            let count: u32 = writes.iter().map(txn::revision_count).sum();
            let Some(last) = self.granted.checked_add(count.into()) else {
                return;
            };
            (batch.first_revision, self.granted) = (self.granted + 1, last);
        }
        batch.level = self.level;
        batch.writes = writes.iter().map(|it| it.encode_to_vec().into()).collect();
        if self.leader.published.view().separates_values {
            batch.writes = batch.writes.iter().map(packing::pack_write).collect();
        }
        trace(&writes);
        let applied: AppliedBatch = self.apply(CommandBody::Batch(batch)).take().unwrap();
        trace(&applied);
        for (write, verdict) in writes.iter().zip(applied.verdicts) {
            let action = write.action.as_ref().unwrap();
            match (action, verdict) {
                (
                    _,
                    WriteVerdict::Refused(_)
                    | WriteVerdict::Committed {
                        responses: None, ..
                    },
                ) => {
                    continue;
                }
                (_, WriteVerdict::Prepared { attempt, .. }) => {
                    let revision = self.grant();
                    self.attempts.push((attempt, revision));
                }
                (WriteAction::Txn(tree), WriteVerdict::Txn(done)) => {
                    self.count_operations(tree, &done)
                }
                (WriteAction::Put(_), _) => {
                    let kinds = write.condition.iter().flat_map(|it| &it.kind);
                    self.executed.extend(kinds.map(Variants::kind_name));
                }
                _ => {}
            }
            self.executed.insert(action.kind_name());
            self.accepted += 1;
        }
    }

    /// Records the kinds of the operations that have succeeded.
    fn count_operations(&mut self, tree: &Txn, done: &TxnDone) {
        let executed = &mut *self.executed;
        executed.extend(
            tree.compares
                .iter()
                .flat_map(|it| &it.target)
                .map(Variants::kind_name),
        );
        let branch = if done.path[0] {
            &tree.then
        } else {
            &tree.otherwise
        };
        executed.extend(
            branch
                .iter()
                .flat_map(|it| &it.operation)
                .map(Variants::kind_name),
        );
        for (step, response) in txn::chosen(tree, &done.path).iter().zip(&done.responses) {
            match (&step.operation.operation, &response.response) {
                (Some(TxnOp::Lease(it)), _) => _ = executed.insert(it.kind().kind_name()),
                (Some(TxnOp::Change(it)), _) => executed.extend(it.by.iter().map(By::kind_name)),
                (Some(TxnOp::Znodes(it)), Some(TxnOpResponse::Znodes(done)))
                    if done.refusal == 0 =>
                {
                    executed.extend(it.steps.iter().map(|step| step.kind().kind_name()));
                }
                _ => {}
            }
        }
    }

    pub(crate) fn apply(&mut self, command: CommandBody) -> Reply {
        trace(&command);
        self.executed.insert(command.kind_name());
        let entry = Bytes::from(
            Command {
                command: Some(command),
            }
            .encode_to_vec(),
        );
        let reply = self.leader.apply(entry.clone(), true);
        self.leader.end_round();
        self.follower.apply(entry, false);
        reply
    }
}

/// The creation of a tree reads only its own vnode, and the restarted replica has no directory cache.
#[test]
fn cached_directory_has_no_keys_of_other_vnodes() {
    let (d, executed) = (
        &mut StepChoices::new(&[0, 0, 0, 0, 7], 0),
        &mut KindSet::new(),
    );
    d.has_custom_rules = true;
    let mut group = FuzzedGroup::new(d, executed);
    let routing = group.leader.published.view().scope.routing.clone().unwrap();
    let mut keys = (0..100).map(|number| Bytes::from(format!("/@zk/t/a/{number}")));
    let key = keys.find(|key| routing.vnode(key) != routing.vnode(&messages::ROOT));
    let put = Place {
        key: key.unwrap(),
        put: Some(Put::default()),
        ..Place::default()
    };
    let span = Span {
        vnodes: messages::all_vnodes(),
        ..below(&messages::ROOT)
    };
    let delete = Remove {
        span: Some(span),
        ..Remove::default()
    };
    for operation in [
        create_tree(),
        TxnOp::Remove(delete),
        TxnOp::Place(put),
        create_tree(),
    ] {
        group.propose_own(WriteAction::Own(
            TxnBuilder::new().operation(operation).build(),
        ));
        group.compare_replicas();
    }
    assert_eq!(group.accepted, 4);
}
