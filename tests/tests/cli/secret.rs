//! `caucus init`, `secret` and `credentials`, and the option `--secret`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use caucus_tests::ports::free_base;
use caucus_tests::process::{ChildProcess, Finished, command, finish, run_at, wrapped_command};
use caucus_tests::wait::wait_until;
use caucus_tests::{DevCluster, Options};
use serde_json::json;
use tempfile::TempDir;

/// An operator's working directory, with its own contexts, and the nodes that run there.
struct Operator {
    nodes: Vec<ChildProcess>,
    home: TempDir,
}

impl Operator {
    fn new() -> Operator {
        let home = tempfile::tempdir().unwrap();
        Operator {
            nodes: Vec::new(),
            home,
        }
    }

    /// Runs `caucus init`, and starts the nodes. Node N reads the copy `N.secret`.
    fn with_nodes(count: u16) -> Operator {
        Operator::initialized(count, "")
    }

    /// Like [`Operator::with_nodes`], with options of `caucus init`.
    fn initialized(count: u16, options: &str) -> Operator {
        let mut operator = Operator::new();
        let base = free_base(count.into());
        let addresses =
            Vec::from_iter((0..count).map(|index| format!("127.0.0.1:{}", base + 10 * index)));
        operator
            .run(format!("init {} {options}", addresses.join(",")).trim())
            .succeeds();
        for node in 1..=count {
            operator.deliver(node);
            let line = format!(
                "server --secret {node}.secret --data-dir data-{node} --set node.id={node}"
            );
            let mut server = command(&line);
            server
                .current_dir(&operator.home)
                .env_remove("CACHE_DIRECTORY");
            let process =
                ChildProcess::start_nodes(server, operator.home.path(), &format!("node-{node}"));
            operator.nodes.push(process);
        }
        operator
    }

    fn with_cluster(count: u16) -> Operator {
        let operator = Operator::with_nodes(count);
        wait_until("the cluster is ready", Duration::from_secs(60), || {
            operator.run("ready").code == Some(0)
        });
        operator
    }

    fn deliver(&self, node: u16) {
        fs::copy(self.path("cluster.secret"), self.path("copy")).unwrap();
        fs::rename(self.path("copy"), self.path(&format!("{node}.secret"))).unwrap();
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn mode(&self, name: &str) -> u32 {
        fs::metadata(self.path(name)).unwrap().permissions().mode() & 0o777
    }

    fn finish(&self, command: &mut Command) -> Finished {
        let contexts = self.path("contexts.toml");
        finish(
            command
                .current_dir(&self.home)
                .env("CAUCUS_CONTEXTS_FILE", contexts),
        )
    }

    fn run(&self, line: &str) -> Finished {
        self.finish(&mut command(line))
    }

    /// Runs a command with the variables of a directory of credentials.
    fn run_with(&self, directory: &str, line: &str) -> Finished {
        let shell =
            ["sh", "-c", "set -a; . \"./$0/env\"; exec \"$@\"", directory].map(str::to_owned);
        self.finish(&mut wrapped_command(
            &shell,
            &Vec::from_iter(line.split(' ')),
        ))
    }
}

#[test]
fn init_replaces_neither_a_file_nor_a_context() {
    let operator = Operator::new();
    operator.run("init a a").fails(2, &["both use port 7400"]);
    assert!(!operator.path("cluster.secret").exists());
    let steps = operator
        .run("init a.invalid,b.invalid:80 fd00::3")
        .succeeds();
    assert!(
        steps.contains("systemctl enable --now --no-block caucus"),
        "{steps}"
    );
    assert_eq!(operator.mode("cluster.secret"), 0o600);
    let first = operator.read("cluster.secret");
    operator
        .run("init c.invalid")
        .fails(2, &["--keep-existing"]);
    operator.run("secret create").fails(2, &["--keep-existing"]);
    operator
        .run("init c.invalid --keep-existing")
        .assert_stderr(0, &["other initial nodes"]);
    assert_eq!(operator.read("cluster.secret"), first);

    operator.run("init c.invalid --file second").succeeds();
    operator
        .run("init d.invalid --file third --no-context")
        .succeeds();
    assert_eq!(operator.run("context current").succeeds(), "caucus-2\n");
    let contexts = operator.run("context list -o json").json();
    assert_eq!(contexts.as_array().unwrap().len(), 2);
    let endpoints = json!([
        "https://a.invalid:7400",
        "https://b.invalid:80",
        "https://[fd00::3]:7400"
    ]);
    assert_eq!(contexts[0]["endpoints"], endpoints);
    assert_eq!(
        contexts[0]["secret"],
        json!(operator.path("cluster.secret").canonicalize().unwrap())
    );
    for (options, file) in [
        ("", "second"),
        (" --context caucus", "cluster.secret"),
        (" --secret third", "third"),
    ] {
        let ca = operator.run(&format!("secret ca{options}")).succeeds();
        assert!(
            operator.read(file).contains(&ca) && !ca.contains("KEY"),
            "{options}"
        );
    }
    operator.run("context unset").succeeds();
    operator
        .run("secret ca")
        .fails(2, &["needs the cluster's secret file"]);
}

#[test]
fn the_secret_acts_as_root_unless_other_credentials_are_given() {
    let operator = Operator::with_cluster(1);
    let user = |options: &str| {
        operator
            .run(&format!("auth status -o json{options}"))
            .json()["user"]
            .clone()
    };
    assert_eq!(user(""), "root");
    operator.run("credentials app --read /app/").succeeds();
    operator.run("user set app --new-password p").succeeds();
    assert_eq!(user(" --user app:p"), "app");
    assert_eq!(
        user(" --cert app-credentials/client.crt --key app-credentials/client.key"),
        "app"
    );
    operator
        .run("kv put /a 1 --user app:wrong")
        .fails(1, &["not_signed_in"]);

    // The runbook for a lost password.
    fs::write(operator.path("password"), "new\n").unwrap();
    operator
        .run("user set root --new-password-from password")
        .succeeds();
    operator.run("user list --user root:new").succeeds();

    // The file's nodes take precedence over the current context.
    operator
        .run("context set other --endpoints 127.0.0.1:1 --user app:p")
        .succeeds();
    operator.run("context use other").succeeds();
    assert_eq!(user(" --secret cluster.secret"), "root");
    let mut with_variable = command("auth status -o json");
    with_variable.env("CAUCUS_SECRET", "cluster.secret");
    assert_eq!(operator.finish(&mut with_variable).json()["user"], "root");
}

#[test]
fn root_is_not_refused_while_the_cluster_is_created() {
    let operator = Operator::with_nodes(1);
    wait_until("root is admitted", Duration::from_secs(60), || {
        let finished = operator.run("user list --wait-for-cluster");
        assert!(!finished.stderr.contains("is not a user"), "{finished:?}");
        finished.code == Some(0)
    });
}

#[test]
fn credentials_can_be_requested_again() {
    let operator = Operator::with_cluster(1);
    operator.run("credentials app").fails(2, &["no permission"]);
    operator
        .run("credentials app --roles typo")
        .fails(2, &["`typo` does not exist"]);
    assert!(!operator.path("app-credentials").exists());
    operator.run("role set shared --read /shared/").succeeds();
    operator.run("credentials app --roles shared").succeeds();
    operator.run("credentials app --readwrite /app/").succeeds();
    operator.run("credentials app").succeeds();
    operator
        .run("credentials app --watches 1")
        .fails(2, &["would lose all permissions"]);
    assert_eq!(
        operator.run("user get app -o json").json()["roles"],
        json!(["app", "shared"])
    );
    assert_eq!(operator.mode("app-credentials"), 0o700);
    assert_eq!(operator.mode("app-credentials/client.key"), 0o600);
    operator
        .run_with("app-credentials", "kv put /app/a 1")
        .succeeds();
    operator
        .run_with("app-credentials", "kv put /b 1")
        .fails(1, &["permission_denied"]);
    operator
        .run("credentials web --read /app/ --dir app-credentials")
        .fails(2, &["another user"]);

    operator
        .run("credentials web --read /app/ --password --dir $'\"")
        .succeeds();
    let password = operator.read("$'\"/password");
    operator
        .run("credentials web --password --dir $'\"")
        .succeeds();
    assert_eq!(operator.read("$'\"/password"), password);
    operator
        .run("credentials web --password")
        .fails(1, &["has a password that is not in"]);
    operator.run_with("$'\"", "kv get /app/a").succeeds();
    operator.run("user set web --new-password other").succeeds();
    operator
        .run("credentials web --password --dir $'\"")
        .fails(1, &["has a password that is not in"]);
    operator.run("kv get /app/a --user web:other").succeeds();
}

#[test]
fn a_standby_follows_with_the_secret_of_its_primary() {
    let (primary, standby) = (Operator::with_cluster(1), Operator::with_cluster(1));
    primary.run("kv put /a copied").succeeds();
    fs::copy(
        primary.path("cluster.secret"),
        standby.path("primary.secret"),
    )
    .unwrap();
    let url = primary.run("context list -o json").json()[0]["endpoints"][0].clone();
    let url = url.as_str().unwrap();
    standby
        .run(&format!(
            "follow caucus --from {url} --from-secret primary.secret --wait"
        ))
        .succeeds();
    assert!(standby.run("kv get /a").succeeds().contains("copied"));
}

#[test]
fn a_rotation_finishes_only_when_every_node_has_the_new_file() {
    let operator = Operator::with_cluster(2);
    operator
        .run("credentials app --readwrite /app/ --dir old")
        .succeeds();
    operator.run("secret rotate").succeeds();
    operator.run("secret rotate").fails(2, &["in progress"]);
    operator.deliver(1);
    let status = operator.run("secret status -o json");
    status.assert_stderr(1, &[]);
    let status: serde_json::Value = serde_json::from_str(&status.stdout).unwrap();
    assert_ne!(status["nodes"][1]["fingerprint"], status["fingerprint"]);
    let rotating = operator.read("cluster.secret");
    for line in ["secret finish", "credentials app --dir new"] {
        operator
            .run(line)
            .fails(1, &["node 2 (", "has another secret file"]);
    }
    assert_eq!(operator.read("cluster.secret"), rotating);

    operator.deliver(2);
    operator.run("secret status --wait").succeeds();
    operator.run("credentials app --dir new").succeeds();
    for directory in ["old", "new"] {
        operator.run_with(directory, "kv put /app/a 1").succeeds();
    }
    operator.run("secret finish").succeeds();
    assert_eq!(operator.mode("cluster.secret"), 0o600);
    operator.run("secret status").assert_stderr(1, &[]);
    (1..=2).for_each(|node| operator.deliver(node));
    operator.run("secret status --wait").succeeds();
    operator.run_with("new", "kv put /app/a 2").succeeds();
    operator
        .run_with("old", "kv get /app/a --timeout 1s")
        .assert_stderr(1, &["certificate"]);
}

#[test]
fn a_standby_or_a_restore_of_an_open_cluster_stays_closed() {
    let open = DevCluster::start(Options::nodes(1));
    let source = open.endpoints();
    let (standby, restored) = (Operator::with_cluster(1), Operator::with_cluster(1));
    let backups = restored.path("backups");
    for line in [
        "kv put /app/a 1",
        "user set root --roles root --new-password planted",
        &format!("backup create {}", backups.display()),
    ] {
        run_at(&source, line).succeeds();
    }
    for operator in [&standby, &restored] {
        operator
            .run("credentials app --readwrite /app/ --dir app")
            .succeeds();
    }
    let assert_closed = |operator: &Operator| {
        assert_eq!(
            operator.run_with("app", "kv get /app/a").succeeds().trim(),
            "1"
        );
        operator.run("auth disable").fails(1, &["security.open"]);
        let planted = operator.run_with("app", "user list --user root:planted");
        planted.fails(1, &["not_signed_in"]);
    };
    restored.run("restore backups").succeeds();
    assert_closed(&restored);

    standby
        .run(&format!("follow caucus --from {source} --wait"))
        .succeeds();
    assert_eq!(standby.run("auth status -o json").json()["enabled"], true);
    standby.run("follow promote --yes").succeeds();
    assert_closed(&standby);
}

#[test]
fn an_application_keeps_its_certificate_across_a_failover_and_a_rotation() {
    let primary = Operator::with_cluster(1);
    let secret = primary.path("cluster.secret").display().to_string();
    let standby = Operator::initialized(1, &format!("--client-ca-of {secret}"));
    standby.run("cluster status --wait").succeeds();
    let url = |operator: &Operator| {
        let nodes = operator.run("node list -o json").json();
        format!("https://{}", nodes[0]["client_address"].as_str().unwrap())
    };
    primary
        .run("credentials app --readwrite /app/ --dir app")
        .succeeds();
    primary.run_with("app", "kv put /app/a 1").succeeds();
    let follow = format!(
        "follow caucus --from {} --from-secret {secret} --wait",
        url(&primary)
    );
    standby.run(&follow).succeeds();
    standby.run("follow promote --yes").succeeds();
    let put = format!("kv put /app/a 2 --endpoints {}", url(&standby));
    primary.run_with("app", &put).succeeds();
    wait_until("the roles to reverse", Duration::from_secs(60), || {
        primary.run_with("app", "kv get /app/a").stdout.trim() == "2"
    });

    let rotate = format!("secret rotate --client-ca-of {secret}");
    standby.run(&rotate).fails(2, &["not in a rotation"]);
    primary.run("secret rotate").succeeds();
    standby.run(&rotate).succeeds();
    assert_eq!(
        primary.run("secret ca").succeeds(),
        standby.run("secret ca").succeeds()
    );
    standby.deliver(1);
    standby.run("secret status --wait").succeeds();
    primary.run_with("app", &put).succeeds();
}
