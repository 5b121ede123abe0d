//! Running commands and a standby, while their cluster replaces its CA and all certificates.

use std::process::Command;

use caucus_tests::process::{ChildProcess, command, finish, run};
use caucus_tests::site::Site;
use caucus_tests::wait::{LIMIT, wait_until};
use rustix::process::Signal;

const SETTINGS: &str = "cluster.replication = 1\ncluster.groups = 1";

fn client(site: &Site, args: &str) -> Command {
    let mut client = command(args);
    site.connect(&mut client)
        .env("CAUCUS_CERT", site.path("certs/client.crt"))
        .env("CAUCUS_KEY", site.path("certs/client.key"));
    client
}

/// Restarts the node with mutual TLS under a new CA, and writes a value.
fn renew(site: &mut Site, value: &str) {
    site.kill(1);
    std::fs::remove_dir_all(site.path("certs")).expect("the directory exists");
    run(&["cert", "--dir", &site.path("certs")]).succeeds();
    site.settings = format!("{SETTINGS}\ntls.client_ca = {:?}", site.ca());
    site.configure(1);
    site.spawn(1);
    wait_until("the node to accept a write", LIMIT, || {
        finish(&mut client(site, &format!("kv put /k/a {value}"))).code == Some(0)
    });
}

#[test]
fn running_commands_use_renewed_certificates() {
    let mut site = Site::start_without_users(1, SETTINGS);
    renew(&mut site, "before");
    let watch = ChildProcess::start(client(&site, "watch /k/a --initial"), site.dir(), "watch");
    let mut lock = ChildProcess::start(client(&site, "lock job --ttl 300"), site.dir(), "lock");
    wait_until("both commands to connect", LIMIT, || {
        watch.stdout().contains("before") && lock.stdout().contains("token")
    });
    renew(&mut site, "after");
    wait_until("the watch to resume", LIMIT, || {
        watch.stdout().contains("after")
    });
    lock.signal(Signal::TERM);
    assert_eq!(lock.wait(LIMIT), Some(0), "{}", lock.stderr());
}

#[test]
fn a_half_renewed_pair_does_not_end_a_command_that_connects_again() {
    let site = Site::start_without_users(1, SETTINGS);
    let mut top = ChildProcess::start(client(&site, "top --every 1s -o json"), site.dir(), "top");
    let reports = |top: &ChildProcess| top.stdout().matches("\n\n").count();
    wait_until("the first report", LIMIT, || reports(&top) > 0);
    std::fs::copy(site.path("certs/node.key"), site.path("certs/client.key"))
        .expect("the key exists");
    let before = reports(&top);
    wait_until("two more reports", LIMIT, || {
        assert_eq!(top.ended(), None, "{}", top.stderr());
        reports(&top) >= before + 2
    });
}

#[test]
fn a_repeated_follow_command_installs_renewed_certificates() {
    let [mut primary, standby] = [SETTINGS; 2].map(|it| Site::start_without_users(1, it));
    let (url, certs) = (primary.url(1), primary.path("certs"));
    let follow = |key: &str| {
        standby.run_anonymously(&format!(
            "follow caucus --from {url} --from-cacert {certs}/ca.crt --from-cert {certs}/client.crt \
             --from-key {certs}/{key} --wait"
        ))
    };
    for value in ["before", "after"] {
        renew(&mut primary, value);
        follow("client.key").succeeds();
        follow("node.key").assert_stderr(1, &["does not match"]);
        finish(&mut client(&primary, &format!("kv put /k/b {value}"))).succeeds();
        wait_until("the standby to copy the value", LIMIT, || {
            standby
                .run_anonymously("kv get /k/b")
                .stdout
                .contains(value)
        });
    }
}
