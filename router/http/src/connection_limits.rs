//! Applies the connection limits to the requests of a provisional connection.

use caucus_access::{Accessor, AuthAction, ConnectionSlot};
use caucus_accounts::ClusterPrivilege;
use caucus_router::{Error, Reason};

use crate::route::Route;
use crate::services::{Service, TrafficClass};

const GRPC_ADMINISTRATION: [&str; 3] = [
    "/etcdserverpb.Auth/",
    "/etcdserverpb.Cluster/",
    "/etcdserverpb.Maintenance/",
];

/// Establishes the connection of a request. Probes and administration are served even if that fails.
pub(crate) async fn establish(
    slot: &ConnectionSlot,
    client: &Accessor,
    route: &Route,
    path: &str,
) -> Result<(), Error> {
    let (is_probe, is_administration) = match route.service {
        Service::Grpc => (
            path.starts_with("/grpc.health."),
            GRPC_ADMINISTRATION.iter().any(|it| path.starts_with(it)),
        ),
        Service::Gateway => (!path.starts_with("/v3"), false),
        _ => (route.is_public, route.traffic == TrafficClass::Uncounted),
    };
    if is_probe && client.account_name().is_none() {
        return Ok(());
    }
    let status = AuthAction::ClusterPrivilege(ClusterPrivilege::Status);
    if is_probe || (is_administration && matches!(client.judge(&status), Some(Ok(())))) {
        slot.establish_if_possible(client);
        return Ok(());
    }
    let established = slot.establish(client, client.options().timeout).await;
    established.map_err(|mut error| {
        // Go's client abandons its watches after `ResourceExhausted`, but tries another endpoint after `Unavailable`.
        if let (Service::Grpc, Reason::Limited(why)) = (route.service, &error.reason) {
            error.reason = Reason::Unavailable(why.clone());
        }
        error
    })
}
