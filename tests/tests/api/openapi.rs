//! Checks a running node against the OpenAPI specification. `schemathesis` generates valid and invalid requests from
//! the specification, and every response must conform to it.

use std::process::Command;

use caucus_tests::{DevCluster, Options, report_skip, sources};

/// The exit code of `tests/suites/openapi/check` when schemathesis is unavailable.
const MISSING: i32 = 77;

#[test]
fn responses_conform_to_the_openapi_specification() {
    let cluster = DevCluster::start(Options::nodes(1));
    let check = sources::root().join("tests/suites/openapi/check");
    let url = format!("http://{}", cluster.address(1));
    let done = Command::new(check)
        .arg(url)
        .output()
        .expect("failed to start the script");
    let output = String::from_utf8_lossy(&done.stdout);
    match done.status.code() {
        Some(MISSING) => report_skip("schemathesis cannot be installed"),
        code => assert_eq!(code, Some(0), "{output}"),
    }
}
