//! The Job after an installation, an upgrade or a rollback.

use std::time::Duration;

use caucus_http_types::accounts::{Auth, Switch, UserSet};
use serde::de::IgnoredAny;

use super::client::{HookConnection, ROOT, send};
use crate::endpoints::{Endpoints, Error};
use crate::fatal::Fatal;
use crate::notice;
use crate::request::{body, get, put};

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Options of `caucus hook enable-auth`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    connection: HookConnection,
}

pub(super) async fn run(args: Args) -> Result<(), Fatal> {
    let (password, endpoints) = (args.connection.password()?, args.connection.connect()?);
    // A rollout can cause any error. The Job's deadline limits the wait.
    let status = loop {
        match enable(&endpoints, &password).await {
            Ok(status) => break status,
            Err(error) => notice!("waiting for the cluster: {error}"),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    };
    if status.user.as_deref() != Some(ROOT) {
        return Err(Fatal::failed(
            "authentication is enabled, but auth.existingSecret does not hold the password of root",
        ));
    }
    notice!("authentication is enabled");
    Ok(())
}

/// Returns the status of authentication once it is enabled.
async fn enable(endpoints: &Endpoints, password: &str) -> Result<Auth, Error> {
    loop {
        let status: Auth = send(endpoints, get("/v1/auth")).await?;
        if status.enabled {
            return Ok(status);
        }
        let user = body(&UserSet {
            password: Some(password.to_owned()),
            sasl: None,
            roles: Some(vec![ROOT.to_owned()]),
        });
        send::<IgnoredAny>(endpoints, put(format!("/v1/users/{ROOT}"), user)).await?;
        let switch = body(&Switch { enabled: true });
        send::<IgnoredAny>(endpoints, put("/v1/auth", switch)).await?;
    }
}
