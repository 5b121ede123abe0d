//! Credentials and TLS files, from options, URLs and the environment.

use caucus_tests::process::{Finished, command, finish, run_at};
use caucus_tests::{DevCluster, Options};

/// Runs a command with environment variables, given as `NAME=VALUE` without the `CAUCUS_` prefix.
fn run_with(variables: &[&str], args: &str) -> Finished {
    let mut command = command(args);
    for variable in variables {
        let (name, value) = variable.split_once('=').expect("NAME=VALUE");
        command.env(format!("CAUCUS_{name}"), value);
    }
    finish(&mut command)
}

#[test]
fn options_take_precedence_over_the_environment() {
    let cluster = DevCluster::start(Options::nodes(1));
    for args in [
        "user set root --roles root --new-password secret",
        "role set app --readwrite /app/",
        "user set ann --roles app --new-password=-p:w@",
        "auth enable",
    ] {
        run_at(&cluster.endpoints(), args).succeeds();
    }
    let host = cluster.address(1);
    let root = ["USER=root", "PASSWORD=secret"];
    let cases: [(&[&str], &str, &str); 11] = [
        (&root, "", "--user ann:-p:w@"),
        (&root, "", "--user ann --password -p:w@"),
        (&["PASSWORD="], "", "--user ann:-p:w@"),
        (&["USER=ann:-p:w@", "PASSWORD="], "", ""),
        (&["USER=ann:other"], "", "--password -p:w@"),
        (&["USER=ann\n", "PASSWORD=-p:w@\r\n"], "", ""),
        (&["USER=ann:-p:w@\n", "CACERT=", "CERT=", "KEY="], "", ""),
        (&[], "ann:-p%3Aw%40@", ""),
        (&root, "ann:-p:w@@", ""),
        (&["PASSWORD=-p:w@"], "ann@", ""),
        (&[], "root:secret@", "--user ann:-p:w@"),
    ];
    for (variables, user, options) in cases {
        eprintln!("case: {variables:?} {user} {options}");
        let args = format!("{options} --endpoints http://{user}{host} kv put /other 1");
        // `root` would succeed, and wrong credentials give `not_signed_in`.
        run_with(variables, &args).fails(1, &["permission_denied"]);
    }
    let get = format!("kv get /a --endpoints {host}");
    run_with(&["USER=ann", "PASSWORD="], &get).fails(2, &["a password is missing"]);
    let twice = format!("{get} --user ann:a --password b");
    run_with(&[], &twice).fails(2, &["given twice"]);
    an_import_signs_in(&host);
}

fn an_import_signs_in(target: &str) {
    let source = DevCluster::start(Options::nodes(1));
    run_at(&source.endpoints(), "kv put /app/imported 1").succeeds();
    let import = format!("import etcd --from {}", source.endpoints());
    run_at(target, &format!("{import} --user root:secret")).succeeds();
    run_at(&format!("http://root:secret@{target}"), &import).succeeds();
    let value = run_at(target, "kv get /app/imported --user root:secret").succeeds();
    assert_eq!(value.trim(), "1");
    let url = format!("http://ann:s3cret@{target}");
    for (args, code) in [
        (format!("import etcd --from {url} --endpoints {target}"), 2),
        (format!("bench get --endpoints {url}"), 1),
    ] {
        let refused = run_with(&[], &args);
        refused.fails(code, &["credentials", "URL"]);
        assert!(!refused.stderr.contains("s3cret"), "{refused:?}");
    }
}

#[test]
fn help_and_errors_hide_credentials() {
    let variables = [
        "USER=root:s3cret",
        "PASSWORD=s3cret",
        "ENDPOINTS=http://root:s3cret@127.0.0.1:1",
    ];
    let help = run_with(&variables, "kv list --help").succeeds();
    assert!(
        help.contains("CAUCUS_USER") && !help.contains("s3cret"),
        "{help}"
    );
    for (endpoints, message) in [
        ("ftp://ann:s3cret@127.0.0.1:1", "is not http://HOST:PORT"),
        ("http://ann:s3cret/@127.0.0.1:1", "percent-encoded"),
        (
            "ann:s3cret@127.0.0.1:1,bob:s3cret@127.0.0.1:1",
            "different credentials",
        ),
    ] {
        let refused = run_at(endpoints, "kv get /a");
        refused.fails(2, &["--endpoints: ", message]);
        assert!(!refused.stderr.contains("s3cret"), "{}", refused.stderr);
    }
}

#[test]
fn a_tls_file_error_names_the_file_and_not_the_endpoints() {
    let refused = run_at("https://127.0.0.1:1", "kv get /a --cacert missing.crt");
    refused.fails(2, &["missing.crt"]);
    assert!(
        !refused.stderr.contains("--endpoints"),
        "{}",
        refused.stderr
    );
}
