//! User-supplied text, in files and on the command line, is stored and displayed verbatim. Invalid input is rejected
//! with an error that identifies it.

use std::path::PathBuf;

use caucus_tests::json::assert_fields;
use caucus_tests::process::{self, Finished, Words, command, finish};
use caucus_tests::{DevCluster, Options};
use serde_json::{Value, json};

/// JSON whose digits would not survive a float and whose field order would not survive a sorted map.
const EXACT: &str = r#"{"v":1.10,"b":12e5,"a":12345678901234567890123}"#;

/// Runs a command against a cluster, with `input` on standard input.
fn feed(cluster: &DevCluster, args: &(impl Words + ?Sized), input: &[u8]) -> Finished {
    process::feed(
        command(args).env("CAUCUS_ENDPOINTS", cluster.endpoints()),
        input,
    )
}

#[track_caller]
fn run(cluster: &DevCluster, args: &(impl Words + ?Sized)) -> String {
    feed(cluster, args, b"").succeeds()
}

fn file(cluster: &DevCluster, name: &str, bytes: &[u8]) -> String {
    let path: PathBuf = cluster.dir().join(name);
    std::fs::write(&path, bytes).expect("a file");
    path.to_str().expect("a path").to_owned()
}

/// Returns the text in each encoding that editors, Windows and PowerShell use.
fn saved(text: &str) -> Vec<(&'static str, Vec<u8>)> {
    let marked = format!("\u{feff}{text}");
    let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
    vec![
        ("plain", text.as_bytes().to_vec()),
        ("windows", text.replace('\n', "\r\n").into_bytes()),
        ("marked", marked.as_bytes().to_vec()),
        ("utf-16", utf16(u16::to_le_bytes)),
        ("utf-16, big", utf16(u16::to_be_bytes)),
    ]
}

#[test]
fn files_and_arguments_are_preserved_verbatim() {
    let cluster = DevCluster::start(Options::nodes(1));
    caucus_tests::parts!(
        values(&cluster),
        transactions(&cluster),
        files(&cluster),
        invalid_utf8_is_rejected(&cluster),
        export_round_trips(&cluster),
        options_before_and_after_the_command(&cluster),
    );
}

fn values(cluster: &DevCluster) {
    run(cluster, &["kv", "put", "/v/a", EXACT, "--json"]);
    for args in [
        &["kv", "get", "/v/a", "-o", "table"][..],
        &["kv", "list", "/v/", "-o", "table"],
        &["kv", "history", "/v/a"],
        &["txn", "--then", "get /v/a"],
        &["watch", "/v/a", "--from", "1", "--count", "1"],
        &["kv", "export", "--prefix", "/v/"],
    ] {
        let shown = run(cluster, args);
        assert!(shown.contains(EXACT), "{args:?}: {shown}");
    }
    for form in ["json", "yaml"] {
        let shown = run(cluster, &format!("kv list /v/ -o {form}"));
        let names = ["1.10", "12e5", "12345678901234567890123"].map(|it| shown.find(it));
        assert!(names[0].is_some() && names.is_sorted(), "{form}: {shown}");
    }
    for (path, value) in [
        ("app/version", "1.10"),
        ("app/commit", "12e5"),
        ("app/all", EXACT),
    ] {
        run(cluster, &["config", "set", path, value]);
        let got = run(cluster, &["config", "get", path, "-o", "table"]);
        assert!(got.contains(value), "{got}");
    }
    run(cluster, &["topic", "publish", "t", EXACT, "3.30"]);
    run(cluster, "topic consumer t c --shared");
    let fetch = ["topic", "fetch", "t", "c", "--member", "m", "--count", "2"];
    let fetched = run(cluster, &[&fetch[..], &["-o", "table"]].concat());
    assert!(
        fetched.contains(EXACT) && fetched.contains("3.30"),
        "{fetched}"
    );
}

fn transactions(cluster: &DevCluster) {
    let put = format!("put /x/a {EXACT}");
    run(cluster, &["txn", "--then", &put]);
    assert_eq!(run(cluster, "kv get /x/a"), EXACT);
    let holds = format!("value(/x/a) = {EXACT}");
    run(
        cluster,
        &["txn", "--if", &holds, "--then", "get /x/a", "--check"],
    );
    run(cluster, &["txn", "--then", "put /x/b  two  words "]);
    run(cluster, &["txn", "--then", "append /x/b \n"]);
    assert_eq!(run(cluster, "kv get /x/b"), " two  words \n");
}

/// Every command that reads a text file accepts each encoding.
fn files(cluster: &DevCluster) {
    for (saving, name) in ["Zürich", "Ċ🙂"].into_iter().enumerate() {
        let lines = format!(
            "{{\"key\": \"/f/a\", \"value\": \"{name}\"}}\n\n{{\"key\": \"/f/b\", \"value\": 1.10}}\n"
        );
        let txn = format!(
            "{{\n \"then\": [{{\"put\": {{\"key\": \"/f/c\", \"value\": \"{name}\"}}}}]\n}}\n"
        );
        let publication = format!("{{\"set\": [\n{{\"path\": \"f/d\", \"value\": \"{name}\"}}]}}");
        for (how, lines) in saved(&lines) {
            let done = feed(cluster, "kv import -", &lines);
            assert_eq!(done.code, Some(0), "{how}: {done:?}");
            assert_eq!(run(cluster, "kv get /f/a"), name, "{how}");
            assert_eq!(run(cluster, "kv get /f/b"), "1.10", "{how}");
            run(cluster, "kv del /f/a");
        }
        for (how, txn) in saved(&txn) {
            run(cluster, &["txn", &file(cluster, "txn.json", &txn)]);
            assert_eq!(run(cluster, "kv get /f/c"), name, "{how}");
            run(cluster, "kv del /f/c");
        }
        for (how, publication) in saved(&publication) {
            let done = feed(cluster, "config publish -", &publication);
            assert_eq!(done.code, Some(0), "{how}: {done:?}");
            assert!(run(cluster, "config get f/d").contains(name), "{how}");
            run(cluster, "config delete f/d");
        }
        for (number, (how, text)) in saved(name).into_iter().enumerate() {
            let file = file(cluster, "value.txt", &text);
            run(cluster, &["config", "set", "f/e", "--file", &file]);
            let got = run(cluster, "config get f/e -o table");
            assert!(got.contains(&format!(" {name}\n")), "{how}: {got}");
            let topic = format!("lines-{saving}-{number}");
            run(cluster, &["topic", "publish", &topic, "--lines", &file]);
            run(cluster, &["topic", "consumer", &topic, "c", "--shared"]);
            let fetched = run(cluster, &["topic", "fetch", &topic, "c", "--member", "m"]);
            assert!(fetched.contains(&format!("\"{name}\"")), "{how}: {fetched}");
        }
    }
    // A value is raw bytes and is not decoded.
    let bytes = b"\xef\xbb\xbfZ\xfcrich\r\n";
    let done = feed(cluster, "kv put /f/bytes - --content-type a/b", bytes);
    assert_eq!(done.code, Some(0), "{done:?}");
    let whole = run(cluster, "kv get /f/bytes -o json");
    assert!(whole.contains("77u/WvxyaWNoDQo="), "{whole}");
}

fn invalid_utf8_is_rejected(cluster: &DevCluster) {
    let lines = b"{\"key\":\"/n/a\",\"value\":1}\n{\"key\":\"/n/b\",\"value\":\"Z\xfcrich\"}\n";
    let done = feed(cluster, "kv import - -o json", lines);
    done.assert_stderr(1, &["line 2: not UTF-8", "1 lines failed"]);
    let output: Value = serde_json::from_str(&done.stdout).expect("the output is JSON");
    assert_fields(&output, &json!({"imported": 1, "failed": 1}));
    assert!(!run(cluster, "kv list /n/").contains("/n/b"));
    let file = file(cluster, "latin", b"{}\n\nZ\xfcrich");
    for args in [
        &["txn", &file][..],
        &["config", "publish", &file],
        &["config", "set", "n/c", "--file", &file],
        &["topic", "publish", "n", "--lines", &file],
    ] {
        feed(cluster, args, b"").assert_stderr(2, &[&file, "line 3: not UTF-8"]);
    }
}

/// An export is unchanged by a round trip through import.
fn export_round_trips(cluster: &DevCluster) {
    let values: [(&str, &str, &[u8]); 9] = [
        (
            "/r/lines",
            "application/json",
            b"{\r\n  \"b\": 1.10,\n\n  \"a\": [\n 12e5]\n}\n",
        ),
        ("/r/string", "application/json", b"\"text\""),
        ("/r/null", "application/json", b" null "),
        ("/r/geo", "application/geo+json", b"{\n}"),
        (
            "/r/text",
            "text/plain; charset=utf-8",
            "zwei\r\nZeilen\u{2028}\0".as_bytes(),
        ),
        ("/r/latin", "text/html; charset=latin1", b"<p>Z\xfcrich\n"),
        ("/r/number", "application/vnd.caucus.integer", b"-7"),
        ("/r/empty", "application/octet-stream", b""),
        ("/r/ \"\\\n\u{1}ü?#%/", "text/plain", b"a key"),
    ];
    for (key, content_type, value) in values {
        let args = ["kv", "put", key, "-", "--content-type", content_type];
        let done = feed(cluster, &args, value);
        assert_eq!(done.code, Some(0), "{key}: {done:?}");
    }
    let exported = run(cluster, "kv export --prefix /r/");
    assert_eq!(exported.lines().count(), values.len(), "{exported}");
    for (key, ..) in values {
        run(cluster, &["kv", "del", key]);
    }
    let done = feed(cluster, "kv import -", exported.as_bytes());
    assert_eq!(done.code, Some(0), "{done:?}");
    assert_eq!(run(cluster, "kv export --prefix /r/"), exported);
    let lines = run(cluster, "kv get /r/lines");
    assert_eq!(lines.as_bytes(), values[0].2);
    // A lock that is held during an export is not imported as an orphaned lock.
    let script = "\"$0\" kv export";
    let binary = caucus_tests::process::caucus();
    let binary = binary.to_str().expect("a path");
    let args = ["lock", "exported", "--", "sh", "-c", script, binary];
    let exported = run(cluster, &args);
    assert!(exported.contains("/r/lines"), "{exported}");
    let done = feed(cluster, "kv import -", exported.as_bytes());
    assert_eq!(done.code, Some(0), "{done:?}");
    run(cluster, "lock exported --wait 0 -- true");
}

fn options_before_and_after_the_command(cluster: &DevCluster) {
    let dead = "http://127.0.0.1:1";
    let endpoints = format!(" {} , ,", cluster.endpoints().replace(',', " , "));
    run(cluster, "kv put /o/a 1.10 --json");
    for args in [
        &["--endpoints", &endpoints, "-o", "yaml", "kv", "get", "/o/a"][..],
        &["kv", "--endpoints", &endpoints, "-oyaml", "get", "/o/a"],
        &[
            "kv",
            "get",
            "/o/a",
            "--endpoints",
            &endpoints,
            "--output=yaml",
        ],
    ] {
        let shown = finish(command(args).env("CAUCUS_ENDPOINTS", dead)).succeeds();
        assert!(shown.contains("value: 1.10\n"), "{args:?}: {shown}");
    }
    let mut list = command("kv list /o/");
    finish(list.env("CAUCUS_ENDPOINTS", endpoints)).succeeds();
    finish(list.env("CAUCUS_ENDPOINTS", " ,")).fails(2, &["http://HOST:PORT"]);
}
