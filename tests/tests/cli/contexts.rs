//! Named contexts: their file, their precedence and the reach of their credentials.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use caucus_tests::guarded::SecureCluster;
use caucus_tests::process::{Finished, command, finish};

/// Runs a command with the contexts of a home directory. Leading `NAME=VALUE` words set `CAUCUS_NAME`.
fn run_in(home: &Path, line: &str) -> Finished {
    let variables: Vec<_> = line
        .split(' ')
        .map_while(|word| word.split_once('='))
        .collect();
    let mut command = command(&line.split(' ').skip(variables.len()).collect::<Vec<_>>());
    command
        .env("HOME", home)
        .env_remove("XDG_CONFIG_HOME")
        .env_remove("CAUCUS_CONTEXTS_FILE");
    for (name, value) in variables {
        command.env(format!("CAUCUS_{name}"), value);
    }
    finish(&mut command)
}

#[test]
fn credentials_apply_only_to_the_endpoints_of_their_context() {
    let secure = SecureCluster::start(1);
    let run = |line: &str| run_in(secure.cluster.dir(), line);
    let (url, ca) = (&secure.endpoints, secure.ca.display());
    let target = format!("--endpoints {url} --cacert {ca}");
    run(&format!("context set prod {target} --user root:secret")).succeeds();
    run(&format!(
        "PASSWORD=secret context set ask {target} --user root"
    ))
    .succeeds();
    run("context use prod").succeeds();
    for line in [
        "kv put /a 1",
        "USER=other:wrong CACERT=/missing lease list",
        "ENDPOINTS=ftp://invalid --context prod kv get /a",
        "CONTEXT=ask PASSWORD=secret kv get /a",
    ] {
        run(line).succeeds();
    }
    for line in [
        &format!("kv get /a {target}"),
        &format!("ENDPOINTS={url} CONTEXT=prod kv get /a --cacert {ca}"),
        "kv get /a --user root:wrong",
        "kv get /a --password wrong",
    ] {
        run(line).fails(1, &["not_signed_in"]);
    }
    run(&format!("kv get /a --endpoints {url}")).fails(1, &["certificate"]);
    run(&format!("--context prod kv get /a {target}")).fails(2, &["cannot be combined"]);
    run("kv get /a --context ask").fails(2, &["a password is missing"]);
    run("kv get /a --user other").fails(2, &["a password is missing"]);
    run(&format!("doctor --context prod {target}")).fails(2, &["cannot be combined"]);
    run("doctor --context typo").fails(2, &["`typo` does not exist"]);
    assert!(!run("context list -o json").succeeds().contains("secret"));
    hand_written_contexts_work(&secure);
    // New endpoints do not inherit the saved credentials.
    run(&format!("context set prod {target}")).succeeds();
    run("kv get /a").fails(1, &["not_signed_in"]);
}

fn hand_written_contexts_work(secure: &SecureCluster) {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join(".config/caucus/contexts.toml");
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::copy(&secure.ca, file.with_file_name("ca.crt")).unwrap();
    for ca in ["~/.config/caucus/ca.crt", "ca.crt"] {
        let text = format!(
            "# Zürich\r\n[contexts.a]\r\nendpoints = ['{}'] # one node\r\ncacert = '{ca}'\r\nuser = 'root:secret'\r\n",
            secure.endpoints
        );
        let wide = Vec::from_iter(
            format!("\u{feff}{text}")
                .encode_utf16()
                .flat_map(u16::to_le_bytes),
        );
        fs::write(&file, wide).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        run_in(home.path(), "context use a").succeeds();
        assert_eq!(
            fs::read_to_string(&file).unwrap(),
            format!("current = \"a\"\r\n{text}")
        );
        assert_eq!(run_in(home.path(), "kv get /a").succeeds(), "1");
    }
}

#[test]
fn the_file_is_private_and_survives_concurrent_changes() {
    let home = tempfile::tempdir().unwrap();
    let run = |line: &str| run_in(home.path(), line);
    std::thread::scope(|scope| {
        for index in 0..8 {
            scope.spawn(move || {
                run(&format!("context set c{index} --endpoints 127.0.0.1:1")).succeeds()
            });
        }
    });
    assert_eq!(
        run("context list -o json").json().as_array().unwrap().len(),
        8
    );
    for deselect in ["context unset", "context delete c1"] {
        run("context use c1").succeeds();
        assert_eq!(run("context current").succeeds(), "c1\n");
        run(deselect).succeeds();
        run("context current").fails(1, &["no context"]);
    }
    run("context use c1").fails(2, &["does not exist"]);
    run("context set c --endpoints http://a:b@127.0.0.1:1").fails(2, &["not from a URL"]);

    let file = home.path().join(".config/caucus/contexts.toml");
    assert_eq!(
        fs::metadata(&file).unwrap().permissions().mode() & 0o777,
        0o600
    );
    fs::write(
        &file,
        "\u{feff}[contexts.a]\r\nendpoints = []\r\npassword = 987654321\r\n",
    )
    .unwrap();
    let invalid = run("context list");
    invalid.fails(2, &["line 3"]);
    assert!(!invalid.stderr.contains("987654321"));
    fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
    run("context list").fails(2, &["chmod 600"]);
}

#[test]
fn a_link_to_a_missing_file_survives_a_change() {
    let home = tempfile::tempdir().unwrap();
    let link = home.path().join(".config/caucus/contexts.toml");
    fs::create_dir_all(link.parent().unwrap()).unwrap();
    std::os::unix::fs::symlink("target.toml", &link).unwrap();
    run_in(home.path(), "context set a --endpoints 127.0.0.1:1").succeeds();
    assert!(link.is_symlink() && link.is_file());
}
