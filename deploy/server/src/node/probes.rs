//! `listen.probes`: probes and metrics over plain HTTP, for callers that cannot present a client certificate.

use std::sync::{Arc, OnceLock};

use caucus_frontend::http::MetricsText;
use caucus_router::Router;
use caucus_tls::ClientAcceptor;
use tokio_util::sync::CancellationToken;

use super::probe_server::{ClosedReason, ProbeServer};
use crate::config::ValidatedConfig;
use crate::listen::{self, listen};

/// The state that the port serves once the node has started.
#[derive(Default)]
pub(super) struct ProbePort {
    router: Arc<OnceLock<Router>>,
    metrics_text: Arc<OnceLock<MetricsText>>,
}

impl ProbePort {
    /// Serves the port until shutdown, if one is configured. `starting` renders the metrics until the node has started.
    pub(super) async fn open(
        config: &ValidatedConfig,
        starting: MetricsText,
        shutdown: &CancellationToken,
    ) -> Result<ProbePort, listen::Error> {
        let port = ProbePort::default();
        if let Some(address) = config.probes() {
            let listener = listen("listen.probes", address).await?;
            let started = port.metrics_text.clone();
            let porter = ProbeServer {
                closed: ClosedReason::ProbesOnly(port.router.clone()),
                metrics_text: Arc::new(move || started.get().unwrap_or(&starting)()),
                acceptor: ClientAcceptor::default(),
            };
            tokio::spawn(porter.serve_until(listener, shutdown.clone()));
        }
        Ok(port)
    }

    /// Switches to the readiness and the metrics of the running node.
    pub(super) fn started(self, router: &Router, metrics_text: &MetricsText) {
        self.router.get_or_init(|| router.clone());
        self.metrics_text.get_or_init(|| metrics_text.clone());
    }
}
