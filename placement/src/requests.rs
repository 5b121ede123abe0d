//! The request handlers, one function per request type.

use std::time::Duration;

use bytes::Bytes;
use caucus_api::placement::error::Code;
use caucus_api::placement::{
    self, AccountsSince, Activate, Activated, Backing, ChangeReport, Error, FollowMap,
    LastGrantedRevision, Leading, Map, MemberStatus, MoveReport, Operate, Register, Registered,
    Report, Request, Response, Retire, RulesReport,
};
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_ring::{Epoch, FormatLevel, GroupId, GroupState, NodeId, Roles};
use tokio::time::timeout;

use crate::catalog::{Command, CommandOutput, Refusal, RegisterNode, RetireGroup, StorageUuid};
use crate::oracle::{BLOCK_REVISIONS_MAX, Granted, OracleError, OracleRequest};
use crate::propose::{ProposalError, propose};
use crate::service::Placement;

/// The maximum time that a request waits for a new map.
const MAP_WAIT_MAX: Duration = Duration::from_secs(60);

/// A request, classified by the component that serves it.
pub(crate) enum ClassifiedRequest {
    /// Served by the oracle's queue, in arrival order.
    Oracle(OracleRequest, Option<Backing>),
    /// Served by its own task.
    Other(TaskRequest),
}

/// A request that is served by its own task; see [`ClassifiedRequest::Other`].
pub(crate) enum TaskRequest {
    FollowMap(FollowMap),
    Register(RegisterNode),
    Report(Box<Report>),
    Times(placement::TimesQuery),
    Activate(GroupId),
    Retire(RetireGroup),
    Operate(Operate),
    ChangeReport(ChangeReport),
    MoveReport(MoveReport),
    RulesReport(RulesReport),
    AccountsSince(AccountsSince),
    /// Checks whether the replica with this id is a member of the group.
    FindMember(u64),
}

/// Validates and classifies a request. Returns the error response for an invalid one.
pub(crate) fn sort(request: Request) -> Result<ClassifiedRequest, Response> {
    let task = match request.body {
        Some(PlacementRequestBody::GrantRequest(outgoing)) => {
            if !(1..=BLOCK_REVISIONS_MAX).contains(&outgoing.count) {
                return Err(invalid(format!(
                    "a block must have 1 to {BLOCK_REVISIONS_MAX} revisions, not {}",
                    outgoing.count
                )));
            }
            return Ok(ClassifiedRequest::Oracle(
                OracleRequest::Block(outgoing.count),
                outgoing.backing,
            ));
        }
        Some(PlacementRequestBody::LastGranted(outgoing)) => {
            let wanted = match outgoing.skip_to {
                0 => OracleRequest::Last,
                revision => OracleRequest::SkipTo(revision),
            };
            return Ok(ClassifiedRequest::Oracle(wanted, outgoing.backing));
        }
        Some(PlacementRequestBody::FollowMap(follow)) => TaskRequest::FollowMap(follow),
        Some(PlacementRequestBody::Register(register)) => {
            TaskRequest::Register(registration(register)?)
        }
        Some(PlacementRequestBody::Report(report)) => TaskRequest::Report(Box::new(report)),
        Some(PlacementRequestBody::Times(query)) => TaskRequest::Times(query),
        Some(PlacementRequestBody::Activate(Activate { group })) => {
            TaskRequest::Activate(GroupId(group))
        }
        Some(PlacementRequestBody::Retire(Retire { group, epoch })) => {
            TaskRequest::Retire(RetireGroup {
                group: GroupId(group),
                epoch: Epoch(epoch),
            })
        }
        Some(PlacementRequestBody::Operate(operate)) => TaskRequest::Operate(operate),
        Some(PlacementRequestBody::ChangeReport(report)) => TaskRequest::ChangeReport(report),
        Some(PlacementRequestBody::MoveReport(report)) => TaskRequest::MoveReport(report),
        Some(PlacementRequestBody::RulesReport(report)) => TaskRequest::RulesReport(report),
        Some(PlacementRequestBody::AccountsSince(since)) => TaskRequest::AccountsSince(since),
        Some(PlacementRequestBody::FindMember(task)) => TaskRequest::FindMember(task.replica),
        // The node serves consistency checks itself.
        Some(PlacementRequestBody::Consistency(_)) | None => {
            return Err(invalid("unknown request type".to_owned()));
        }
    };
    Ok(ClassifiedRequest::Other(task))
}

fn registration(register: Register) -> Result<RegisterNode, Response> {
    let storage = register.storage_id[..].try_into();
    let storage = storage.map_err(|_| invalid("a storage id must have 16 bytes".to_owned()))?;
    Ok(RegisterNode {
        id: NodeId(register.node),
        storage: StorageUuid(storage),
        peer_address: register.peer_addr,
        client_address: register.client_addr,
        zone: register.zone,
        roles: Roles {
            router: register.router,
            shard: register.shard,
            placement: register.placement,
        },
        level: register.level.max(FormatLevel::Initial.number()),
    })
}

impl Placement {
    pub(crate) fn call_oracle(
        &self,
        wanted: OracleRequest,
        backing: Option<Backing>,
        reply: impl FnOnce(Response) + Send + 'static,
    ) {
        let this = self.me();
        let answer = move |result: Result<Granted, OracleError>| {
            let response = match result {
                Ok(Granted::Block(block)) => {
                    response_of(PlacementResponseBody::Granted(placement::Granted {
                        first: block.first,
                        count: block.count,
                    }))
                }
                Ok(Granted::Last { revision, term }) => {
                    let this = this.as_ref();
                    let leader = this.and_then(|this| this.group.leadership().leader);
                    response_of(PlacementResponseBody::LastGranted(LastGrantedRevision {
                        revision,
                        leader: leader.unwrap_or(0),
                        term,
                        applied_index: this.map_or(0, |this| this.view.applied().at.index),
                    }))
                }
                Err(OracleError::NotLeader { leader }) => match &this {
                    Some(this) => this.not_leader(leader),
                    None => unavailable("the service has shut down"),
                },
                Err(OracleError::Unavailable(reason)) => unavailable(&reason),
            };
            reply(match &this {
                Some(this) => this.with_leader(response),
                None => response,
            });
        };
        let confirm = |Backing { term, replica }| {
            self.group
                .confirm_by(caucus_raft::Backing { term, replica })
        };
        let confirmed = backing.and_then(confirm);
        match confirmed.and_then(|confirmed| self.oracle.grant_at_once(wanted, confirmed)) {
            Some(granted) => answer(Ok(granted)),
            None => self.oracle.request_revisions(wanted, Box::new(answer)),
        }
    }

    pub(crate) async fn answer(&self, task: TaskRequest) -> Response {
        let response = match task {
            TaskRequest::FollowMap(follow) => self.follow_map(follow).await,
            TaskRequest::Register(register) => self.register(register).await,
            TaskRequest::Times(query) => self.query_times(query).await,
            TaskRequest::Report(report) => self.report(&report),
            TaskRequest::Activate(group) => self.activate(group).await,
            TaskRequest::Retire(retire) => self.retire(retire).await,
            TaskRequest::Operate(operate) => self.operate(operate).await,
            TaskRequest::ChangeReport(report) => self.handle_change_report(report).await,
            TaskRequest::MoveReport(report) => self.handle_move_report(report).await,
            TaskRequest::RulesReport(report) => self.handle_rules_report(report).await,
            TaskRequest::AccountsSince(since) => self.accounts_since(since).await,
            TaskRequest::FindMember(replica) => self.find_member(replica).await,
        };
        self.with_leader(response)
    }

    /// Adds the current leader to a response, so that all nodes soon learn of a new term from any request.
    fn with_leader(&self, response: Response) -> Response {
        let now = self.group.leadership();
        let leading = now.leader.map(|node| Leading {
            node,
            term: now.term,
        });
        Response {
            leading,
            ..response
        }
    }

    /// Waits for a newer map. Any replica serves this request, because a stale map is better than none.
    async fn follow_map(&self, follow: FollowMap) -> Response {
        let wait = Duration::from_millis(follow.wait_ms.into()).min(MAP_WAIT_MAX);
        let mut maps = self.view.watch_map();
        let newer = maps.wait_for(|map| {
            map.as_ref()
                .is_some_and(|map| map.epoch().0 > follow.known_epoch)
        });
        let report = async {
            tokio::select! {
                newer = newer => newer.ok().and_then(|map| map.clone()),
                () = self.led_since(follow.term) => None,
            }
        };
        let map = timeout(wait, report).await.unwrap_or(None);
        response_of(PlacementResponseBody::Map(match map {
            Some(map) => Map {
                epoch: map.epoch().0,
                map: self.view.encoded(&map),
            },
            None => Map {
                epoch: self.view.map().map_or(0, |map| map.epoch().0),
                map: Bytes::new(),
            },
        }))
    }

    /// Completes when a leader of `term` or later is known. Never completes if `term` is 0.
    async fn led_since(&self, term: u64) {
        let mut leadership = self.group.watch_leadership();
        let led = leadership.wait_for(|now| now.leader.is_some() && now.term >= term);
        if term == 0 || led.await.is_err() {
            std::future::pending().await
        }
    }

    async fn register(&self, register: RegisterNode) -> Response {
        let leadership = self.group.leadership();
        let level = register.level;
        let answer = match self.propose(&Command::RegisterNode(register)).await {
            Ok(answer) => answer,
            Err(response) => return response,
        };
        let catalog = self.view.catalog();
        match (answer, catalog.settings()) {
            (CommandOutput::Registered { node }, Some(settings)) => {
                self.reports.registered(leadership.term, node, level);
                response_of(PlacementResponseBody::Registered(Registered {
                    node: node.0,
                    cluster_id: Bytes::copy_from_slice(&settings.cluster_id.0),
                }))
            }
            (
                CommandOutput::Registered { .. }
                | CommandOutput::RulesSet { .. }
                | CommandOutput::Done
                | CommandOutput::Changing(_)
                | CommandOutput::Moving(_)
                | CommandOutput::MoveStatus(_)
                | CommandOutput::Accounts { .. },
                _,
            ) => unavailable("the catalog returned an unexpected result type"),
        }
    }

    async fn find_member(&self, replica: u64) -> Response {
        let confirmed = self.group.confirm().await;
        match self.group.members().filter(|_| confirmed.is_ok()) {
            Some(members) => response_of(PlacementResponseBody::MemberStatus(MemberStatus {
                is_member: members.may_have(replica),
            })),
            None => self.not_leader(self.group.leadership().leader),
        }
    }

    /// Records a node's report. Unconfirmed leadership suffices, because no decision rests on a single report.
    fn report(&self, report: &Report) -> Response {
        let leadership = self.group.leadership();
        if !leadership.here {
            return self.not_leader(leadership.leader);
        }
        let mut reported = self.reports.take(leadership.term, report);
        reported.accounts = self.view.accounts().version();
        reported.hand_over = reported.hand_over.filter(|_| self.limits.is_auto);
        response_of(PlacementResponseBody::Reported(Box::new(reported)))
    }

    async fn activate(&self, group: GroupId) -> Response {
        let known = self.view.catalog();
        // An active group stays active, so even a lagging replica can respond.
        if known
            .group(group)
            .is_some_and(|group| group.state == GroupState::Active)
        {
            return response_of(PlacementResponseBody::Activated(Activated {}));
        }
        match self.propose(&Command::ActivateGroup(group)).await {
            Ok(_) => response_of(PlacementResponseBody::Activated(Activated {})),
            Err(response) => response,
        }
    }

    /// Retires an empty group. If the catalog rejects the command, the caller checks again and retries.
    async fn retire(&self, retire: RetireGroup) -> Response {
        self.noted(&Command::RetireGroup(retire)).await
    }

    /// Proposes a command on behalf of a group. A rejection is returned as unavailable, so that the group retries.
    pub(crate) async fn noted(&self, command: &Command) -> Response {
        match self.try_propose(command).await {
            Ok(Ok(_)) => response_of(PlacementResponseBody::Activated(Activated {})),
            Ok(Err(refusal)) => unavailable(&refusal.to_string()),
            Err(response) => response,
        }
    }

    async fn propose(&self, command: &Command) -> Result<CommandOutput, Response> {
        let answer = self.try_propose(command).await?;
        answer.map_err(|refusal| failed(Code::Refused, refusal.to_string()))
    }

    /// Like `propose`, but returns the catalog's rejection for the caller to handle.
    pub(crate) async fn try_propose(
        &self,
        command: &Command,
    ) -> Result<Result<CommandOutput, Refusal>, Response> {
        let leadership = self.group.leadership();
        if !leadership.here {
            return Err(self.not_leader(leadership.leader));
        }
        match propose(&self.group, leadership.term, command).await {
            Ok(answer) => Ok(Ok(answer)),
            Err(ProposalError::NotLeader { leader }) => Err(self.not_leader(leader)),
            Err(ProposalError::Unknown(reason)) => Err(unavailable(&reason)),
            // The cluster is about to be initialized, so the caller should retry.
            Err(ProposalError::Refused(Refusal::NotInitialized)) => {
                Err(unavailable(&Refusal::NotInitialized.to_string()))
            }
            Err(ProposalError::Refused(refusal)) => Ok(Err(refusal)),
        }
    }

    pub(crate) fn not_leader(&self, leader: Option<u32>) -> Response {
        let addr = leader.and_then(|node| {
            let catalog = self.view.catalog();
            let known = catalog.node(NodeId(node));
            let known = known.map(|record| record.node.peer_address.clone());
            known.or_else(|| self.seeds.get(&node).cloned())
        });
        response_of(PlacementResponseBody::Error(Error {
            code: Code::NotLeader as i32,
            message: "this replica is not the leader of the placement group".to_owned(),
            leader_addr: addr.unwrap_or_default(),
        }))
    }
}

pub(crate) fn unavailable(reason: &str) -> Response {
    failed(Code::Unavailable, format!("placement: {reason}"))
}

pub(crate) fn invalid(reason: String) -> Response {
    failed(Code::Invalid, format!("invalid request: {reason}"))
}

fn failed(code: Code, message: String) -> Response {
    response_of(PlacementResponseBody::Error(Error {
        code: code as i32,
        message,
        leader_addr: String::new(),
    }))
}

pub(crate) fn response_of(body: PlacementResponseBody) -> Response {
    Response {
        body: Some(body),
        ..Response::default()
    }
}
