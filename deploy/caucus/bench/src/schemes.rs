//! Selects TLS or plaintext, once per run, for the endpoints without a scheme.

use std::io::ErrorKind;
use std::time::Duration;

use caucus_sdk::{ApiRequest, Endpoints};
use caucus_tls::{ClientFiles, Connector};
use http::Method;
use tokio::time::timeout;

use crate::args::{Args, BenchTarget};
use crate::error::Error;

const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// With TLS options, adds `https://` to each endpoint without a scheme, unless that endpoint sends a plaintext HTTP response.
pub(super) async fn negotiate(args: &mut Args) -> Result<(), Error> {
    let files = args.tls.files();
    if files == ClientFiles::default() || args.target == BenchTarget::Zookeeper {
        return Ok(());
    }
    for endpoint in args.endpoints.iter_mut().filter(|it| !it.contains("://")) {
        let endpoints = Endpoints::with_tls(std::slice::from_ref(endpoint), PROBE_TIMEOUT, &files);
        let endpoints = endpoints.map_err(|bad| Error::Options(format!("--endpoints: {bad}")))?;
        let endpoints = endpoints.on_warning(|text| caucus_cli::notice!("warning: {text}"));
        let bases = endpoints.negotiated_bases().await;
        if bases.iter().any(|base| base.starts_with("http://")) {
            continue;
        }
        let authority = endpoint.trim_end_matches('/');
        if drops_handshake(authority, &files).await && serves_plaintext(authority).await {
            caucus_cli::notice!(
                "warning: {authority} closes TLS connections, so the connection is not encrypted despite the TLS options; \
                 write https://{authority} to require TLS, or http://{authority} to accept plaintext"
            );
        } else {
            endpoint.insert_str(0, "https://");
        }
    }
    Ok(())
}

/// Whether a server closes the connection instead of responding to a handshake, as a plaintext etcd does.
async fn drops_handshake(authority: &str, files: &ClientFiles) -> bool {
    // A plaintext endpoint needs no valid TLS files.
    let Ok(connector) = Connector::open(files.clone(), Vec::new()) else {
        return true;
    };
    let dialed = timeout(PROBE_TIMEOUT, Connector::dial(Some(&connector), authority)).await;
    let closed = [ErrorKind::UnexpectedEof, ErrorKind::ConnectionReset];
    matches!(dialed, Ok(Err(error)) if closed.contains(&error.kind()))
}

/// Whether a plaintext request without credentials succeeds. A TLS port responds with an error, if at all.
async fn serves_plaintext(authority: &str) -> bool {
    let Ok(endpoints) = Endpoints::new(&[format!("http://{authority}")], PROBE_TIMEOUT) else {
        return false;
    };
    let request = ApiRequest::new(Method::GET, "/version".to_owned());
    endpoints.attempt(0, &request).await.is_ok()
}
