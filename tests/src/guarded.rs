//! A cluster with TLS and authentication enabled.

use std::path::PathBuf;

use crate::process::{Finished, run};
use crate::{DevCluster, Options};

/// A running cluster with TLS, authentication and a root user.
#[derive(Debug)]
pub struct SecureCluster {
    /// The cluster.
    pub cluster: DevCluster,
    /// The `https://` URLs of the nodes.
    pub endpoints: String,
    /// The certificate of the CA that signed the node certificates.
    pub ca: PathBuf,
}

impl SecureCluster {
    /// The name and password of the root user.
    pub const ROOT: &str = "root:secret";

    /// Starts a cluster of `nodes` nodes.
    pub fn start(nodes: u32) -> SecureCluster {
        let mut options = Options::nodes(nodes);
        options.args.push("--tls".to_owned());
        let cluster = DevCluster::start(options);
        let data = cluster.node_dir(1);
        let guarded = SecureCluster {
            endpoints: cluster.endpoints().replace("http://", "https://"),
            ca: data
                .parent()
                .expect("the node directory has a parent")
                .join("ca.crt"),
            cluster,
        };
        for args in [
            "user set root --roles root --new-password secret",
            "auth enable",
        ] {
            let ca = guarded.ca.display();
            let endpoints = &guarded.endpoints;
            run(&format!("{args} --endpoints {endpoints} --cacert {ca}")[..]).succeeds();
        }
        guarded
    }

    /// Runs a command as the root user.
    pub fn run(&self, args: &str) -> Finished {
        let (endpoints, ca) = (&self.endpoints, self.ca.display());
        let who = SecureCluster::ROOT;
        run(&format!("{args} --endpoints {endpoints} --cacert {ca} --user {who}")[..])
    }
}
