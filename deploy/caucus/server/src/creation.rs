//! Decides whether a node may take part in the creation of a cluster.
//!
//! Initial nodes that all have empty directories cannot tell a first start from a missing mount. Outside loopback, they therefore
//! need a permission, `cluster.create_before`. It expires, and a marker outside the data directory records its use.

use std::fs;
use std::path::{Path, PathBuf};

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::config::{Engine, OpenPort, ValidatedConfig};

/// Parses `cluster.create_before`.
pub(crate) fn deadline(text: &str) -> Result<OffsetDateTime, String> {
    OffsetDateTime::parse(text, &Rfc3339).map_err(|_| {
        format!("cluster.create_before: `{text}` is not a time such as 2030-01-31T12:00:00Z")
    })
}

/// Whether a value of `cluster.create_before` is later than this Unix second.
pub(crate) fn is_valid(permission: &str, now_s: i64) -> bool {
    deadline(permission).is_ok_and(|deadline| now_s < deadline.unix_timestamp())
}

/// Returns the reason why the node must not create a cluster at this Unix second, if there is one.
pub(crate) fn refusal(config: &ValidatedConfig, now_s: i64) -> Option<String> {
    if config.requires_credentials() && !config.creates_root() {
        let remedies = config.security.remedies(&[OpenPort::Clients]);
        return Some(format!("a new cluster would have no user: {remedies}"));
    }
    if config.is_local() || config.storage.engine == Engine::Memory {
        return None;
    }
    let permission = &config.cluster.create_before;
    let used = marker(config).and_then(|file| fs::read_to_string(file).ok());
    let cause = if used.as_ref() == Some(permission) {
        "this node has already belonged to a cluster"
    } else if is_valid(permission, now_s) {
        return None;
    } else if config.security.secret().is_some() && !config.security.open.is_empty() {
        "a secret file does not permit the creation of a cluster while security.open is set"
    } else if permission.is_empty() {
        "the creation of a cluster is not permitted"
    } else {
        "the permission to create a cluster has expired"
    };
    let soon = OffsetDateTime::from_unix_timestamp(now_s + 3600).ok();
    let soon = soon.and_then(|soon| soon.format(&Rfc3339).ok());
    Some(format!(
        "{cause}, and {} and the directories of the other initial nodes hold no data: check their mounts and node.data_dir; \
         if other nodes still have the data, run `caucus rejoin --seed HOST:PORT`; \
         for a new, empty cluster, use a new secret file from `caucus init`, or set CAUCUS_CLUSTER_CREATE_BEFORE={} on each initial node",
        config.node.data_dir.display(),
        soon.unwrap_or_default()
    ))
}

/// Records that the node belongs to a cluster. Without a writable place for the marker, only the expiry ends the permission.
pub(crate) fn record(config: &ValidatedConfig) {
    let permission = &config.cluster.create_before;
    if let Some(file) = marker(config).filter(|_| !permission.is_empty())
        && fs::read_to_string(&file).ok().as_ref() != Some(permission)
        && let Err(error) = fs::write(&file, permission)
    {
        tracing::info!(?file, %error, "cannot record the use of cluster.create_before");
    }
}

/// Returns a file in the directory of systemd's `CacheDirectory=`, or else beside the secret file.
fn marker(config: &ValidatedConfig) -> Option<PathBuf> {
    let name = format!("cluster.created-{}", config.node.id);
    match std::env::var_os("CACHE_DIRECTORY") {
        Some(dir) => Some(Path::new(&dir).join(name)),
        None => Some(config.security.secret()?.with_file_name(name)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Layers;

    const DEADLINE: &str = "cluster.create_before=1970-01-02T00:00:00Z";
    const DEADLINE_S: i64 = 86_400;

    fn config(settings: &str) -> ValidatedConfig {
        let layers = Layers::reference().assignment("node.id=1").unwrap();
        let layers = settings
            .split_whitespace()
            .try_fold(layers, Layers::assignment);
        layers.unwrap().check().unwrap()
    }

    #[test]
    fn a_permission_is_valid_once_and_until_its_deadline() {
        let dir = tempfile::tempdir().unwrap();
        let secret = format!("security.secret_file={}/s", dir.path().display());
        let first = config(&format!("{secret} {DEADLINE}"));
        assert_eq!(refusal(&first, DEADLINE_S - 1), None);
        assert!(refusal(&first, DEADLINE_S).unwrap().contains("has expired"));
        record(&first);
        let refused = refusal(&first, 0).unwrap();
        assert!(refused.contains("already belonged"), "{refused}");
        let mut words = refused.split(' ');
        let advised = words.find_map(|word| word.strip_prefix("CAUCUS_CLUSTER_CREATE_BEFORE="));
        let second = config(&format!(
            "{secret} cluster.create_before={}",
            advised.unwrap()
        ));
        assert_eq!(refusal(&second, 0), None);
    }

    #[test]
    fn only_loopback_needs_no_permission() {
        assert_eq!(refusal(&config(""), 0), None);
        let open = "listen.client=192.0.2.1:7400 security.open=clients";
        assert!(refusal(&config(open), 0).unwrap().contains("not permitted"));
        assert_eq!(refusal(&config(&format!("{open} {DEADLINE}")), 0), None);
    }

    #[test]
    fn a_cluster_that_nobody_could_administer_is_not_created() {
        let config = config(&format!(
            "listen.client=192.0.2.1:7400 tls.cert=c tls.key=k {DEADLINE}"
        ));
        assert!(refusal(&config, 0).unwrap().contains("no user"));
    }
}
