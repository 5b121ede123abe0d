//! etcdctl's user and role commands, and the errors that it reports for denied requests.

use std::path::PathBuf;
use std::process::Command;

use caucus_tests::process::{Finished, finish};
use caucus_tests::{DevCluster, Options, programs, report_skip};

const ETCDCTL: &str = "/usr/bin/etcdctl";
const ROOT: &str = "root:secret";
const ANN: &str = "ann:pw";

/// Runs etcdctl over TLS.
struct Etcdctl {
    endpoints: String,
    ca: PathBuf,
}

impl Etcdctl {
    fn run(&self, user: &str, args: &str) -> Finished {
        let mut command = Command::new(ETCDCTL);
        command
            .env("ETCDCTL_API", "3")
            .args(["--endpoints", &self.endpoints, "--cacert"])
            .arg(&self.ca);
        if !user.is_empty() {
            command.args(["--user", user]);
        }
        finish(command.args(args.split_whitespace()))
    }

    #[track_caller]
    fn assert_stdout(&self, user: &str, args: &str, response: &str) {
        let output = self.run(user, args).succeeds();
        assert!(output.contains(response), "{args}: {output}");
    }

    #[track_caller]
    fn fails(&self, user: &str, args: &str, why: &str) {
        let done = self.run(user, args);
        assert!(
            done.code != Some(0) && done.stderr.contains(why),
            "{args}: {done:?}"
        );
    }
}

#[test]
fn etcdctl_auth_commands_work() {
    if let Err(why) = programs::require(&[ETCDCTL]) {
        return report_skip(&why);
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
    etcdctl.assert_stdout("", "user add root:secret", "User root created");
    etcdctl.assert_stdout("", "role add root", "Role root created");
    let granted = "Role root is granted to user root";
    etcdctl.assert_stdout("", "user grant-role root root", granted);
    etcdctl.assert_stdout("", "auth enable", "Authentication Enabled");
    etcdctl.fails("", "put a 1", "etcdserver: user name is empty");
    let wrong = "authentication failed, invalid user ID or password";
    etcdctl.fails("root:wrong", "put a 1", wrong);
}

fn makes_users(etcdctl: &Etcdctl) {
    etcdctl.assert_stdout(ROOT, "role add app", "Role app created");
    etcdctl.fails(ROOT, "role add app", "role name already exists");
    let grant = "role grant-permission app";
    let updated = "Role app updated";
    etcdctl.assert_stdout(ROOT, &format!("{grant} readwrite /app/ /app0"), updated);
    etcdctl.assert_stdout(ROOT, &format!("{grant} read a"), updated);
    etcdctl.assert_stdout(ROOT, "role list", "app\nroot\n");
    etcdctl.assert_stdout(ROOT, "role get app", "[/app/, /app0) (prefix /app/)");
    etcdctl.assert_stdout(ROOT, "user add ann:pw", "User ann created");
    etcdctl.fails(ROOT, "user add ann:pw", "user name already exists");
    let granted = "Role app is granted to user ann";
    etcdctl.assert_stdout(ROOT, "user grant-role ann app", granted);
    etcdctl.assert_stdout(ROOT, "user get ann", "Roles: app");
    etcdctl.assert_stdout(ROOT, "user list", "ann\nroot\n");
}

fn enforces_permissions(etcdctl: &Etcdctl) {
    etcdctl.assert_stdout(ANN, "put /app/1 x", "OK");
    etcdctl.assert_stdout(ANN, "get --prefix /app/", "/app/1\nx\n");
    etcdctl.assert_stdout(ANN, "user get ann", "Roles: app");
    for args in [
        "put a 1",
        "get --prefix /",
        "del --from-key /app/",
        "user list",
        "user get root",
        "auth disable",
        "defrag",
        "endpoint hashkv",
    ] {
        etcdctl.fails(ANN, args, "permission denied");
    }
}

fn revokes_and_deletes(etcdctl: &Etcdctl) {
    let revoke = "role revoke-permission app a";
    let revoked = "Permission of key a is revoked from role app";
    etcdctl.assert_stdout(ROOT, revoke, revoked);
    etcdctl.fails(ROOT, revoke, "permission is not granted to the role");
    let revoke = "user revoke-role ann app";
    etcdctl.assert_stdout(ROOT, revoke, "Role app is revoked from user ann");
    // Every node enforces the revocation by now, whichever one serves the request.
    for _ in 0..6 {
        etcdctl.fails(ANN, "put /app/1 x", "permission denied");
    }
    etcdctl.fails(ROOT, revoke, "role is not granted to the user");
    etcdctl.assert_stdout(ROOT, "user delete ann", "User ann deleted");
    etcdctl.fails(ROOT, "user delete root", "invalid auth management");
    etcdctl.assert_stdout(ROOT, "role delete app", "Role app deleted");
    etcdctl.fails(ROOT, "role get app", "role name not found");
    etcdctl.assert_stdout(ROOT, "auth disable", "Authentication Disabled");
    etcdctl.assert_stdout("", "put a 1", "OK");
}
