//! The changes of settings that a rollout cannot make.
//!
//! The chart's templates check the same rules with `lookup`, which is empty under `helm template` and Argo CD. This check reads
//! the running settings from the probe port, which needs neither credentials nor the current TLS configuration.

use std::time::Duration;

use caucus_metrics::text::sum;
use caucus_sdk::ClientFiles;

use crate::endpoints::connect;
use crate::fatal::Fatal;
use crate::notice;
use crate::request::get;

const SCRAPE_TIMEOUT: Duration = Duration::from_secs(5);
/// The values of `tls.peers`, in the order of `caucus_tls_peer_mode`.
const PEER_MODES: [&str; 4] = ["off", "accept", "use", "only"];

/// The new values of the restricted settings.
#[derive(Debug, clap::Args)]
pub(super) struct RestrictedSettings {
    /// The comma-separated URLs of the probe ports, beginning with the pod that a rollout restarts last.
    #[arg(long, required = true, value_delimiter = ',', value_name = "URL")]
    probes: Vec<String>,

    /// The new cluster.replication.
    #[arg(long, env = "CAUCUS_CLUSTER_REPLICATION", value_name = "COUNT")]
    replication: usize,

    /// The new tls.peers.
    #[arg(long, env = "CAUCUS_TLS_PEERS", default_value = "off", value_parser = PEER_MODES, value_name = "MODE")]
    peer_tls: String,
}

impl RestrictedSettings {
    /// Compares the new values with those of the first pod that responds.
    pub(super) async fn check(&self) -> Result<(), Fatal> {
        let probes = connect(&self.probes, SCRAPE_TIMEOUT, &ClientFiles::default())?;
        match probes.send(&get("/metrics").fail_fast()).await {
            Ok(metrics) => self.compare(&String::from_utf8_lossy(&metrics)),
            Err(error) => {
                notice!("no probe port responded, so the running settings are unknown: {error}");
                Ok(())
            }
        }
    }

    fn compare(&self, metrics: &str) -> Result<(), Fatal> {
        let value = |name: &str| sum(metrics, name, &[]).map(|value| value as usize);
        let replication = value("caucus_node_initial_replication");
        if let Some(fixed) = replication.filter(|fixed| *fixed != self.replication) {
            return Err(Fatal::failed(format!(
                "replication is fixed at {fixed} for this cluster"
            )));
        }
        let mode = value("caucus_tls_peer_mode");
        let mut modes = PEER_MODES.iter();
        let new = modes.position(|name| *name == self.peer_tls);
        match mode.zip(new) {
            Some((old, new)) if old.abs_diff(new) > 1 => Err(Fatal::failed(format!(
                "tls.peer.mode is \"{}\", and changes by one step per upgrade: {}",
                PEER_MODES.get(old).unwrap_or(&"unknown"),
                PEER_MODES.join(", ")
            ))),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(metrics: &str, replication: usize, mode: &str) -> Option<String> {
        let settings = RestrictedSettings {
            probes: Vec::new(),
            replication,
            peer_tls: mode.to_owned(),
        };
        settings.compare(metrics).err().map(|fatal| fatal.message)
    }

    #[test]
    fn peer_tls_changes_by_one_step() {
        for (metrics, expected) in [
            ("caucus_tls_peer_mode 0\n", "off accept"),
            ("caucus_tls_peer_mode 1\n", "off accept use"),
            ("caucus_tls_peer_mode 2\n", "accept use only"),
            ("caucus_tls_peer_mode 3\n", "use only"),
        ] {
            let modes = PEER_MODES.into_iter();
            let allowed = Vec::from_iter(modes.filter(|mode| refusal(metrics, 3, mode).is_none()));
            assert_eq!(allowed.join(" "), expected, "{metrics}");
        }
    }

    #[test]
    fn replication_is_fixed() {
        let metrics = "caucus_node_initial_replication 3\n";
        assert_eq!(refusal(metrics, 3, "off"), None);
        let expected = "replication is fixed at 3 for this cluster";
        assert_eq!(refusal(metrics, 5, "off").as_deref(), Some(expected));
    }
}
