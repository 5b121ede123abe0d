//! Checks a running node against its OpenAPI document. `schemathesis` generates valid and invalid requests from the
//! document, and every response must conform to it. Generated clients run the programs of `docs/use/generated-clients.md`.

use std::process::Command;

use caucus_tests::{DevCluster, Options, report_skip, sources};

/// The exit code of the scripts when a tool is unavailable.
const MISSING: i32 = 77;

#[test]
fn responses_conform_to_the_openapi_specification() {
    run_script("check", &[], "schemathesis");
}

#[test]
fn a_generated_go_client_runs_the_program_of_the_manual() {
    run_script("clients/run", &["go"], "oapi-codegen");
}

#[test]
fn a_generated_typescript_client_runs_the_program_of_the_manual() {
    run_script("clients/run", &["typescript"], "openapi-typescript");
}

/// Runs a script of the suite, with the URL of a new node as its last argument.
fn run_script(script: &str, args: &[&str], tool: &str) {
    let cluster = DevCluster::start(Options::nodes(1));
    let done = Command::new(sources::root().join("tests/suites/openapi").join(script))
        .args(args)
        .arg(format!("http://{}", cluster.address(1)))
        .output()
        .expect("failed to start the script");
    let output = [done.stdout, done.stderr].concat();
    let output = String::from_utf8_lossy(&output);
    match done.status.code() {
        Some(MISSING) => report_skip(&format!("{tool} cannot be installed: {}", output.trim())),
        code => assert_eq!(code, Some(0), "{output}"),
    }
}
