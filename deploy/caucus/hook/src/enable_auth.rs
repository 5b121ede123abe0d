//! The Job after an installation, an upgrade or a rollback.

use std::time::Duration;

use caucus_http_types::accounts::{Auth, Switch, UserSet, Users};
use serde::de::IgnoredAny;

use crate::client::{HookConnection, ROOT, send};
use caucus_cli::endpoints::{Endpoints, Error};
use caucus_cli::fatal::Fatal;
use caucus_cli::notice;
use caucus_cli::request::{body, get, put};

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Options of `caucus hook enable-auth`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    connection: HookConnection,
}

pub(crate) async fn run(args: Args) -> Result<(), Fatal> {
    let password = args.connection.password()?;
    let endpoints = args.connection.connect()?;
    let with_password = args.connection.connect()?.signed_in(ROOT, &password);
    // A rollout can cause any error. The Job's deadline limits the wait.
    loop {
        let enabled = async {
            enable(&endpoints, &password).await?;
            send::<Auth>(&with_password, get("/v1/auth")).await
        };
        match enabled.await {
            Ok(status) if status.user.as_deref() == Some(ROOT) => break,
            Ok(status) if status.enabled => {
                return Err(Fatal::failed(
                    "authentication is enabled, but auth.existingSecret does not hold the password of root",
                ));
            }
            Ok(_) => {}
            Err(error) => notice!("waiting for the cluster: {error}"),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    notice!("authentication is enabled");
    Ok(())
}

/// A password that is in use is never replaced, because an outdated Secret would restore a revoked one.
async fn enable(endpoints: &Endpoints, password: &str) -> Result<(), Error> {
    let status: Auth = send(endpoints, get("/v1/auth")).await?;
    let listed: Users = send(endpoints, get("/v1/users")).await?;
    let mut users = listed.users.iter();
    if status.enabled && users.any(|user| user.name == ROOT && user.has_password) {
        return Ok(());
    }
    let user = body(&UserSet {
        password: Some(password.to_owned()),
        roles: Some(vec![ROOT.to_owned()]),
        ..UserSet::default()
    });
    send::<IgnoredAny>(endpoints, put(format!("/v1/users/{ROOT}"), user)).await?;
    let switch = body(&Switch { enabled: true });
    send::<IgnoredAny>(endpoints, put("/v1/auth", switch)).await?;
    Ok(())
}
