//! Runs dig against one server.

use std::net::SocketAddr;
use std::process::Command;

use caucus_tests::DevCluster;
use caucus_tests::process::finish;
use caucus_tests::wait::{LIMIT, wait_until};

pub(super) struct Dig(pub(super) SocketAddr);

impl Dig {
    pub(super) fn is_installed() -> bool {
        Command::new("dig").arg("-v").output().is_ok()
    }

    pub(super) fn node(cluster: &DevCluster, node: u32) -> Dig {
        let client: SocketAddr = cluster.address(node).parse().unwrap();
        Dig(SocketAddr::new(client.ip(), client.port() + 3))
    }

    /// Returns the output, with each run of whitespace as one space.
    pub(super) fn output(&self, arguments: &str) -> String {
        let server = format!("-r @{} -p {}", self.0.ip(), self.0.port());
        let arguments = server.split(' ').chain(arguments.split(' '));
        let output = finish(Command::new("dig").args(arguments)).stdout;
        Vec::from_iter(output.split_whitespace()).join(" ")
    }

    #[track_caller]
    pub(super) fn assert_output(&self, arguments: &str, expected: &[&str]) {
        let output = self.output(arguments);
        for text in expected {
            assert!(output.contains(text), "`{text}` is missing from: {output}");
        }
    }

    pub(super) fn await_output(&self, arguments: &str, text: &str) {
        let what = format!("`{text}` for {arguments} at {}", self.0);
        wait_until(&what, LIMIT, || self.output(arguments).contains(text));
    }
}
