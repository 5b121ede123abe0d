//! `caucus ready`: a health check that needs no other program.

use crate::endpoints::{Cluster, Error};
use crate::fatal::Fatal;
use crate::request::get;

/// Probes each endpoint individually, and fails at the first one that is not ready.
pub(crate) async fn run(cluster: Cluster) -> Result<(), Fatal> {
    let endpoints = cluster.connect()?;
    let request = get("/readyz");
    for index in 0..endpoints.len() {
        match endpoints.attempt(index, &request).await {
            Ok(_) => {}
            Err(Error::Refused(_)) => {
                let endpoint = endpoints.base(index);
                return Err(Fatal::failed(format!("{endpoint}: not ready")));
            }
            Err(error) => return Err(error.into()),
        }
    }
    crate::terminal::say("All endpoints are ready.")
}
