//! etcdctl's user and role commands, and the errors that it reports for denied requests.

use std::path::{Path, PathBuf};
use std::process::Command;

use caucus_tests::process::{Finished, finish};
use caucus_tests::{DevCluster, Options, say_skipped};

const ETCDCTL: &str = "/usr/bin/etcdctl";
const ROOT: &str = "root:secret";
const ANN: &str = "ann:pw";

/// Runs etcdctl over TLS.
struct Etcdctl {
    endpoints: String,
    ca: PathBuf,
}

impl Etcdctl {
    fn run(&self, user: &str, words: &str) -> Finished {
        let mut command = Command::new(ETCDCTL);
        command
            .env("ETCDCTL_API", "3")
            .args(["--endpoints", &self.endpoints, "--cacert"])
            .arg(&self.ca);
        if !user.is_empty() {
            command.args(["--user", user]);
        }
        finish(command.args(words.split_whitespace()))
    }

    #[track_caller]
    fn says(&self, user: &str, words: &str, answer: &str) {
        let said = self.run(user, words).succeeds();
        assert!(said.contains(answer), "{words}: {said}");
    }

    #[track_caller]
    fn fails(&self, user: &str, words: &str, why: &str) {
        let done = self.run(user, words);
        assert!(
            done.code != Some(0) && done.stderr.contains(why),
            "{words}: {done:?}"
        );
    }
}

#[test]
fn etcdctl_auth_commands_work() {
    if !Path::new(ETCDCTL).exists() {
        return say_skipped("etcdctl is not installed");
    }
    let mut options = Options::nodes(3);
    options.args.push("--tls".to_owned());
    let cluster = DevCluster::start(options);
    let data = cluster.node_dir(1);
    let etcdctl = Etcdctl {
        endpoints: cluster.endpoints().replace("http://", "https://"),
        ca: data
            .parent()
            .expect("the node directory has a parent")
            .join("ca.crt"),
    };
    enables_auth(&etcdctl);
    makes_users(&etcdctl);
    enforces_permissions(&etcdctl);
    revokes_and_deletes(&etcdctl);
}

fn enables_auth(etcdctl: &Etcdctl) {
    etcdctl.fails("", "auth enable", "root user does not exist");
    etcdctl.says("", "user add root:secret", "User root created");
    etcdctl.says("", "role add root", "Role root created");
    let granted = "Role root is granted to user root";
    etcdctl.says("", "user grant-role root root", granted);
    etcdctl.says("", "auth enable", "Authentication Enabled");
    etcdctl.fails("", "put a 1", "etcdserver: user name is empty");
    let wrong = "authentication failed, invalid user ID or password";
    etcdctl.fails("root:wrong", "put a 1", wrong);
}

fn makes_users(etcdctl: &Etcdctl) {
    etcdctl.says(ROOT, "role add app", "Role app created");
    etcdctl.fails(ROOT, "role add app", "role name already exists");
    let grant = "role grant-permission app";
    let updated = "Role app updated";
    etcdctl.says(ROOT, &format!("{grant} readwrite /app/ /app0"), updated);
    etcdctl.says(ROOT, &format!("{grant} read a"), updated);
    etcdctl.says(ROOT, "role list", "app\nroot\n");
    etcdctl.says(ROOT, "role get app", "[/app/, /app0) (prefix /app/)");
    etcdctl.says(ROOT, "user add ann:pw", "User ann created");
    etcdctl.fails(ROOT, "user add ann:pw", "user name already exists");
    let granted = "Role app is granted to user ann";
    etcdctl.says(ROOT, "user grant-role ann app", granted);
    etcdctl.says(ROOT, "user get ann", "Roles: app");
    etcdctl.says(ROOT, "user list", "ann\nroot\n");
}

fn enforces_permissions(etcdctl: &Etcdctl) {
    etcdctl.says(ANN, "put /app/1 x", "OK");
    etcdctl.says(ANN, "get --prefix /app/", "/app/1\nx\n");
    etcdctl.says(ANN, "user get ann", "Roles: app");
    for words in [
        "put a 1",
        "get --prefix /",
        "del --from-key /app/",
        "user list",
        "user get root",
        "auth disable",
        "defrag",
        "endpoint hashkv",
    ] {
        etcdctl.fails(ANN, words, "permission denied");
    }
}

fn revokes_and_deletes(etcdctl: &Etcdctl) {
    let revoke = "role revoke-permission app a";
    let revoked = "Permission of key a is revoked from role app";
    etcdctl.says(ROOT, revoke, revoked);
    etcdctl.fails(ROOT, revoke, "permission is not granted to the role");
    let revoke = "user revoke-role ann app";
    etcdctl.says(ROOT, revoke, "Role app is revoked from user ann");
    // Every node enforces the revocation by now, whichever one serves the request.
    for _ in 0..6 {
        etcdctl.fails(ANN, "put /app/1 x", "permission denied");
    }
    etcdctl.fails(ROOT, revoke, "role is not granted to the user");
    etcdctl.says(ROOT, "user delete ann", "User ann deleted");
    etcdctl.fails(ROOT, "user delete root", "invalid auth management");
    etcdctl.says(ROOT, "role delete app", "Role app deleted");
    etcdctl.fails(ROOT, "role get app", "role name not found");
    etcdctl.says(ROOT, "auth disable", "Authentication Disabled");
    etcdctl.says("", "put a 1", "OK");
}
