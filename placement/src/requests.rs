//! Receives requests from peer links and from the local node, and passes each to its handler.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::limits::TIME_MARKS_MAX;
use caucus_api::placement::error::Code;
use caucus_api::placement::{
    self, Activated, Backing, Error, FollowMap, LastGrantedRevision, Leading, Map, MemberStatus,
    Register, Registered, Report, Request, Response, TimeMarks, TimesQuery,
};
use caucus_api::{PlacementRequestBody as RequestBody, PlacementResponseBody as ResponseBody};
use caucus_peer::{Frame, Handler, Link, Service};
use caucus_ring::{Epoch, FormatLevel, GroupId, GroupState, NodeId, Roles};
use prost::Message;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::catalog::{Command, CommandOutput, RegisterNode, RetireGroup, StorageUuid};
use crate::oracle::{BLOCK_REVISIONS_MAX, Granted, OracleError, OracleRequest};
use crate::responses::{Handled, failed, invalid, unavailable, unexpected_output};
use crate::service::Placement;
use crate::{floor, times};

/// The maximum time that a request waits for a new map.
const MAP_WAIT_MAX: Duration = Duration::from_secs(60);

impl Handler for Placement {
    fn frame(&self, link: &Arc<Link>, frame: Frame) {
        let ours = Service::from_number(frame.service) == Some(Service::Placement);
        if !ours || frame.is_reply() {
            return;
        }
        let (request, to) = (Request::decode(frame.body.clone()), link.clone());
        let reply = move |response: Response| {
            // `send_now` closes a link that cannot keep up, and the caller retries on a new one.
            _ = to.send_now(frame.reply(Bytes::from(response.encode_to_vec())));
        };
        let request = match request {
            Ok(request) => request,
            Err(error) => {
                return reply(response_of(Err(invalid(&format!(
                    "failed to decode: {error}"
                )))));
            }
        };
        if let Some((wanted, backing)) = oracle_request(&request) {
            return self.call_oracle(wanted, backing, reply);
        }
        let Ok(permit) = self.permits.clone().try_acquire_owned() else {
            return reply(response_of(Err(unavailable("too many requests in flight"))));
        };
        let (Some(this), link) = (self.me.upgrade(), link.clone()) else {
            return;
        };
        self.tasks.spawn(async move {
            tokio::select! {
                response = this.handle(request) => reply(response),
                // A caller cancels a request for a plan by closing its link.
                () = link.gone() => {}
                () = this.shutdown.cancelled() => {}
            }
            drop(permit);
        });
    }
}

/// Returns the content of a request that the oracle's queue serves, in arrival order and without a task.
fn oracle_request(request: &Request) -> Option<(OracleRequest, Option<Backing>)> {
    match request.body.as_ref()? {
        RequestBody::GrantRequest(it) => Some((OracleRequest::Block(it.count), it.backing)),
        RequestBody::LastGranted(it) if it.skip_to == 0 => Some((OracleRequest::Last, it.backing)),
        RequestBody::LastGranted(it) => Some((OracleRequest::SkipTo(it.skip_to), it.backing)),
        _ => None,
    }
}

impl Placement {
    /// Serves an in-process request, exactly as if it had arrived over a link.
    pub async fn handle(&self, request: Request) -> Response {
        if let Some((wanted, backing)) = oracle_request(&request) {
            return self.await_oracle(wanted, backing).await;
        }
        self.with_leader(response_of(self.dispatch(request).await))
    }

    async fn dispatch(&self, request: Request) -> Handled {
        let unknown = || invalid("unknown request type");
        let body = request.body.ok_or_else(unknown)?;
        if !floor::is_exempt(&body)
            && let Err(error) = floor::check(&self.view.catalog())
        {
            // A follower may only be lagging, so it refers the caller to the leader.
            self.leading_term()?;
            return Err(unavailable(&error.to_string()));
        }
        match body {
            RequestBody::FollowMap(follow) => Ok(ResponseBody::Map(self.follow_map(follow).await)),
            RequestBody::Register(register) => self.register(register).await,
            RequestBody::Times(query) => self.query_times(query).await,
            RequestBody::Report(report) => self.report(report).await,
            RequestBody::Activate(it) => self.activate(GroupId(it.group)).await,
            RequestBody::Retire(it) => self.retire(GroupId(it.group), Epoch(it.epoch)).await,
            RequestBody::Operate(operate) => self.operate(operate).await,
            RequestBody::ChangeReport(report) => self.handle_change_report(report).await,
            RequestBody::MoveReport(report) => self.handle_move_report(report).await,
            RequestBody::RulesReport(report) => self.handle_rules_report(report).await,
            RequestBody::AccountsSince(since) => self.accounts_since(since).await,
            RequestBody::FindMember(it) => self.find_member(it.replica).await,
            // The oracle serves the first two, and the node serves the others itself.
            RequestBody::GrantRequest(_)
            | RequestBody::LastGranted(_)
            | RequestBody::Consistency(_)
            | RequestBody::Disk(_) => Err(unknown()),
        }
    }

    async fn await_oracle(&self, wanted: OracleRequest, backing: Option<Backing>) -> Response {
        let (sender, response) = oneshot::channel();
        // The caller may have stopped waiting.
        self.call_oracle(wanted, backing, move |response| _ = sender.send(response));
        response.await.unwrap_or_else(|_| shut_down())
    }

    fn call_oracle(
        &self,
        wanted: OracleRequest,
        backing: Option<Backing>,
        reply: impl FnOnce(Response) + Send + 'static,
    ) {
        if let OracleRequest::Block(count) = wanted
            && !(1..=BLOCK_REVISIONS_MAX).contains(&count)
        {
            let reason =
                format!("a block must have 1 to {BLOCK_REVISIONS_MAX} revisions, not {count}");
            return reply(response_of(Err(invalid(&reason))));
        }
        let Some(this) = self.me.upgrade() else {
            return reply(shut_down());
        };
        let respond = move |result| reply(this.with_leader(response_of(this.granted(result))));
        let confirm = |Backing { term, replica }| {
            self.group
                .confirm_by(caucus_raft::Backing { term, replica })
        };
        let confirmed = backing.and_then(confirm);
        match confirmed.and_then(|confirmed| self.oracle.grant_at_once(wanted, confirmed)) {
            Some(granted) => respond(Ok(granted)),
            None => self.oracle.request_revisions(wanted, Box::new(respond)),
        }
    }

    fn granted(&self, result: Result<Granted, OracleError>) -> Handled {
        match result {
            Ok(Granted::Block(block)) => Ok(ResponseBody::Granted(placement::Granted {
                first: block.first,
                count: block.count,
            })),
            Ok(Granted::Last { revision, term }) => {
                Ok(ResponseBody::LastGranted(LastGrantedRevision {
                    revision,
                    leader: self.group.leadership().leader.unwrap_or(0),
                    term,
                    applied_index: self.view.applied().at.index,
                }))
            }
            Err(OracleError::NotLeader { leader }) => Err(self.not_leader(leader)),
            Err(OracleError::Unavailable(reason)) => Err(unavailable(&reason)),
        }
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
    async fn follow_map(&self, follow: FollowMap) -> Map {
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
        match map {
            Some(map) => Map {
                epoch: map.epoch().0,
                map: self.view.encoded(&map),
            },
            None => Map {
                epoch: self.view.map().map_or(0, |map| map.epoch().0),
                map: Bytes::new(),
            },
        }
    }

    /// Completes when a leader of `term` or later is known. Never completes if `term` is 0.
    async fn led_since(&self, term: u64) {
        let mut leadership = self.group.watch_leadership();
        let led = leadership.wait_for(|now| now.leader.is_some() && now.term >= term);
        if term == 0 || led.await.is_err() {
            std::future::pending().await
        }
    }

    async fn register(&self, register: Register) -> Handled {
        let storage = register.storage_id[..].try_into();
        let storage = storage.map_err(|_| invalid("a storage id must have 16 bytes"))?;
        let term = self.group.leadership().term;
        let level = register.level;
        let floor = FormatLevel::FLOOR.number();
        // The catalog would accept such a node until the raise.
        if level < floor {
            let reason = format!(
                "the cluster requires format level {floor}, which the node's release does not support: upgrade the node"
            );
            return Err(failed(Code::Refused, reason));
        }
        let command = Command::RegisterNode(RegisterNode {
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
            level,
        });
        let (output, catalog) = (self.propose(&command).await?, self.view.catalog());
        let (CommandOutput::Registered { node }, Some(settings)) = (output, catalog.settings())
        else {
            return Err(unexpected_output());
        };
        self.reports.registered(term, node, level);
        Ok(ResponseBody::Registered(Registered {
            node: node.0,
            cluster_id: Bytes::copy_from_slice(&settings.cluster_id.0),
        }))
    }

    /// Serves a query for time marks. A query writes nothing.
    async fn query_times(&self, query: TimesQuery) -> Handled {
        if query.revisions.len() + query.limit as usize > TIME_MARKS_MAX {
            return Err(invalid(&format!(
                "a query may select at most {TIME_MARKS_MAX} marks"
            )));
        }
        // The oracle confirms the leadership, so the marks cover every revision granted before the query.
        let confirmed = self.await_oracle(OracleRequest::Last, None).await;
        if let Some(ResponseBody::Error(error)) = confirmed.body {
            return Err(error);
        }
        // A mark leaves the pending list after it has entered the table, so this order misses none.
        let now_s = self.pending_marks.now_s();
        let pending = self.pending_marks.all();
        let marks = times::select(&self.view.times(), pending, &query);
        Ok(ResponseBody::Times(TimeMarks { marks, now_s }))
    }

    /// Checks whether the replica with this id is a member of the group.
    async fn find_member(&self, replica: u64) -> Handled {
        let confirmed = self.group.confirm().await;
        match self.group.members().filter(|_| confirmed.is_ok()) {
            Some(members) => Ok(ResponseBody::MemberStatus(MemberStatus {
                is_member: members.may_have(replica),
                is_disputed: self.group.is_disputed(),
            })),
            None => Err(self.not_leader(self.group.leadership().leader)),
        }
    }

    /// Records a node's report. Unconfirmed leadership suffices, because no decision rests on a single report.
    async fn report(&self, report: Report) -> Handled {
        let (reports, term) = (self.reports.clone(), self.leading_term()?);
        // The response needs the health summary, and the lock that a round of the controller holds.
        let reported = self.report_queue.run(move |_| reports.take(term, &report));
        Ok(ResponseBody::Reported(Box::new(reported.await)))
    }

    async fn activate(&self, group: GroupId) -> Handled {
        let known = self.view.catalog().group(group).map(|group| group.state);
        // An active group stays active, so even a lagging replica can respond.
        if known != Some(GroupState::Active) {
            self.propose(&Command::ActivateGroup(group)).await?;
        }
        Ok(ResponseBody::Activated(Activated {}))
    }

    /// Retires an empty group. If the catalog rejects the command, the caller checks again and retries.
    async fn retire(&self, group: GroupId, epoch: Epoch) -> Handled {
        let command = Command::RetireGroup(RetireGroup { group, epoch });
        self.propose_for_group(&command).await?;
        Ok(ResponseBody::Activated(Activated {}))
    }

    async fn propose(&self, command: &Command) -> Result<CommandOutput, Error> {
        let response = self.try_propose(command).await?;
        response.map_err(|refusal| failed(Code::Refused, refusal.to_string()))
    }
}

fn shut_down() -> Response {
    response_of(Err(unavailable("the service has shut down")))
}

fn response_of(handled: Handled) -> Response {
    Response {
        body: Some(handled.unwrap_or_else(ResponseBody::Error)),
        ..Response::default()
    }
}
