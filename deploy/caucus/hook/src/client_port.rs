//! What the client port of a running node tells a caller without credentials.

use std::time::Duration;

use caucus_cli::fatal::Fatal;
use caucus_http_types::accounts::Auth;

const TIMEOUT: Duration = Duration::from_secs(5);

/// The protection of a client port.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClientPort {
    /// Whether the port accepts TLS.
    pub(crate) has_tls: bool,
    /// Whether authentication is enabled.
    pub(crate) has_auth: bool,
}

impl ClientPort {
    /// Examines the first node that responds. `None`: all nodes are down, or require a client certificate.
    pub(crate) async fn examine(https_urls: &[String]) -> Result<Option<ClientPort>, Fatal> {
        // The node's CA is unknown. The request has no credentials, and a false response only moves the refusal to the node's start.
        let builder = reqwest::Client::builder().tls_danger_accept_invalid_certs(true);
        let builder = builder.redirect(reqwest::redirect::Policy::none());
        let client = builder.no_proxy().timeout(TIMEOUT).build();
        let client = client.map_err(Fatal::failed)?;
        for url in https_urls {
            let plain = url.replacen("https://", "http://", 1);
            for (has_tls, url) in [(true, url), (false, &plain)] {
                if let Some(has_auth) = has_auth(&client, url).await {
                    return Ok(Some(ClientPort { has_tls, has_auth }));
                }
            }
        }
        Ok(None)
    }
}

async fn has_auth(client: &reqwest::Client, url: &str) -> Option<bool> {
    let response = client.get(format!("{url}/v1/auth")).send().await.ok()?;
    let status: Auth = serde_json::from_slice(&response.bytes().await.ok()?).ok()?;
    Some(status.enabled)
}
