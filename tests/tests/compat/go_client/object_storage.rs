//! Backups to object storage, against an S3-compatible server.

use std::process::Command;

use caucus_tests::process::{ChildProcess, command, finish};
use caucus_tests::wait::{LIMIT, wait_for};
use caucus_tests::{DevCluster, Options, ports, report_skip};

use super::go;

#[test]
fn backups_are_stored_in_an_s3_bucket() {
    let built = go::program(
        "suites/clients/s3",
        "github.com/versity/versitygw/cmd/versitygw",
    );
    let program = match built {
        Ok(program) => program,
        Err(why) => return report_skip(&why),
    };
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::create_dir(folder.path().join("bucket"))
        .expect("failed to create the bucket directory");
    let address = format!("127.0.0.1:{}", ports::free_base(1));
    let mut server = Command::new(program);
    server
        .args(["--port", &address, "posix"])
        .arg(folder.path())
        .env("ROOT_ACCESS_KEY", "user")
        .env("ROOT_SECRET_KEY", "secret");
    let output = tempfile::tempdir().expect("a folder");
    let _server = ChildProcess::start(server, output.path(), "server");
    let cluster = DevCluster::start(Options::nodes(1));
    let run_command = |args: &str, secret: &str| {
        let mut command = command(&format!("{args} --endpoints {}", cluster.endpoints()));
        command
            .env("AWS_ACCESS_KEY_ID", "user")
            .env("AWS_SECRET_ACCESS_KEY", secret)
            .env("AWS_REGION", "us-east-1")
            .env("AWS_ENDPOINT", format!("http://{address}"))
            .env("AWS_ALLOW_HTTP", "true");
        finish(&mut command)
    };
    run_command("kv put /a 1", "secret").succeeds();
    wait_for("the S3 server to become ready", LIMIT, || {
        let refused = run_command("backup create s3://bucket/caucus", "secret");
        refused.stderr.contains("--unencrypted").then_some(())
    });
    run_command("backup create s3://bucket/caucus --unencrypted", "secret").succeeds();
    run_command("kv put /a 2", "secret").succeeds();
    run_command("backup create s3://bucket/caucus", "secret").succeeds();
    run_command(
        "restore s3://bucket/caucus --prefix /a --to-prefix /b",
        "secret",
    )
    .succeeds();
    assert_eq!(run_command("kv get /b", "secret").succeeds(), "2");
    let expected = ["s3://bucket/caucus", "signature"];
    run_command("backup create s3://bucket/caucus", "wrong").fails(1, &expected);
    run_command("backup create s3://none/caucus", "secret").fails(1, &["bucket does not exist"]);
}
