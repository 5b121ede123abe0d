//! A blocking client of etcd's gRPC API, for one member of etcd or one node of Caucus.

use caucus_etcd_wire::OpRequest;
use caucus_etcd_wire::etcdserverpb::alarm_request::AlarmAction;
use caucus_etcd_wire::etcdserverpb::kv_client::KvClient;
use caucus_etcd_wire::etcdserverpb::lease_client::LeaseClient;
use caucus_etcd_wire::etcdserverpb::maintenance_client::MaintenanceClient;
use caucus_etcd_wire::etcdserverpb::watch_client::WatchClient;
use caucus_etcd_wire::etcdserverpb::watch_request::RequestUnion;
use caucus_etcd_wire::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest,
    LeaseKeepAliveRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp, ResponseHeader,
    StatusRequest, TxnRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use caucus_etcd_wire::mvccpb::{Event, KeyValue};
use caucus_tests::wait::LIMIT;
use futures::{StreamExt as _, stream};
use tokio::runtime::{Builder, Runtime};
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status, Streaming};

/// The range of the tests' keys.
const START: &str = "/app/";
const END: &str = "/app0";
const RESPONSE_BYTES_MAX: usize = 64 << 20;

pub(super) fn put_op(key: &str, value: &str, lease: i64) -> OpRequest {
    OpRequest::RequestPut(put_request(key, value, lease))
}

pub(super) fn delete_op(key: &str) -> OpRequest {
    OpRequest::RequestDeleteRange(DeleteRangeRequest {
        key: key.to_owned().into(),
        ..DeleteRangeRequest::default()
    })
}

fn put_request(key: &str, value: &str, lease: i64) -> PutRequest {
    PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        lease,
        ..PutRequest::default()
    }
}

fn revision(header: Option<ResponseHeader>) -> i64 {
    header.expect("the response has a header").revision
}

/// A connection, which closes when the client is dropped.
pub(super) struct EtcdApi {
    channel: Channel,
    runtime: Runtime,
}

impl EtcdApi {
    pub(super) fn at(address: &str) -> EtcdApi {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("failed to start a runtime");
        let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("a valid URI");
        let channel = runtime.block_on(async { endpoint.connect_lazy() });
        EtcdApi { channel, runtime }
    }

    fn wait<T>(&self, work: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let limited = async { tokio::time::timeout(LIMIT, work).await };
        let done = self.runtime.block_on(limited);
        done.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response")))
    }

    fn call<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Status> {
        self.wait(call).map(Response::into_inner)
    }

    fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    fn leases(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel.clone())
    }

    fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.channel.clone())
    }

    /// Returns the revision of the write.
    pub(super) fn try_put(&self, key: &str, value: &str) -> Result<i64, Status> {
        let done = self.call(self.kv().put(put_request(key, value, 0)))?;
        Ok(revision(done.header))
    }

    #[track_caller]
    pub(super) fn put(&self, key: &str, value: &str) -> i64 {
        self.try_put(key, value).expect("the put failed")
    }

    /// Asserts that a put fails with a message that contains `expected`.
    #[track_caller]
    pub(super) fn assert_rejects_writes(&self, expected: &str) {
        let error = self.try_put("/app/rejected/key", "1");
        let error = error.expect_err("the put succeeded");
        assert!(error.message().contains(expected), "{error:?}");
    }

    /// Returns the revision of the transaction, or `None` if a comparison is false.
    pub(super) fn try_txn(
        &self,
        compare: Vec<Compare>,
        operations: impl IntoIterator<Item = OpRequest>,
    ) -> Result<Option<i64>, Status> {
        let wrap = |request| RequestOp {
            request: Some(request),
        };
        let request = TxnRequest {
            compare,
            success: operations.into_iter().map(wrap).collect(),
            failure: Vec::new(),
        };
        let done = self.call(self.kv().txn(request))?;
        Ok(done.succeeded.then_some(revision(done.header)))
    }

    #[track_caller]
    pub(super) fn txn(&self, operations: impl IntoIterator<Item = OpRequest>) -> i64 {
        let done = self.try_txn(Vec::new(), operations);
        let done = done.expect("the transaction failed");
        done.expect("the transaction has no comparison")
    }

    fn range(&self, key: &str, end: &str, revision: i64) -> Result<Vec<KeyValue>, Status> {
        let request = RangeRequest {
            key: key.to_owned().into(),
            range_end: end.to_owned().into(),
            revision,
            ..RangeRequest::default()
        };
        Ok(self.call(self.kv().range(request))?.kvs)
    }

    #[track_caller]
    pub(super) fn get(&self, key: &str) -> Option<KeyValue> {
        self.range(key, "", 0).expect("the read failed").pop()
    }

    /// Returns the tests' keys at a revision, or with 0 at the current one.
    pub(super) fn try_keys(&self, revision: i64) -> Result<Vec<KeyValue>, Status> {
        self.range(START, END, revision)
    }

    #[track_caller]
    pub(super) fn keys(&self) -> Vec<KeyValue> {
        self.try_keys(0).expect("the listing failed")
    }

    /// Watches the tests' keys on a connection of its own, and returns the events of the revisions `from..=through`.
    #[track_caller]
    pub(super) fn events(address: &str, from: i64, through: i64) -> Vec<Event> {
        EtcdApi::at(address).watch(from).through(through)
    }

    /// Opens a watch of the tests' keys, with their previous values.
    #[track_caller]
    pub(super) fn watch(self, from: i64) -> EtcdApiWatch {
        let create = WatchCreateRequest {
            key: START.into(),
            range_end: END.into(),
            start_revision: from,
            prev_kv: true,
            ..WatchCreateRequest::default()
        };
        let create = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        let requests = stream::iter([create]).chain(stream::pending());
        let client = WatchClient::new(self.channel.clone());
        let mut client = client.max_decoding_message_size(RESPONSE_BYTES_MAX);
        let mut responses = self.call(client.watch(requests)).expect("no watch");
        let created = self.wait(responses.message()).expect("no watch");
        assert!(created.is_some_and(|response| response.created && !response.canceled));
        EtcdApiWatch {
            responses,
            api: self,
        }
    }

    pub(super) fn try_compact(&self, revision: i64) -> Result<(), Status> {
        let request = CompactionRequest {
            revision,
            physical: false,
        };
        self.call(self.kv().compact(request)).map(drop)
    }

    #[track_caller]
    pub(super) fn compact(&self, revision: i64) {
        self.try_compact(revision).expect("the compaction failed");
    }

    #[track_caller]
    pub(super) fn grant(&self, ttl: i64) -> i64 {
        self.grant_id(0, ttl)
    }

    /// Grants a lease with an ID, or with 0 a new one.
    #[track_caller]
    pub(super) fn grant_id(&self, id: i64, ttl: i64) -> i64 {
        let done = self.call(self.leases().lease_grant(LeaseGrantRequest { ttl, id }));
        done.expect("the grant failed").id
    }

    #[track_caller]
    pub(super) fn revoke(&self, id: i64) {
        let done = self.call(self.leases().lease_revoke(LeaseRevokeRequest { id }));
        done.expect("the revocation failed");
    }

    /// Returns the new TTL, which is 0 for a lease that has ended.
    pub(super) fn keep_alive(&self, id: i64) -> Result<i64, Status> {
        let requests = stream::iter([LeaseKeepAliveRequest { id }]).chain(stream::pending());
        let mut responses = self.call(self.leases().lease_keep_alive(requests))?;
        let response = self.wait(responses.message())?;
        Ok(response.map_or(0, |response| response.ttl))
    }

    pub(super) fn is_leader(&self) -> bool {
        let status = self.call(self.maintenance().status(StatusRequest {}));
        status.is_ok_and(|status| status.header.map(|it| it.member_id) == Some(status.leader))
    }

    /// Lists, raises or clears the alarms of a type, and returns the number of alarms in the response.
    #[track_caller]
    pub(super) fn alarm(&self, action: AlarmAction, alarm: AlarmType) -> usize {
        let request = AlarmRequest {
            action: action.into(),
            member_id: 1,
            alarm: alarm.into(),
        };
        let done = self.call(self.maintenance().alarm(request));
        done.expect("the alarm request failed").alarms.len()
    }

    #[track_caller]
    pub(super) fn has_alarm(&self) -> bool {
        self.alarm(AlarmAction::Get, AlarmType::None) > 0
    }
}

/// A watch, whose connection closes when it is dropped.
pub(super) struct EtcdApiWatch {
    responses: Streaming<WatchResponse>,
    api: EtcdApi,
}

impl EtcdApiWatch {
    /// Returns the next events up to a revision, which must have an event. Later events of its response are discarded.
    #[track_caller]
    pub(super) fn through(&mut self, revision: i64) -> Vec<Event> {
        let at = |event: &Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        let mut events: Vec<Event> = Vec::new();
        while events.last().is_none_or(|last| at(last) < revision) {
            let response = self.api.wait(self.responses.message());
            let response = response.expect("the watch failed");
            let response = response.expect("the watch ended");
            assert!(!response.canceled, "{response:?}");
            events.extend(response.events);
        }
        events.retain(|event| at(event) <= revision);
        events
    }

    /// Discards all further responses, and returns the error that ends the stream.
    #[track_caller]
    pub(super) fn error(mut self) -> Status {
        loop {
            match self.api.wait(self.responses.message()) {
                Ok(response) => assert!(response.is_some(), "the watch ended without an error"),
                Err(status) => return status,
            }
        }
    }
}
