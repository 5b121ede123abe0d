//! A fake of the Watch and Lease services, whose responses reflect the requests that it received.

use std::pin::Pin;

use caucus_etcd_wire::etcdserverpb as pb;
use caucus_etcd_wire::v3electionpb as election;
use election::election_server::Election;
use futures::future;
use futures::stream::{self, Stream, StreamExt as _};
use pb::lease_server::Lease;
use pb::watch_request::RequestUnion;
use pb::watch_server::Watch;
use tokio::sync::mpsc::UnboundedSender;
use tonic::{Request, Response, Status, Streaming};

type FakeStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The watch id whose cancellation fails with an error.
pub(crate) const REFUSED: i64 = 404;

/// An event that the fake observed on a watch stream.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FakeWatchEvent {
    /// The cancellation of watch 0 arrived, which gets no response.
    Cancelled,
    /// The response stream was dropped.
    Dropped,
}

/// The fake server, which reports the events that it observes.
pub(crate) struct Fake {
    pub(crate) seen: UnboundedSender<FakeWatchEvent>,
}

/// Reports when it is dropped.
struct Guard(UnboundedSender<FakeWatchEvent>);

impl Guard {
    fn respond(
        &self,
        request: Result<pb::WatchRequest, Status>,
    ) -> Option<Result<pb::WatchResponse, Status>> {
        let response = respond(request);
        if matches!(&response, Ok(response) if response.canceled && response.watch_id == 0) {
            let _ = self.0.send(FakeWatchEvent::Cancelled);
            return None;
        }
        Some(response)
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let _ = self.0.send(FakeWatchEvent::Dropped);
    }
}

fn respond(request: Result<pb::WatchRequest, Status>) -> Result<pb::WatchResponse, Status> {
    let mut answer = pb::WatchResponse::default();
    match request?.request_union {
        Some(RequestUnion::CreateRequest(create)) => {
            answer.watch_id = create.watch_id;
            answer.created = true;
        }
        Some(RequestUnion::CancelRequest(cancel)) if cancel.watch_id == REFUSED => {
            return Err(Status::unavailable("refused"));
        }
        Some(RequestUnion::CancelRequest(cancel)) => {
            answer.watch_id = cancel.watch_id;
            answer.canceled = true;
        }
        Some(RequestUnion::ProgressRequest(_)) => answer.watch_id = -1,
        None => answer.cancel_reason = "nothing".to_owned(),
    }
    Ok(answer)
}

/// Implements a service whose listed methods are unimplemented. The trailing block provides the others.
macro_rules! partly {
    (
        $service:ident;
        $($method:ident: $request:ty => $response:ty,)+
        { $($other:tt)* }
    ) => {
        #[tonic::async_trait]
        impl $service for Fake {
            $($other)*
            $(async fn $method(&self, _: Request<$request>) -> Result<Response<$response>, Status> {
                Err(Status::unimplemented(stringify!($method)))
            })+
        }
    };
}

#[tonic::async_trait]
impl Watch for Fake {
    type WatchStream = FakeStream<pb::WatchResponse>;

    /// Responds to each request, sends one event when the request stream ends, and then stays open.
    async fn watch(
        &self,
        request: Request<Streaming<pb::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let event = pb::WatchResponse {
            events: vec![caucus_etcd_wire::mvccpb::Event::default()],
            ..pb::WatchResponse::default()
        };
        let guard = Guard(self.seen.clone());
        let requests = request.into_inner();
        let responses = requests.filter_map(move |request| future::ready(guard.respond(request)));
        let responses = responses.chain(stream::iter([Ok(event)]));
        let responses = responses.chain(stream::pending());
        Ok(Response::new(Box::pin(responses)))
    }
}

partly! {
    Lease;
    lease_grant: pb::LeaseGrantRequest => pb::LeaseGrantResponse,
    lease_revoke: pb::LeaseRevokeRequest => pb::LeaseRevokeResponse,
    lease_time_to_live: pb::LeaseTimeToLiveRequest => pb::LeaseTimeToLiveResponse,
    lease_leases: pb::LeaseLeasesRequest => pb::LeaseLeasesResponse,
    {
        type LeaseKeepAliveStream = FakeStream<pb::LeaseKeepAliveResponse>;

        async fn lease_keep_alive(
            &self,
            request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
        ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
            let responses = request.into_inner().map(|request| {
                let id = request?.id;
                Ok(pb::LeaseKeepAliveResponse {
                    id,
                    ttl: 60,
                    ..pb::LeaseKeepAliveResponse::default()
                })
            });
            Ok(Response::new(Box::pin(responses)))
        }
    }
}

partly! {
    Election;
    campaign: election::CampaignRequest => election::CampaignResponse,
    proclaim: election::ProclaimRequest => election::ProclaimResponse,
    leader: election::LeaderRequest => election::LeaderResponse,
    resign: election::ResignRequest => election::ResignResponse,
    {
        type ObserveStream = FakeStream<election::LeaderResponse>;

        /// Returns two leaders followed by an error. An election without a name returns only the error.
        async fn observe(
            &self,
            request: Request<election::LeaderRequest>,
        ) -> Result<Response<Self::ObserveStream>, Status> {
            let leaders = if request.get_ref().name.is_empty() {
                0
            } else {
                2
            };
            let leader = || Ok(election::LeaderResponse::default());
            let responses = stream::iter((0..leaders).map(move |_| leader()));
            let error = stream::iter([Err(Status::unavailable("gone"))]);
            // The gateway must stop at the error, although the stream stays open.
            let responses = responses.chain(error).chain(stream::pending());
            Ok(Response::new(Box::pin(responses)))
        }
    }
}
