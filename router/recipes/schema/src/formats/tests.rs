//! Tests of the formats.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::*;

fn parsed(format: Format, bytes: &[u8]) -> Vec<Value> {
    let text = decode(format, "", bytes).unwrap_or_else(|error| panic!("{error}"));
    let documents = documents(format, &text, Instant::now() + Duration::from_secs(3600));
    let documents = documents.unwrap_or_else(|error| panic!("{error}"));
    documents.iter().map(SourceValue::to_json).collect()
}

#[track_caller]
fn assert_invalid(format: Format, bytes: impl AsRef<[u8]>, line: usize, cause: &str) {
    let error = check(format, "", bytes.as_ref()).expect_err(cause);
    assert!(
        error.line == line && error.message.contains(cause),
        "{error}"
    );
    assert!(
        !error.timed_out && !error.message.contains("secret"),
        "{error}"
    );
}

#[test]
fn a_specific_media_type_overrides_the_name() {
    for (content_type, path, expected) in [
        ("text/plain; charset=utf-8", "a/B.YML", Some(Format::Yaml)),
        ("", "a/.env", Some(Format::Env)),
        ("", "a/.env.production", Some(Format::Env)),
        ("", "a/production.env", Some(Format::Env)),
        ("", "a/.env.json", Some(Format::Json)),
        ("", "a/.envrc", None),
        ("", "a.toml/env", None),
        ("Application/TOML", "a/b.yaml", Some(Format::Toml)),
        ("application/gzip", "a/b.yaml", None),
    ] {
        assert_eq!(Format::of(content_type, path), expected, "{path}");
    }
    for format in Format::ALL {
        let content_type = content_type_of_file(&format!("a.{}", format.name()), b"\xff");
        assert_eq!(Format::of(content_type, "a"), Some(format));
    }
    assert_eq!(content_type_of_file("a.conf", b"a"), "text/plain");
    assert_eq!(
        content_type_of_file("a.conf", b"\xff"),
        "application/octet-stream"
    );
}

#[test]
fn encodings_and_line_breaks_do_not_change_the_result() {
    for (format, text) in [
        (Format::Json, "{\"a\": \"é😀\",\n\"b\": \"c\"}\n"),
        (Format::Yaml, "a: é😀\nb: c\n"),
        (Format::Toml, "a = 'é😀'\nb = 'c'\n"),
        (Format::Properties, "a=é😀\nb=\\\n  c\n"),
        (Format::Env, "a=é😀\nb='c'\n"),
    ] {
        let windows = text.replace('\n', "\r\n");
        for text in [text, &windows] {
            let marked = format!("\u{feff}{text}");
            let little = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes));
            let big = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_be_bytes));
            for bytes in [text.as_bytes(), marked.as_bytes(), &little, &big] {
                assert_eq!(parsed(format, bytes), [json!({"a": "é😀", "b": "c"})]);
            }
        }
    }
}

#[test]
fn an_encoding_is_never_guessed() {
    let latin1 = b"city=Z\xfcrich";
    let declared = "text/x-java-properties; charset=iso-8859-1";
    assert_eq!(
        pairs(Format::Properties, declared, latin1),
        Ok(vec![("city".to_owned(), "Zürich".to_owned())])
    );
    let remedy = "convert the file to UTF-8, or declare its charset";
    assert_invalid(Format::Properties, latin1, 1, remedy);
    assert_invalid(
        Format::Properties,
        b"city=Z\xc3\xbcrich\n# caf\xe9",
        2,
        remedy,
    );
    assert_invalid(Format::Properties, b"a\0=\x001\0", 1, remedy);
    assert_invalid(Format::Yaml, b"a: 1\nb: \xe9", 2, "UTF-8");
    assert_invalid(Format::Env, b"\xff\xfea\0\n\0\0\xd8", 2, "UTF-16");
    assert_invalid(Format::Properties, b"ab=1\n\0", 2, "NUL");
}

#[test]
fn errors_name_the_line_and_omit_values() {
    for (format, text, line, cause) in [
        (
            Format::Json,
            "{\n\"a\": \"secret\",\n}",
            3,
            "trailing comma",
        ),
        (Format::Json, "{\n// secret\n}", 2, "comments"),
        (Format::Json, "{\n“a”: 1}", 2, "typographic quotes"),
        (Format::Yaml, "a: 1\n---\nb: secret\nb: 2", 4, "in line 3"),
        (Format::Yaml, "a: 1\nb: secret: 2", 2, "mapping values"),
        (Format::Yaml, "a: 1\nb: {{ secret }}", 2, "needs quotes"),
        (Format::Yaml, "a: &a\n  b: *a", 2, "inside its anchor"),
        (Format::Yaml, "a:\u{a0}b\nc: 1", 2, "line 1 has a non-ASCII"),
        (Format::Toml, "```toml\na = 1\n```", 1, "code fence"),
        (Format::Json, "[\nNaN]", 2, "NaN"),
        (Format::Yaml, "a: 1\n<<: secret", 2, "only mappings"),
        (Format::Toml, "a = 1\na = 'secret'", 2, "duplicate key"),
        (Format::Toml, "\na = 99999999999999999999", 2, "64 bits"),
        (Format::Properties, "a=\\\n1\nb=C:\\users", 3, "four hex"),
        (Format::Properties, "a=\\ud83d", 1, "surrogate"),
        (Format::Env, "A='1\n2'\nsecret", 3, "NAME=VALUE"),
        (Format::Env, "A=\"secret\nB=\"2\"", 1, "quote is missing"),
        (Format::Env, "A='1'secret", 1, "only a comment"),
        (Format::Env, "A\u{a0}=1", 1, "non-ASCII space"),
    ] {
        assert_invalid(format, text, line, cause);
    }
}

#[test]
fn yaml_follows_the_core_schema_and_merges_keys() {
    let scalars =
        "[~, True, no, 010, 0x1f, -1.5e3, 1_0, .inf, inf, '1', !!str 1, !!int '1', !Ref 1]";
    let expected = json!([
        null, true, "no", 10, 31, -1500.0, "1_0", ".inf", "inf", "1", "1", 1, "1"
    ]);
    assert_eq!(parsed(Format::Yaml, scalars.as_bytes()), [expected]);
    let merges = b"- &a {x: 1, y: 1}\n- &b {y: 2, z: 2}\n- {x: 3, <<: [*a, *b], 80: ~}";
    let expected = json!({"x": 3, "y": 1, "z": 2, "80": null});
    assert_eq!(parsed(Format::Yaml, merges)[0][2], expected);
    assert_eq!(parsed(Format::Yaml, b"---\n1\n---\n---\n2\n---\n"), [1, 2]);
    assert_eq!(parsed(Format::Yaml, b"# empty"), [Value::Null]);
}

#[test]
fn toml_converts_to_json() {
    let text = b"a = [0x1f, -1_000, 1_0.5, inf, 1979-05-27]\n[[b]]\nc.d = true";
    let expected = json!({"a": [31, -1000, 10.5, "inf", "1979-05-27"], "b": [{"c": {"d": true}}]});
    assert_eq!(parsed(Format::Toml, text), [expected]);
}

#[test]
fn flat_files_give_literal_pairs_in_order() {
    let env = "# a\nB=0\nexport A = $HOME ${B} # c\nC=a#b\nD=\"a\\n\\\"\\d\" # c\nE='a\\n\nb'\nF= # c\nB=1";
    let properties =
        "! a\\\nB=0\nA : $HOME ${B}\nC a#b\nD=a\\n\"\\\\\\u0064\nE=a\\\\n\\n\\\n  b\nF\nB=1";
    let expected = [
        ("B", "1"),
        ("A", "$HOME ${B}"),
        ("C", "a#b"),
        ("D", "a\n\"\\d"),
        ("E", "a\\n\nb"),
        ("F", ""),
    ];
    let expected = expected.map(|(name, value)| (name.to_owned(), value.to_owned()));
    for (format, text) in [(Format::Env, env), (Format::Properties, properties)] {
        assert_eq!(pairs(format, "", text.as_bytes()), Ok(expected.to_vec()));
    }
    let escaped = parsed(Format::Properties, br"a\ \=b=\ud83d\ude00");
    assert_eq!(escaped, [json!({"a =b": "😀"})]);
    assert!(pairs(Format::Yaml, "", b"a: b").is_err());
}

#[test]
fn nesting_aliases_and_time_have_limits() {
    let nested = |depth: usize, inner: &str| "[".repeat(depth) + inner + &"]".repeat(depth);
    for format in [Format::Json, Format::Yaml] {
        assert_eq!(check(format, "", nested(127, "1").as_bytes()), Ok(()));
        assert_invalid(format, nested(128, "1"), 1, "127 levels");
    }
    let through_alias = format!("- &a {}\n- {}", nested(70, "1"), nested(70, "*a"));
    assert_invalid(Format::Yaml, through_alias, 2, "127 levels");
    let opening = format!("{}b = {{", "a.".repeat(78));
    let dotted = opening.repeat(78) + &"}".repeat(78);
    assert_invalid(Format::Toml, dotted, 1, "127 levels");

    let level = |n: usize| format!("- &a{} [{}]\n", n + 1, format!("*a{n},").repeat(10));
    let bomb = "- &a0 x\n".to_owned() + &String::from_iter((0..9).map(level));
    assert_invalid(Format::Yaml, bomb, 7, "16 MiB");
    let late = check_until(Format::Yaml, "", b"a: 1", Instant::now());
    assert!(late.is_err_and(|error| error.timed_out));
}

#[test]
fn fuzz_config_formats() {
    let corpus = [
        "a: &a {b: [1, 'c']}\nd:\n  <<: *a\n  e: |\n    f\n---\n- !!str 0x1",
        "a.b = [1.5, {c = 1979-05-27}]\n[[d]]\ne = \"\\u00e9\"",
        "export A=\"b\\n\" # c\nD='e\nf'\nG=\\u00e9\\\nH=",
        "{\"a\": [1, null]}",
    ];
    let is_valid = |text: &str| {
        let results = Format::ALL.map(|format| check(format, "", text.as_bytes()));
        results.iter().any(Result::is_ok)
    };
    caucus_fuzz::Fuzzer::new(corpus)
        .cases(300)
        .run_text(is_valid);
}
