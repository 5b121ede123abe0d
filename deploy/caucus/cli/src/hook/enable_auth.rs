//! The Job after an installation, an upgrade or a rollback.

use std::time::Duration;

use serde_json::{Value, json};

use super::client::{HookConnection, ROOT, send};
use crate::endpoints::{Endpoints, Error};
use crate::fatal::Fatal;
use crate::notice;
use crate::request::{get, put};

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
    if status["user"] != ROOT {
        return Err(Fatal::failed(
            "authentication is enabled, but auth.existingSecret does not hold the password of root",
        ));
    }
    notice!("authentication is enabled");
    Ok(())
}

/// Returns the status of authentication once it is enabled.
async fn enable(endpoints: &Endpoints, password: &str) -> Result<Value, Error> {
    loop {
        let status = send(endpoints, get("/v1/auth")).await?;
        if endpoints.field::<bool>(&status, "enabled")? {
            return Ok(status);
        }
        let user = json!({ "password": password, "roles": [ROOT] });
        send(endpoints, put(format!("/v1/users/{ROOT}"), user)).await?;
        send(endpoints, put("/v1/auth", json!({ "enabled": true }))).await?;
    }
}
