//! The division of the open file limit. The node stops if its storage cannot open a file, so client connections must never
//! exhaust the descriptors.

use super::Config;

/// The descriptors for storage, peer links, the ports' reserves and a few others.
const OTHER_FILES: u64 = 2048;
/// The default of `http.connections_max`. Its upper half uses only spare descriptors: their lack neither causes a warning nor
/// lowers the limits of other ports.
const HTTP_DEFAULT: usize = 20_000;
/// No limit is lowered below this number: its port would lose much of its capacity to save a few descriptors.
const LOWERED_LIMIT_MIN: usize = 16;

impl Config {
    fn connection_limits(&mut self) -> impl Iterator<Item = &mut usize> {
        let limits = [
            (true, &mut self.http.connections_max),
            (
                !self.listen.zookeeper.is_empty(),
                &mut self.zookeeper.connections_max,
            ),
            (!self.listen.dns.is_empty(), &mut self.dns.connections_max),
        ];
        limits
            .into_iter()
            .filter_map(|(is_open, limit)| is_open.then_some(limit))
    }

    /// The connections that the default gives up first.
    fn optional_connections(&self) -> usize {
        match self.http.connections_max {
            HTTP_DEFAULT => HTTP_DEFAULT / 2,
            _ => 0,
        }
    }

    /// The number of client connections that all open ports accept together.
    pub(crate) fn connections_max(&self) -> u64 {
        self.clone()
            .connection_limits()
            .map(|limit| *limit as u64)
            .sum()
    }

    /// The open file limit that the largest connection limit needs. Several ports are rarely full at once.
    pub(crate) fn files_wanted(&self) -> u64 {
        let mut required = self.clone();
        required.http.connections_max -= self.optional_connections();
        let largest = required.connection_limits().map(|it| *it as u64).max();
        largest.map_or(0, |it| (it + OTHER_FILES).min(4 * it))
    }

    /// Lowers the connection limits in proportion, until they fit an open file limit.
    pub(super) fn fit_connections(&mut self, files: u64) {
        let lacking = (self.connections_max() + 2 * OTHER_FILES).saturating_sub(files);
        self.http.connections_max -= self.optional_connections().min(lacking as usize);
        let room = files - OTHER_FILES.min(files / 4 * 3);
        let wanted = self.connections_max();
        for limit in self.connection_limits().filter(|_| wanted > room) {
            let share = (*limit as u64 * room / wanted) as usize;
            *limit = share.max(LOWERED_LIMIT_MIN.min(*limit));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Config, REFERENCE};

    #[test]
    fn the_default_limit_uses_only_spare_descriptors() {
        for (files, zookeeper, expected) in [
            (65_536, "127.0.0.1:2181", 20_000),
            (22_048, "127.0.0.1:2181", 10_000),
            (20_000, "", 15_904),
            (12_048, "", 10_000),
        ] {
            let mut config: Config = toml::from_str(REFERENCE).unwrap();
            config.listen.zookeeper = zookeeper.to_owned();
            assert_eq!(config.files_wanted(), 12_048);
            config.fit_connections(files);
            assert_eq!(config.http.connections_max, expected);
            assert_eq!(config.zookeeper.connections_max, 10_000);
        }
    }

    #[test]
    fn a_small_limit_is_not_lowered() {
        for files in [1024, 20_000] {
            let mut config: Config = toml::from_str(REFERENCE).unwrap();
            config.listen.zookeeper = "127.0.0.1:2181".to_owned();
            config.listen.dns = "127.0.0.1:8600".to_owned();
            config.dns.connections_max = 2;
            config.fit_connections(files);
            assert!(config.zookeeper.connections_max < 10_000);
            assert_eq!(config.dns.connections_max, 2);
        }
    }

    #[test]
    fn connections_leave_descriptors_for_the_storage() {
        let fitted = |files, zookeeper: &str| {
            let mut config: Config = toml::from_str(REFERENCE).unwrap();
            (
                config.http.connections_max,
                config.zookeeper.connections_max,
            ) = (9000, 3000);
            config.listen.zookeeper = zookeeper.to_owned();
            config.fit_connections(files);
            (
                config.http.connections_max,
                config.zookeeper.connections_max,
            )
        };
        assert_eq!(fitted(u64::MAX, "127.0.0.1:2181"), (9000, 3000));
        assert_eq!(fitted(11_048, ""), (9000, 3000));
        assert_eq!(fitted(6048, "127.0.0.1:2181"), (3000, 1000));
        assert_eq!(fitted(1024, ""), (256, 3000));
    }
}
