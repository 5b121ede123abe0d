//! Values that are valid, but probably do not mean what the operator intends. They are not errors, because existing
//! nodes may run with them.

use std::net::SocketAddr;
use std::path::PathBuf;

use toml::{Table, Value};

use crate::config::{Config, NodeRole, PeerTls};

impl Config {
    /// One line for each suspicious value; the line starts with the field.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings: Vec<String> = self.log.warnings().collect();
        for (field, path) in [
            ("node.data_dir", &self.node.data_dir),
            ("audit.file", &self.audit.file),
            ("backup.to", &PathBuf::from(&self.backup.to)),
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
        warnings.extend(self.idempotency.rate_warning());
        warnings.extend(self.cluster_wide_limits());
        warnings.extend(self.stray_characters());
        warnings.extend(self.unused_settings());
        warnings.extend(self.tls.pipes().into_iter().map(|field| {
            format!(
                "{field}: the file is a pipe, so the node reads it only once and never reloads it"
            )
        }));
        let authority = self.traces.endpoint.split('/').nth(2);
        if authority.is_some_and(|it| it.contains('@')) {
            warnings.push("traces.endpoint: the credentials in the URL are not sent".to_owned());
        }
        if self.log.normalized_filter().is_empty() {
            warnings.push("log.filter: an empty filter disables the log".to_owned());
        }
        if self.http.body_timeout_ms == 0 {
            warnings.push(
                "http.body_timeout_ms: 0 does not disable the timeout; request bodies time out immediately".to_owned(),
            );
        }
        warnings
    }

    /// Returns a warning for each cluster-wide limit of copies. Files that were copied from release 0.5.0 set both.
    fn cluster_wide_limits(&self) -> impl Iterator<Item = String> {
        let limits = [
            ("balance.moves", self.balance.moves),
            ("balance.replica_changes", self.balance.replica_changes),
        ];
        limits.into_iter().filter(|it| it.1 > 0).map(|(field, limit)| {
            format!(
                "{field}: the whole cluster is limited to {limit}, in addition to {field}_per_node; \
                 remove this setting so that more nodes rebalance faster"
            )
        })
    }

    /// Returns each disabled feature: the name prefixes of its settings, and the reason.
    fn disabled_features(&self) -> Vec<(&'static str, &'static str)> {
        let features = [
            (
                !self.node.roles.contains(&NodeRole::Router),
                "listen.zookeeper listen.dns audit.",
                "node.roles lacks \"router\"",
            ),
            (
                self.tls.peers == PeerTls::Off,
                "tls.peer_",
                "tls.peers is \"off\"; traffic between nodes is not encrypted",
            ),
            (
                !self.has_client_tls(),
                "tls.version_min",
                "tls.cert is empty; client traffic is not encrypted",
            ),
            (
                !self.balance.auto,
                "balance.leader_zone balance.colocate_waiters",
                "balance.auto is false",
            ),
            (
                self.listen.zookeeper.is_empty(),
                "zookeeper.",
                "listen.zookeeper is empty",
            ),
            (
                self.zookeeper.kerberos_keytab.as_os_str().is_empty(),
                "zookeeper.kerberos_",
                "zookeeper.kerberos_keytab is empty",
            ),
            (self.listen.dns.is_empty(), "dns.", "listen.dns is empty"),
            (
                self.traces.endpoint.is_empty(),
                "traces.",
                "traces.endpoint is empty",
            ),
            (
                self.backup.to.is_empty(),
                "backup.",
                "backup.to is empty; this node schedules no backups",
            ),
        ];
        let disabled = features.into_iter().filter(|it| it.0);
        disabled.map(|it| (it.1, it.2)).collect()
    }

    /// Returns the name and the value of each setting.
    fn settings(&self) -> Vec<(String, Value)> {
        let mut settings = Vec::new();
        for (section, fields) in Table::try_from(self).expect("every field serializes to TOML") {
            for (name, value) in fields.as_table().into_iter().flatten() {
                settings.push((format!("{section}.{name}"), value.clone()));
            }
        }
        settings
    }

    /// Returns a warning for each setting of a disabled feature that differs from its default.
    fn unused_settings(&self) -> Vec<String> {
        let (disabled, defaults) = (self.disabled_features(), Config::default().settings());
        let mut changed = self.settings();
        changed.retain(|setting| !defaults.contains(setting));
        let warnings = changed.iter().filter_map(|(field, _)| {
            let (_, reason) = disabled
                .iter()
                .find(|(prefixes, _)| prefixes.split(' ').any(|it| field.starts_with(it)))?;
            Some(format!("{field}: unused while {reason}"))
        });
        warnings.collect()
    }

    /// Returns a warning for each setting with a stray character. The warning omits the value, which can be a secret.
    fn stray_characters(&self) -> impl Iterator<Item = String> {
        // The parser of the log filter discards whitespace.
        let settings = self.settings().into_iter();
        let settings = settings.filter(|(field, _)| field != "log.filter");
        settings.filter_map(|(field, value)| {
            let code = u32::from(stray_character(&value)?);
            Some(format!(
                "{field}: the value has the invisible character U+{code:04X}, which is kept; \
                 check for surrounding spaces and Windows line endings"
            ))
        })
    }
}

/// Finds whitespace at either end of a string, or a control character, no-break space or zero-width character within it.
fn stray_character(value: &Value) -> Option<char> {
    if let Some(items) = value.as_array() {
        return items.iter().find_map(stray_character);
    }
    if let Some(fields) = value.as_table() {
        return fields.values().find_map(stray_character);
    }
    let text = value.as_str()?;
    let is_invisible =
        |c: &char| c.is_control() || "\u{a0}\u{200b}\u{200e}\u{200f}\u{2060}\u{feff}".contains(*c);
    let mut ends = text.chars().take(1).chain(text.chars().next_back());
    let inner = text.chars().find(is_invisible);
    inner.or_else(|| ends.find(|c| c.is_whitespace()))
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd as _;

    use crate::config::Layers;

    fn warned_fields(assignments: &str) -> String {
        let layers = assignments
            .split(' ')
            .try_fold(Layers::reference(), Layers::assignment);
        let warnings = layers.unwrap().read().unwrap().warnings();
        let fields = warnings.iter().filter_map(|it| it.split(':').next());
        Vec::from_iter(fields).join(" ")
    }

    #[test]
    fn settings_without_effect_cause_a_warning() {
        for (setting, correction) in [
            ("tls.peer_crl=crl", "tls.peers=only"),
            ("tls.version_min=1.3", "tls.cert=cert"),
            ("backup.keep_days=30", "backup.to=/backups"),
            ("backup.to=$HOME/backups", "backup.to=/backups"),
            ("dns.role=reader", "listen.dns=127.0.0.1:53"),
            ("zookeeper.tree=a", "listen.zookeeper=127.0.0.1:2181"),
            ("audit.file=a node.roles=shard", "node.roles=router"),
            (
                "balance.leader_zone=a balance.auto=false",
                "balance.auto=true",
            ),
            ("traces.one_in=9", "traces.endpoint=http://h"),
            ("traces.endpoint=http://a:b@h", "traces.endpoint=http://h/@"),
            ("idempotency.keys_max=100000", "idempotency.keys_max=-1"),
            ("balance.moves=2", "balance.moves=0"),
            ("balance.replica_changes=8", "balance.replica_changes=0"),
            ("log.filter=", "log.filter=off"),
        ] {
            assert_eq!(warned_fields(setting), setting.split('=').next().unwrap());
            assert_eq!(warned_fields(&format!("{setting} {correction}")), "");
        }
        let (reader, _writer) = std::io::pipe().unwrap();
        let piped = format!("tls.key=/dev/fd/{}", reader.as_raw_fd());
        assert_eq!(warned_fields(&piped), "tls.key");
    }
}
