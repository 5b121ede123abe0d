//! The standard gRPC health service, used by load balancers, kubelets and `grpc_health_probe`. As in etcd, it reports
//! on the server and not on the store: the status is `SERVING` until the node begins to shut down.

use caucus_etcd_wire::health::health_check_response::ServingStatus;
use caucus_etcd_wire::health::health_server::Health;
use caucus_etcd_wire::health::{HealthCheckRequest, HealthCheckResponse};
use futures::stream::{StreamExt as _, iter, once};
use tokio_util::sync::CancellationToken;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use super::RpcResult;

/// The health service, which reports `SERVING` until the token is cancelled.
pub(super) struct Serving(pub(super) CancellationToken);

fn health_response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse {
        status: status.into(),
    }
}

impl Serving {
    /// Returns the current status. The only known service is the empty name, which denotes the whole server.
    fn now(&self, service: &str) -> ServingStatus {
        match (service, self.0.is_cancelled()) {
            ("", false) => ServingStatus::Serving,
            ("", true) => ServingStatus::NotServing,
            (_, _) => ServingStatus::ServiceUnknown,
        }
    }
}

#[tonic::async_trait]
impl Health for Serving {
    async fn check(&self, request: Request<HealthCheckRequest>) -> RpcResult<HealthCheckResponse> {
        match self.now(&request.get_ref().service) {
            ServingStatus::ServiceUnknown => Err(Status::not_found("unknown service")),
            status => Ok(Response::new(health_response(status))),
        }
    }

    type WatchStream = BoxStream<HealthCheckResponse>;

    async fn watch(&self, request: Request<HealthCheckRequest>) -> RpcResult<Self::WatchStream> {
        let now = self.now(&request.get_ref().service);
        let ends = self.0.clone();
        let last = once(async move {
            ends.cancelled().await;
            let is_known = now != ServingStatus::ServiceUnknown;
            is_known.then(|| Ok(health_response(ServingStatus::NotServing)))
        });
        let last = last.filter_map(std::future::ready);
        let responses = iter([Ok(health_response(now))]).chain(last);
        Ok(Response::new(Box::pin(responses)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn about(service: &str) -> Request<HealthCheckRequest> {
        Request::new(HealthCheckRequest {
            service: service.to_owned(),
        })
    }

    #[tokio::test]
    async fn shutdown_is_reported_as_not_serving() {
        let ends = CancellationToken::new();
        let serving = Serving(ends.clone());
        let now = serving.check(about("")).await.unwrap().into_inner();
        assert_eq!(now.status(), ServingStatus::Serving);
        let unknown = serving.check(about("x")).await.unwrap_err();
        assert_eq!(unknown.code(), tonic::Code::NotFound);
        let statuses = serving.watch(about("")).await.unwrap().into_inner();
        ends.cancel();
        let statuses: Vec<_> = statuses
            .map(|statuses| statuses.unwrap().status())
            .collect()
            .await;
        assert_eq!(
            statuses,
            [ServingStatus::Serving, ServingStatus::NotServing]
        );
    }
}
