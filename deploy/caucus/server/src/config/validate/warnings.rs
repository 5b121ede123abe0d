//! Values that are valid, but probably do not mean what the operator intends. They are not errors, because existing
//! nodes may run with them.

use std::net::SocketAddr;

use crate::config::{Config, PeerTls};

impl Config {
    /// One line for each suspicious value; the line starts with the field.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings: Vec<String> = self.log.warnings().collect();
        for (field, path) in [
            ("node.data_dir", &self.node.data_dir),
            ("audit.file", &self.audit.file),
        ] {
            if path.to_string_lossy().starts_with(['~', '$']) {
                warnings.push(format!(
                    "{field}: `{}` is not expanded and is relative to the working directory; use an absolute path",
                    path.display()
                ));
            }
        }
        for (field, address) in [
            ("listen.advertise_client", &self.listen.advertise_client),
            ("listen.advertise_peer", &self.listen.advertise_peer),
        ] {
            let parsed = address.parse::<SocketAddr>();
            if parsed.is_ok_and(|address| address.ip().is_unspecified()) {
                warnings.push(format!(
                    "{field}: {address} is a wildcard address, which other machines cannot connect to"
                ));
            }
        }
        if self.tls.peers == PeerTls::Off && !self.tls.peer_cert.as_os_str().is_empty() {
            warnings.push(
                "tls.peer_cert: unused while tls.peers is \"off\"; traffic between nodes is not encrypted".to_owned(),
            );
        }
        if self.http.body_timeout_ms == 0 {
            warnings.push(
                "http.body_timeout_ms: 0 does not disable the timeout; request bodies time out immediately".to_owned(),
            );
        }
        warnings
    }
}
