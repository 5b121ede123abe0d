//! `caucus config push`.

use std::fs;
use std::path::Path;

use caucus_tests::process::{self, Finished, run_at};
use caucus_tests::{DevCluster, Options};
use serde_json::{Value, json};

fn write(directory: &Path, name: &str, bytes: impl AsRef<[u8]>) {
    let path = directory.join(name);
    fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
    fs::write(path, bytes).expect("a file");
}

fn push(cluster: &DevCluster, directory: &Path, rest: &str) -> Finished {
    let command = format!("config push {} {rest}", directory.display());
    run_at(&cluster.endpoints(), &command[..])
}

/// Returns each change as "action path version".
fn changes(finished: Finished) -> Vec<String> {
    let result = finished.json();
    let text = |it: &Value| format!("{} {} {}", it["action"], it["path"], it["version"]);
    let changes = result["changes"].as_array().expect("changes").iter();
    changes.map(|it| text(it).replace('"', "")).collect()
}

#[test]
fn only_changed_files_are_published_and_their_bytes_stay() {
    let cluster = DevCluster::start(Options::nodes(1));
    let (mut client, temporary) = (cluster.client(1), tempfile::tempdir().expect("a directory"));
    let dir = temporary.path();
    let files: [(&str, &[u8]); 5] = [
        (".env", b"A=1\r\n"),
        ("bom.json", b"\xef\xbb\xbf{}\n"),
        ("db/a b%.yml", b"size: 1\n---\nsize: 2\n"),
        ("limits.json", b" {\"cpu\": 1.50}\n"),
        ("old.properties", b"city=Z\xfcrich\n"),
    ];
    for (name, bytes) in files {
        write(dir, name, bytes);
    }
    write(dir, ".git/config", "private");
    let latin1 = "app/prod --charset *.properties=iso-8859-1";
    assert_eq!(
        changes(push(&cluster, dir, &format!("{latin1} --dry-run"))).len(),
        5
    );
    assert_eq!(client.get("/v1/config/app/prod/.env").status, 404);
    assert_eq!(changes(push(&cluster, dir, latin1)).len(), 5);
    for (name, bytes) in files {
        let name = name.replace(" b%", "%20b%25");
        let raw = client.get(&format!("/v1/config/app/prod/{name}?raw"));
        assert_eq!(raw.body, bytes, "{name}");
    }
    let limits = client.get("/v1/config/app/prod/limits.json").done();
    assert_eq!(limits["value"], json!({"cpu": 1.5}));
    assert_eq!(changes(push(&cluster, dir, "app/prod/")), [""; 0]);

    write(dir, ".env", "A=2\r\n");
    fs::remove_file(dir.join("bom.json")).expect("the file exists");
    fs::remove_file(dir.join("old.properties")).expect("the file exists");
    let pushed = push(&cluster, dir, "app/prod --diff");
    pushed.assert_stderr(0, &["-A=1\n+A=2", "bom.json and 1 more have no file"]);
    assert_eq!(changes(pushed), ["changed app/prod/.env 2"]);
    let pruned = push(&cluster, dir, "app/prod --prune --exclude *.properties");
    assert_eq!(changes(pruned), ["deleted app/prod/bom.json 2"]);
    write(dir, "bom.json", "{}");
    let again = changes(push(&cluster, dir, "app/prod"));
    assert_eq!(again, ["added app/prod/bom.json 3"]);
}

fn git(directory: &Path, args: &str) {
    let mut git = process::command_of(Path::new("git"), &[], &Vec::from_iter(args.split(' ')));
    process::finish(git.current_dir(directory)).succeeds();
}

#[test]
fn ignored_files_are_neither_published_nor_pruned() {
    let cluster = DevCluster::start(Options::nodes(1));
    let temporary = tempfile::tempdir().expect("a directory");
    let (top, dir) = (temporary.path(), &temporary.path().join("conf"));
    write(top, ".gitignore", "*.env\nkeys/\nbuild/\n");
    write(dir, "nested/.gitignore", "local\n");
    for name in [
        ".env",
        ":a.env",
        "keys/a",
        "nested/local",
        "old",
        "tracked.env",
    ] {
        write(dir, name, "A=1");
    }
    git(top, "init");
    git(top, "add --force conf/tracked.env");
    git(&dir.join("nested"), "init");
    let pushed = push(&cluster, dir, "app");
    pushed.assert_stderr(0, &["skipping .env, which git ignores"]);
    assert_eq!(
        changes(pushed),
        ["added app/old 1", "added app/tracked.env 1"]
    );

    assert_eq!(changes(push(&cluster, dir, "app --no-ignore")).len(), 4);
    fs::remove_dir_all(dir.join("keys")).expect("the directory exists");
    fs::remove_file(dir.join("old")).expect("the file exists");
    assert_eq!(
        changes(push(&cluster, dir, "app --prune")),
        ["deleted app/old 2"]
    );

    std::os::unix::fs::symlink(".env", dir.join("link")).expect("a link");
    push(&cluster, dir, "app").assert_stderr(2, &["git ignores the link's target"]);
    let mut without_git = process::command(&format!("config push {} app", dir.display()));
    without_git
        .env("PATH", top)
        .env("CAUCUS_ENDPOINTS", cluster.endpoints());
    process::finish(&mut without_git).fails(2, &["cannot run git", "--no-ignore"]);
    // The user has named this directory, although git ignores it.
    write(top, "build/a", "1");
    assert_eq!(
        changes(push(&cluster, &top.join("build"), "built")),
        ["added built/a 1"]
    );
}

#[test]
fn a_log_receives_no_contents() {
    let cluster = DevCluster::start(Options::nodes(1));
    let temporary = tempfile::tempdir().expect("a directory");
    for name in ["a.env", "b.json", "c.yaml", "d.toml", "e.txt"] {
        write(temporary.path(), name, "swordfish: [\"swordfish = {");
    }
    for format in ["table", "json", "yaml"] {
        let options = format!("{format} --allow-syntax-errors -o {format}");
        let pushed = push(&cluster, temporary.path(), &options);
        assert!(!pushed.stderr.contains("swordfish"), "{pushed:?}");
        assert!(!pushed.succeeds().contains("swordfish"));
    }
}

#[test]
fn the_encoding_of_a_file_is_never_guessed() {
    let cluster = DevCluster::start(Options::nodes(1));
    let temporary = tempfile::tempdir().expect("a directory");
    let dir = temporary.path();
    let city = || {
        let mut command = process::command("config exec shop -- printenv CITY");
        process::finish(command.env("CAUCUS_ENDPOINTS", cluster.endpoints()))
    };
    // A stray byte in a comment must not change the other properties.
    write(dir, "app.properties", b"# caf\xe9\ncity=Z\xc3\xbcrich\n");
    let error = "app.properties: invalid properties at line 1: not UTF-8";
    push(&cluster, dir, "shop").assert_stderr(2, &[error, "--charset"]);

    write(dir, "app.properties", b"city=Z\xfcrich\n");
    let pushed = push(&cluster, dir, "shop --allow-syntax-errors");
    assert_eq!(changes(pushed), ["added shop/app.properties 1"]);
    let refused = city();
    assert_ne!(refused.code, Some(0), "{refused:?}");
    for part in ["`shop/app.properties`", "not UTF-8"] {
        assert!(refused.stderr.contains(part), "{refused:?}");
    }
    let pushed = push(&cluster, dir, "shop --charset *.properties=iso-8859-1");
    assert_eq!(changes(pushed), ["changed shop/app.properties 2"]);
    assert_eq!(city().succeeds(), "Zürich\n");

    write(dir, "app.properties", "city=Genève\n");
    assert_eq!(changes(push(&cluster, dir, "shop")).len(), 1);
    assert_eq!(city().succeeds(), "Genève\n");
}

#[test]
fn a_value_keeps_a_format_that_its_name_does_not_indicate() {
    let cluster = DevCluster::start(Options::nodes(1));
    let (mut client, temporary) = (cluster.client(1), tempfile::tempdir().expect("a directory"));
    let (dir, url) = (temporary.path(), "/v1/config/app/limits");
    client.put(url, &json!({"cpu": 1})).done();
    write(dir, "limits", "{\"cpu\": 2,}\n");
    push(&cluster, dir, "app").assert_stderr(2, &["limits: invalid JSON at line 1"]);
    write(dir, "limits", "{\"cpu\": 2}\n");
    assert_eq!(changes(push(&cluster, dir, "app")).len(), 1);
    assert_eq!(client.get(url).done()["value"], json!({"cpu": 2}));
}

#[test]
fn a_refused_push_publishes_nothing() {
    let cluster = DevCluster::start(Options::nodes(1));
    let (mut client, temporary) = (cluster.client(1), tempfile::tempdir().expect("a directory"));
    let dir = &temporary.path().join("files");
    write(dir, ".gitkeep", "");
    push(&cluster, dir, "app --prune").fails(2, &["has no files"]);
    write(dir, "broken.toml", "a = 1\nb = = 2\n");
    push(&cluster, dir, "app").assert_stderr(2, &["broken.toml: invalid TOML at line 2"]);
    write(temporary.path(), "secret", "private");
    std::os::unix::fs::symlink("../secret", dir.join("link")).expect("a link");
    push(&cluster, dir, "app").fails(2, &["link leads outside"]);

    let options = "app --exclude link --allow-syntax-errors --no-diff";
    for n in 0..70 {
        write(dir, &format!("n{n:02}.json"), n.to_string());
    }
    push(&cluster, dir, options).assert_stderr(2, &["2 publications", "--in-parts"]);
    let (schema, in_parts) = (
        "/v1/config/app/n69.json?schema",
        format!("{options} --in-parts"),
    );
    client.put(schema, &json!({"type": "string"})).done();
    push(&cluster, dir, &in_parts).assert_stderr(1, &["nothing was published: app/n69.json"]);
    assert_eq!(client.get("/v1/config/app/").done()["entries"], json!([]));
    client.delete(schema).done();
    assert_eq!(changes(push(&cluster, dir, &in_parts)).len(), 71);
}

#[test]
fn each_allowed_syntax_error_causes_one_warning() {
    // The cluster names only the first files, and counts the others.
    const FILES: usize = 21;
    let cluster = DevCluster::start(Options::nodes(1));
    let temporary = tempfile::tempdir().expect("a directory");
    for (n, extension) in (0..FILES).zip(["json", "toml", "yaml"].iter().cycle()) {
        write(temporary.path(), &format!("{n}.{extension}"), "{");
    }
    for option in ["--dry-run", ""] {
        let options = format!("app --allow-syntax-errors --no-diff {option}");
        let pushed = push(&cluster, temporary.path(), options.trim_end());
        pushed.assert_stderr(0, &["0.json: invalid JSON"]);
        let warnings = pushed.stderr.matches("warning: ").count();
        assert_eq!(warnings, FILES, "{}", pushed.stderr);
    }
}
