//! The lifecycle of the Debian package: install, upgrade, remove and purge.

use std::path::PathBuf;
use std::process::Command;

use caucus_tests::http::Client;
use caucus_tests::process::{ChildProcess, command_of, finish, regular, run};
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{kv, ports, programs, report_skip};
use rustix::process::Signal;
use serde_json::json;
use tempfile::TempDir;

use super::{config, deployed, is_ready, plain, text};

/// The dpkg flags for a scratch root, which cannot run programs, has no other packages and need not belong to root.
const DPKG: &str =
    "--force-script-chrootless --force-depends --force-not-root --force-bad-path --log=/dev/null";

const LOGROTATE: &str = "/usr/sbin/logrotate";

/// A scratch root directory in which dpkg installs packages.
struct ScratchRoot {
    dir: TempDir,
}

impl ScratchRoot {
    fn new() -> ScratchRoot {
        let dir = tempfile::tempdir().expect("failed to create a temporary directory");
        let database = dir.path().join("root/var/lib/dpkg");
        for name in ["info", "updates"] {
            std::fs::create_dir_all(database.join(name)).expect("failed to create the directory");
        }
        std::fs::write(database.join("status"), "").expect("failed to write the status file");
        ScratchRoot { dir }
    }

    fn at(&self, path: &str) -> PathBuf {
        self.dir.path().join("root").join(path)
    }

    fn dpkg(&self, args: &[&str]) -> String {
        let mut dpkg = Command::new("dpkg");
        dpkg.arg(format!("--root={}", self.at("").display()));
        finish(dpkg.args(DPKG.split(' ')).args(args)).succeeds()
    }

    /// Builds the package and a copy with an older version. Returns the old and the new package.
    fn packages(&self) -> (PathBuf, PathBuf) {
        let dir = self.dir.path();
        let slim = dir.join("caucus");
        let mut strip = Command::new("strip");
        finish(strip.arg("-o").args([&slim, &regular()])).succeeds();
        let mut assemble = Command::new(deployed("local/lib/assemble.sh"));
        // The release compression would take most of a minute.
        assemble.env("DPKG_DEB_COMPRESSOR_TYPE", "none");
        finish(assemble.args([slim.as_path(), dir])).succeeds();
        let version = env!("CARGO_PKG_VERSION");
        let found = std::fs::read_dir(dir)
            .expect("the directory exists")
            .flatten();
        let mut found = found.map(|entry| entry.path());
        let is_package = |path: &PathBuf| path.extension().is_some_and(|end| end == "deb");
        let new = found.find(is_package).expect("a package");
        let (tree, old) = (dir.join("old"), dir.join("old.deb"));
        let deb = |args: &[&str]| finish(Command::new("dpkg-deb").args(args)).succeeds();
        deb(&["--raw-extract", plain(&new), plain(&tree)]);
        let control = text(&tree.join("DEBIAN/control"));
        let older = control.replace(&format!("Version: {version}"), "Version: 0.0.1");
        assert_ne!(control, older);
        std::fs::write(tree.join("DEBIAN/control"), older)
            .expect("failed to write the control file");
        deb(&[
            "-Znone",
            "--root-owner-group",
            "--build",
            plain(&tree),
            plain(&old),
        ]);
        (old, new)
    }

    /// Starts the service in the scratch root with its unit's command line, calls `and`, and stops the service.
    fn serve(&self, port: u16, and: impl FnOnce(&mut Client)) {
        let unit = text(&self.at("usr/lib/systemd/system/caucus.service"));
        let start = unit
            .lines()
            .find_map(|line| line.strip_prefix("ExecStart="));
        let args = start.expect("a command").split(' ');
        let args = args.map(|word| match word.strip_prefix('/') {
            Some(path) => plain(&self.at(path)).to_owned(),
            None => word.to_owned(),
        });
        let args: Vec<String> = args.collect();
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        let service = command_of(args[0].as_ref(), &[], &args[1..]);
        let mut node = ChildProcess::start_nodes(service, self.dir.path(), "service");
        wait_until("the service to be ready", LIMIT, || is_ready(port));
        and(&mut Client::new(&format!("127.0.0.1:{port}")));
        node.signal(Signal::TERM);
        assert_eq!(node.wait(LIMIT), Some(0), "{}", node.stderr());
    }
}

/// Uncomments the lines of the example that are settings rather than prose.
fn uncommented(example: &str) -> String {
    let lines = example.lines().map(|line| match line.strip_prefix('#') {
        Some(field) if !field.starts_with(' ') => field,
        _ => line,
    });
    lines.collect::<Vec<_>>().join("\n")
}

#[test]
fn the_package_keeps_configuration_and_data() {
    if let Err(why) = programs::require(&[
        "dpkg",
        "dpkg-shlibdeps",
        "systemd-sysusers",
        "strip",
        LOGROTATE,
    ]) {
        return report_skip(&why);
    }
    let machine = ScratchRoot::new();
    let (old, new) = machine.packages();
    machine.dpkg(&["--install", plain(&old)]);
    let file = machine.at("etc/caucus/caucus.toml");
    let example = text(&file);
    let whole = machine.dir.path().join("whole.toml");
    std::fs::write(&whole, uncommented(&example)).expect("failed to write the configuration file");
    let secret = whole.with_file_name("cluster.secret");
    run(&[
        "init",
        "127.0.0.1",
        "--no-context",
        "--file",
        plain(&secret),
    ])
    .succeeds();
    let checked = run(&["config", "check", "--config", plain(&whole)]).succeeds();
    assert!(checked.contains("peers = \"only\""), "{checked}");
    assert!(text(&machine.at("etc/passwd")).contains("caucus:"));
    let examined = [
        "usr/share/man/man1/caucus-kv-put.1.gz",
        "usr/share/caucus/prometheus/alerts.yml",
    ];
    assert!(examined.iter().all(|path| machine.at(path).exists()));

    let port = ports::free_base(1);
    let (data, value) = (machine.at("var/lib/caucus"), json!("kept"));
    std::fs::write(&file, config(&data, port, 1)).expect("failed to write the configuration file");
    machine.serve(port, |client| _ = kv::put(client, "/a", &value));
    machine.dpkg(&["--install", plain(&new)]);
    assert_eq!(text(&file), config(&data, port, 1));
    machine.serve(port, |client| {
        assert_eq!(
            kv::get(client, "/a").expect("the key survives the upgrade")["value"],
            value
        );
    });

    rotation_loses_no_audit_line(&machine, port);

    machine.dpkg(&["--remove", "caucus"]);
    assert!(!machine.at("usr/bin/caucus").exists() && file.exists());
    machine.dpkg(&["--purge", "caucus"]);
    assert!(!machine.at("etc/caucus").exists() && !machine.at("usr/share").exists());
    assert!(!machine.at("etc/logrotate.d/caucus").exists());
    assert!(data.join("IDENTITY").exists());
}

/// Runs logrotate with the installed rule, on a temporary directory and as the current user.
fn rotation_loses_no_audit_line(machine: &ScratchRoot, port: u16) {
    let logs = tempfile::tempdir().expect("failed to create a temporary directory");
    let (logs, rule) = (logs.path(), text(&machine.at("etc/logrotate.d/caucus")));
    let rule = rule
        .replace("/var/log/caucus", plain(logs))
        .replace("su caucus caucus", "");
    let (rule_file, log) = (logs.join("rule"), logs.join("audit.jsonl"));
    std::fs::write(&rule_file, rule).expect("failed to write the rule");
    let file = machine.at("etc/caucus/caucus.toml");
    let audited = format!("{}[audit]\nfile = {log:?}\n", text(&file));
    std::fs::write(file, audited).expect("failed to write the configuration file");
    machine.serve(port, |client| {
        for key in ["/first", "/second"] {
            kv::put(client, key, &json!(1));
            wait_until("the audit line", LIMIT, || text(&log).contains(key));
            let mut logrotate = Command::new(LOGROTATE);
            logrotate
                .args(["--force", "--state"])
                .arg(logs.join("state"));
            finish(logrotate.arg(&rule_file)).succeeds();
        }
        kv::put(client, "/third", &json!(1));
    });
    for (suffix, key) in [(".2.gz", "/first"), (".1", "/second"), ("", "/third")] {
        let path = format!("{}{suffix}", log.display());
        let lines = finish(Command::new("zcat").arg("--force").arg(path)).succeeds();
        assert!(lines.lines().count() == 1 && lines.contains(key), "{lines}");
    }
}
