//! The runbooks for a lost root password and for a CA rotation.

use std::fs;

use caucus_tests::process;
use caucus_tests::runbook::Runbook;
use caucus_tests::site::{ROOT_PASSWORD, Site};
use caucus_tests::wait::{LIMIT, wait_until};

const PAGE: &str = "docs/operate/credentials.md";

/// Whether a node is ready for a client with these TLS options.
fn is_ready(site: &Site, node: u32, options: &[&str]) -> bool {
    let mut ready = process::command(&["ready", "--endpoints", &site.url(node)]);
    process::finish(ready.args(options).env("no_proxy", "*")).code == Some(0)
}

fn restart(site: &mut Site, node: u32) {
    site.stop(node);
    site.spawn(node);
    site.await_ready(node);
}

#[test]
fn a_temporary_secret_resets_the_root_password() {
    let mut site = Site::start(3, "");
    site.run("kv put /kept value").succeeds();
    fs::create_dir(site.path("rescue")).unwrap();
    let secret = site.path("rescue/cluster.secret");
    process::run(&["secret", "create", "--file", &secret]).succeeds();
    let config = fs::read_to_string(site.config_file(3)).unwrap();
    let config = format!("{config}security.secret_file = {secret:?}\n");
    fs::write(site.config_file(3), config).unwrap();
    restart(&mut site, 3);

    let options = format!(
        "--secret {secret} --endpoints {} --cacert {}",
        site.url(3),
        site.ca()
    );
    Runbook::section_of(PAGE, "Lost root password")
        .replace(
            "caucus --secret cluster.secret",
            &format!("unset CAUCUS_USER CAUCUS_PASSWORD; caucus {options}"),
        )
        .replace("--new-password-from -", "--new-password-from - <<< renewed")
        .run_next(&site)
        .succeeds();

    site.configure(3);
    restart(&mut site, 3);
    for node in 1..=3 {
        let get = |password: &str| {
            let url = site.url(node);
            site.run_anonymously(&format!(
                "kv get /kept --endpoints {url} --user root:{password}"
            ))
        };
        let kept = get("renewed");
        assert_eq!(kept.stdout.trim_end(), "value", "{}", kept.stderr);
        assert_ne!(get(ROOT_PASSWORD).code, Some(0), "node {node}");
    }
}

#[test]
fn a_ca_is_rotated_while_the_cluster_serves() {
    let mut site = Site::start(3, "");
    process::run(&["cert", "--dir", &site.path("new")]).succeeds();
    let (old_ca, new_ca) = (site.path("old-ca.crt"), site.path("new-ca.crt"));
    fs::copy(site.ca(), &old_ca).unwrap();
    fs::copy(site.path("new/ca.crt"), &new_ca).unwrap();
    Runbook::section_of(PAGE, "CA rotation")
        .run_next(&site)
        .succeeds();
    fs::rename(site.path("ca.crt"), site.ca()).unwrap();

    for file in ["node.key", "node.crt"] {
        let [new, installed] = ["new", "certs"].map(|dir| site.path(&format!("{dir}/{file}")));
        fs::rename(new, installed).unwrap();
    }
    for node in 1..=3 {
        wait_until("the nodes to present their new certificates", LIMIT, || {
            is_ready(&site, node, &["--cacert", &new_ca])
        });
    }
    for node in 1..=3 {
        restart(&mut site, node);
        site.run(&format!("kv put /restarted {node}")).succeeds();
    }

    fs::rename(site.path("new/ca.crt"), site.ca()).unwrap();
    restart(&mut site, 1);
    site.run(&format!("kv put /rotated yes --endpoints {}", site.url(1)))
        .succeeds();
    assert!(!is_ready(&site, 1, &["--cacert", &old_ca]));
}
