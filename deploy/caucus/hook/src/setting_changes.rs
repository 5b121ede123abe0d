//! The changes of settings that a rollout cannot make.
//!
//! The chart's templates check some of these rules with `lookup`, which is empty under `helm template` and Argo CD. This check
//! needs neither credentials nor the current TLS configuration.

use std::time::Duration;

use caucus_metrics::text::sum;
use caucus_tls::ClientFiles;

use crate::client_port::ClientPort;

use caucus_cli::endpoints::connect;
use caucus_cli::fatal::Fatal;
use caucus_cli::notice;
use caucus_cli::request::get;

const SCRAPE_TIMEOUT: Duration = Duration::from_secs(5);
/// The values of `tls.peers`, in the order of `caucus_tls_peer_mode`.
const PEER_MODES: [&str; 4] = ["off", "accept", "use", "only"];

/// The new values of the restricted settings.
#[derive(Debug, clap::Args)]
pub(crate) struct RestrictedSettings {
    /// The comma-separated URLs of the probe ports, beginning with the pod that a rollout restarts last.
    #[arg(long, required = true, value_delimiter = ',', value_name = "URL")]
    probes: Vec<String>,

    /// The new cluster.replication.
    #[arg(long, env = "CAUCUS_CLUSTER_REPLICATION", value_name = "COUNT")]
    replication: usize,

    /// The new tls.peers, if the nodes have their own peer certificates.
    #[arg(long, env = "CAUCUS_TLS_PEERS", value_parser = PEER_MODES, value_name = "MODE")]
    peer_tls: Option<String>,

    /// The new security.open.
    #[arg(
        long,
        env = "CAUCUS_SECURITY_OPEN",
        value_delimiter = ',',
        value_name = "PORT"
    )]
    open: Vec<String>,

    /// The new values permit plaintext clients, or request client TLS explicitly.
    #[arg(long)]
    client_tls_is_chosen: bool,

    /// The new values require a certificate of every client, which replaces authentication.
    #[arg(long)]
    requires_certificate: bool,
}

impl RestrictedSettings {
    /// Compares the new values with those of the first pod that responds.
    pub(crate) async fn check(&self, port: Option<ClientPort>) -> Result<(), Fatal> {
        let probes = connect(&self.probes, SCRAPE_TIMEOUT, &ClientFiles::default())?;
        let metrics = probes.send(&get("/metrics").fail_fast()).await;
        let metrics = metrics.unwrap_or_else(|error| {
            notice!("no probe port responded, so the running settings are unknown: {error}");
            <_>::default()
        });
        self.compare(&String::from_utf8_lossy(&metrics), port)
    }

    fn compare(&self, metrics: &str, port: Option<ClientPort>) -> Result<(), Fatal> {
        let value = |name: &str| sum(metrics, name, &[]).map(|value| value as usize);
        let replication = value("caucus_node_initial_replication");
        if let Some(fixed) = replication.filter(|fixed| *fixed != self.replication) {
            return Err(Fatal::failed(format!(
                "replication is fixed at {fixed} for this cluster"
            )));
        }
        let mode = value("caucus_tls_peer_mode");
        self.check_open(mode, port)?;
        let mut modes = PEER_MODES.iter();
        let new = modes.position(|name| Some(*name) == self.peer_tls.as_deref());
        match mode.zip(new) {
            Some((old, new)) if old.abs_diff(new) > 1 => Err(Fatal::failed(format!(
                "tls.peer.mode is \"{}\", and changes by one step per upgrade: {}",
                PEER_MODES.get(old).unwrap_or(&"unknown"),
                PEER_MODES.join(", ")
            ))),
            _ => Ok(()),
        }
    }

    /// Refuses to close a port whose callers have no credentials yet.
    fn check_open(&self, peer_mode: Option<usize>, port: Option<ClientPort>) -> Result<(), Fatal> {
        let lacks_tls = port.is_some_and(|port| !port.has_tls) && !self.client_tls_is_chosen;
        let lacks_auth = port.is_some_and(|port| !port.has_auth) && !self.requires_certificate;
        let is_open = |name: &str| self.open.iter().any(|open| open == name);
        let gaps = [
            ("clients", lacks_tls, "no client TLS"),
            ("clients", lacks_auth, "no authentication"),
            ("peers", peer_mode == Some(0), "no peer TLS"),
        ];
        let gaps = Vec::from_iter(
            gaps.iter()
                .filter(|(name, lacks, _)| *lacks && !is_open(name)),
        );
        if gaps.is_empty() {
            return Ok(());
        }
        let causes = Vec::from_iter(gaps.iter().map(|(_, _, cause)| *cause)).join(", ");
        let stays_open = |name: &&str| is_open(name) || gaps.iter().any(|gap| gap.0 == *name);
        let ports = Vec::from_iter(["clients", "peers"].into_iter().filter(stays_open)).join(",");
        Err(Fatal::failed(format!(
            "the running cluster has {causes}, which the new pods would require; keep it open with \
             `--set 'security.open={{{ports}}}'`, and then secure it as docs/operate/helm.md describes"
        )))
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    fn refusal(metrics: &str, port: Option<ClientPort>, options: &str) -> Option<String> {
        let command = RestrictedSettings::augment_args(clap::Command::new("hook"));
        let line = format!("hook --probes=a --replication=3 {options}");
        let matches = command.get_matches_from(line.split_whitespace());
        let settings = RestrictedSettings::from_arg_matches(&matches).unwrap();
        settings
            .compare(metrics, port)
            .err()
            .map(|fatal| fatal.message)
    }

    #[test]
    fn peer_tls_changes_by_one_step() {
        for (metrics, expected) in [
            ("caucus_tls_peer_mode 0\n", "off accept"),
            ("caucus_tls_peer_mode 1\n", "off accept use"),
            ("caucus_tls_peer_mode 2\n", "accept use only"),
            ("caucus_tls_peer_mode 3\n", "use only"),
        ] {
            let is_allowed = |mode: &&str| {
                refusal(metrics, None, &format!("--open=peers --peer-tls={mode}")).is_none()
            };
            let allowed = Vec::from_iter(PEER_MODES.into_iter().filter(is_allowed));
            assert_eq!(allowed.join(" "), expected, "{metrics}");
        }
    }

    #[test]
    fn replication_is_fixed() {
        assert_eq!(
            refusal("caucus_node_initial_replication 3\n", None, ""),
            None
        );
        let message = refusal("caucus_node_initial_replication 5\n", None, "");
        assert_eq!(
            message.as_deref(),
            Some("replication is fixed at 5 for this cluster")
        );
    }

    #[test]
    fn a_refusal_names_the_one_value_that_permits_the_upgrade() {
        for (peer_mode, has_tls, has_auth, options, expected) in [
            (0, false, false, "", "clients,peers"),
            (0, false, false, "--open=peers", "clients,peers"),
            (0, false, false, "--open=clients,peers", ""),
            (0, true, true, "", "peers"),
            (3, false, true, "", "clients"),
            (3, false, true, "--client-tls-is-chosen", ""),
            (1, true, false, "", "clients"),
            (3, true, false, "--requires-certificate", ""),
            (1, true, true, "", ""),
        ] {
            let metrics = format!("caucus_tls_peer_mode {peer_mode}\n");
            let message = refusal(&metrics, Some(ClientPort { has_tls, has_auth }), options)
                .unwrap_or_default();
            let value = message.split(['{', '}']).nth(1).unwrap_or(&message);
            assert_eq!(
                value, expected,
                "{peer_mode} {has_tls} {has_auth} {options}"
            );
        }
    }
}
