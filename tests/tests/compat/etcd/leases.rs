//! A keepalive for a lease that does not exist returns a TTL of zero, not an error.

use caucus_etcd_wire::etcdserverpb::lease_client::LeaseClient;
use caucus_etcd_wire::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest,
};
use caucus_tests::{DevCluster, Options};
use tokio::sync::mpsc;

use crate::etcd::{node, run};

#[test]
fn keepalive_of_a_revoked_lease_returns_zero_ttl() {
    let cluster = DevCluster::start(Options::nodes(3));
    run(async {
        let (request_sender, mut request_stream) = mpsc::unbounded_channel();
        let keepalives = futures::stream::poll_fn(move |context| request_stream.poll_recv(context));
        let mut keeper = LeaseClient::new(node(&cluster, 2));
        let mut granter = LeaseClient::new(node(&cluster, 1));
        let mut revoker = LeaseClient::new(node(&cluster, 3));
        request_sender
            .send(LeaseKeepAliveRequest { id: 4711 })
            .expect("the stream is open");
        let responses = keeper.lease_keep_alive(keepalives).await;
        let mut responses = responses.expect("a stream").into_inner();
        let never = responses
            .message()
            .await
            .expect("the stream failed")
            .expect("the stream ended unexpectedly");
        assert_eq!((never.id, never.ttl), (4711, 0));
        for id in 1..=10 {
            let grant = LeaseGrantRequest { ttl: 60, id };
            granter.lease_grant(grant).await.expect("a lease");
            for ttl in [60, 0, 0] {
                request_sender
                    .send(LeaseKeepAliveRequest { id })
                    .expect("the stream is open");
                let renewal = responses
                    .message()
                    .await
                    .expect("the stream failed")
                    .expect("the stream ended unexpectedly");
                assert_eq!((renewal.id, renewal.ttl), (id, ttl));
                if ttl > 0 {
                    let revoke = LeaseRevokeRequest { id };
                    revoker.lease_revoke(revoke).await.expect("revoked");
                }
            }
        }
    });
}
