//! The guide "Sharing a cluster", and the calls of Kamaji's etcd driver.

use std::path::Path;

use caucus_tests::process::{self, Finished};
use caucus_tests::runbook::Runbook;
use caucus_tests::site::Site;
use caucus_tests::{programs, report_skip};

use crate::undo::end_second;

const PAGE: &str = "docs/operate/sharing.md";
const ETCDCTL: &str = "/usr/bin/etcdctl";
/// The file stem of the root user's certificate.
const ROOT: &str = "client";
const DENIED: &str = "etcdserver: permission denied";

/// Runs etcdctl with a certificate as its only credential.
fn etcdctl(site: &Site, certificate: &str, args: &str) -> Finished {
    let [cert, key] = ["crt", "key"].map(|it| site.path(&format!("{certificate}.{it}")));
    let mut command = process::command_of(Path::new(ETCDCTL), &[], &[]);
    command
        .env("no_proxy", "*")
        .args(["--endpoints", &site.url(1), "--cacert", &site.ca()])
        .args(["--cert", &cert, "--key", &key])
        .args(["--dial-timeout", "60s", "--command-timeout", "60s"]);
    process::finish(command.args(args.split_whitespace()))
}

fn run_section(site: &Site, heading: &str) {
    Runbook::section_of(PAGE, heading).run_next(site).succeeds();
}

/// Kamaji recognizes a missing user or role by these messages.
fn assert_kamaji_finds_nothing(site: &Site) {
    etcdctl(site, ROOT, "user get green").assert_stderr(1, &["etcdserver: user name not found"]);
    etcdctl(site, ROOT, "role get green").assert_stderr(1, &["etcdserver: role name not found"]);
}

fn add_as_kamaji(site: &Site) {
    assert_kamaji_finds_nothing(site);
    for call in [
        "user add green --no-password",
        "role add green",
        "role grant-permission green readwrite /green/ /green0",
        "user grant-role green green",
    ] {
        etcdctl(site, ROOT, call).succeeds();
    }
    // Only the certificate comes from this section.
    Runbook::section_of(PAGE, "Adding a tenant")
        .replace("caucus ", "# ")
        .replace("/CN=", "/O=system:masters/CN=")
        .replace("blue", "green")
        .run_next(site)
        .succeeds();
    etcdctl(site, "green", "get compact_rev_key").assert_stderr(1, &[DENIED]);
    Runbook::section_of(PAGE, "Kamaji")
        .replace("USER", "green")
        .replace("SCHEMA", "green")
        .run_next(site)
        .succeeds();
    etcdctl(site, ROOT, "role get green").succeeds();
    let user = etcdctl(site, ROOT, "user get green").succeeds();
    assert!(user.contains("Roles: green tenant"), "{user}");
}

fn assert_confined(site: &Site, tenant: &str, other: &str) {
    for call in [
        &format!("put /{tenant}/pods/a good"),
        "get compact_rev_key",
        "endpoint status",
    ] {
        etcdctl(site, tenant, call).succeeds();
    }
    for call in [
        &format!("get /{other}/pods/a"),
        &format!("put /{tenant}berry/a 1"),
        "get / --prefix",
        "put compact_rev_key 1",
        "compact 1",
    ] {
        etcdctl(site, tenant, call).assert_stderr(1, &[DENIED]);
    }
}

fn values(site: &Site, tenant: &str) -> String {
    let list = format!("get /{tenant}/ --prefix --print-value-only");
    etcdctl(site, tenant, &list).succeeds()
}

fn recover_one_tenant(site: &Site) {
    let backups = site.path("backups");
    site.run(&format!("backup create {backups}")).succeeds();
    let mut runbook = Runbook::section_of(PAGE, "Recovering a tenant");
    runbook
        .replace("2026-12-21T09:29:59Z", &end_second(site))
        .replace("/backups/caucus", &backups);
    etcdctl(site, "green", "put /green/pods/a newer").succeeds();
    for source in ["history", "backup"] {
        etcdctl(site, "blue", "put /blue/pods/a wrong").succeeds();
        etcdctl(site, "blue", "put /blue/pods/b stray").succeeds();
        runbook.run_next(site).succeeds();
        assert_eq!(values(site, "blue"), "good\n", "{source}");
        assert_eq!(values(site, "green"), "newer\n", "{source}");
    }
}

#[test]
fn the_guide_adds_confines_recovers_and_removes_tenants() {
    if let Err(why) = programs::require(&[ETCDCTL, "openssl"]) {
        return report_skip(&why);
    }
    let site = Site::start_with_client_ca(3, "history.keep_seconds = 3600");
    run_section(&site, "Preparing the cluster");
    run_section(&site, "Adding a tenant");
    add_as_kamaji(&site);
    assert_confined(&site, "blue", "green");
    assert_confined(&site, "green", "blue");
    recover_one_tenant(&site);

    run_section(&site, "Removing a tenant");
    assert_ne!(etcdctl(&site, "blue", "get compact_rev_key").code, Some(0));
    assert_eq!(values(&site, "green"), "newer\n");
    for call in [
        "role delete green",
        "del /green/ --prefix",
        "user delete green",
    ] {
        etcdctl(&site, ROOT, call).succeeds();
    }
    assert_kamaji_finds_nothing(&site);
    let left = etcdctl(&site, ROOT, "get / --prefix --keys-only").succeeds();
    assert_eq!(left.trim_end(), "/clock");
}
