mod patterns;
mod references;

use std::time::{Duration, Instant};

use serde_json::{Map, Value, json};

use crate::{Error, Job, STACK_BYTES};

/// A time limit that no test reaches, even on a loaded machine.
const AMPLE: Duration = Duration::from_secs(30);

fn check_bytes(schema: Vec<u8>, value: &Value, limit: Duration) -> Result<(), Error> {
    check_typed(
        schema,
        ("application/json", value.to_string().into()),
        limit,
    )
}

fn check_typed(schema: Vec<u8>, value: (&str, Vec<u8>), limit: Duration) -> Result<(), Error> {
    let job = Job::of_one_value(schema, value);
    let (sender, receiver) = std::sync::mpsc::channel();
    // Half of the required stack proves a margin.
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES / 2);
    let run = move || {
        sender
            .send(crate::run(&[job], Instant::now() + limit))
            .is_ok()
    };
    thread.spawn(run).expect("the thread starts");
    receiver
        .recv_timeout(AMPLE)
        .expect("the validator neither panics nor hangs")
}

fn check(schema: &Value, value: &Value) -> Result<(), Error> {
    check_bytes(schema.to_string().into(), value, AMPLE)
}

#[track_caller]
fn fields(schema: &Value, value: &Value) -> Vec<String> {
    match check(schema, value) {
        Ok(()) => Vec::new(),
        Err(Error::SchemaViolation(found)) => found.0.into_iter().map(|one| one.field).collect(),
        Err(other) => panic!("{other}"),
    }
}

/// Returns a schema with definitions that each refer to the next one through `link`.
fn chain(length: usize, link: impl Fn(Value) -> Value, last: Value) -> Value {
    let reference = |at: usize| json!({ "$ref": format!("#/$defs/{at}") });
    let mut definitions: Map<_, _> = (0..length)
        .map(|at| (at.to_string(), link(reference(at + 1))))
        .collect();
    definitions.insert(length.to_string(), last);
    json!({ "$ref": "#/$defs/0", "$defs": definitions })
}

fn nested(depth: usize, innermost: Value, wrap: impl Fn(Value) -> Value) -> Value {
    (0..depth).fold(innermost, |inner, _| wrap(inner))
}

#[test]
fn violations_name_the_field_and_omit_the_value() {
    let port = json!({"properties": {"port": {"type": "integer"}}});
    let value = json!({"port": "secret"});
    for (schema, field) in [
        (port.clone(), "/port"),
        (json!({"required": ["a/b"]}), "/a~1b"),
        (json!({"required": ["\u{1b}[2J"]}), "/\u{1b}[2J"),
        (
            json!({"properties": {"host": true}, "additionalProperties": false}),
            "/port",
        ),
        (json!({"unevaluatedProperties": false}), "/port"),
        (json!({"propertyNames": {"maxLength": 2}}), "/port"),
        (json!({"additionalProperties": {"format": "ipv4"}}), "/port"),
        (
            json!({"patternProperties": {"^p.+t$": {"pattern": "^\\d+$"}}}),
            "/port",
        ),
        (json!({"anyOf": [port, {"type": "null"}]}), "/port"),
        (
            json!({"$id": "urn:app", "$ref": "#/$defs/a%20b", "$defs": {"a b": port}}),
            "/port",
        ),
        (
            json!({"$schema": "http://json-schema.org/draft-04/schema#", "allOf": [port]}),
            "/port",
        ),
        (json!(false), ""),
    ] {
        assert_eq!(fields(&schema, &value), [field], "{schema}");
        let text = check(&schema, &value).expect_err("a violation").to_string();
        assert!(
            !text.contains("secret") && !text.contains('\u{1b}'),
            "{text}"
        );
    }
}

#[test]
fn keywords_are_ordinary_names_in_properties_and_constants() {
    let value = json!({"$ref": "other.json", "pattern": "("});
    let schema = json!({"properties": {"$ref": true, "$dynamicRef": true}, "const": value});
    assert!(fields(&schema, &value).is_empty());
}

#[test]
fn unsupported_schemas_are_rejected_with_the_cause() {
    let mut draft7 = nested(
        100,
        json!({"minimum": "1"}),
        |inner| json!({"items": inner}),
    );
    draft7["$schema"] = json!("http://json-schema.org/draft-07/schema#");
    let targets = chain(2100, |next| json!({"items": next}), json!(true));
    for (schema, cause) in [
        (json!({"type": "text"}), "`#/type`: \"text\" is not one of"),
        (draft7, "/items/items/minimum`"),
        (
            nested(
                50,
                json!({"const": vec![json!({}); 5000]}),
                |inner| json!({"not": {"items": inner}}),
            ),
            "bytes of memory",
        ),
        (json!([]), "object or a boolean"),
        (json!({"items": {"minimum": "1"}}), "`#/items/minimum`"),
        (json!({"$schema": "urn:custom"}), "drafts"),
        (json!({"not": {"$ref": "#"}}), "refers to itself"),
        (chain(2000, |next| next, json!(true)), "nested at most"),
        (
            chain(9, |next| json!({"allOf": vec![next; 9]}), json!(true)),
            "expands",
        ),
        (
            nested(200, json!(true), |inner| json!({"items": inner})),
            "recursion limit",
        ),
        (json!({"allOf": vec![true; 33_000]}), "32768 subschemas"),
        (json!({"title": "x".repeat(1 << 20)}), "1048576 bytes"),
        (targets, "2048 different targets"),
    ] {
        let result = check(&schema, &Value::Null);
        assert!(
            matches!(&result, Err(Error::InvalidSchema { why, .. }) if why.contains(cause)),
            "{cause}: {result:?}"
        );
    }
}

#[test]
fn the_deepest_recursion_fits_the_stack() {
    let list = json!({"type": "array", "items": {"$ref": "#"}});
    let schema = chain(15, |next| json!({"oneOf": [next, false]}), list);
    assert!(fields(&schema, &nested(126, json!([]), |inner| json!([inner]))).is_empty());
    assert!(!fields(&schema, &nested(126, json!(1), |inner| json!([inner]))).is_empty());
}

#[test]
fn exponential_schemas_end_within_the_limits() {
    let leaf = || json!({"type": "string"});
    let branching = |next| json!({"anyOf": [{"items": next}, {"items": next, "minItems": 1}]});
    let unevaluated = |inner| json!({"anyOf": [{"items": inner}], "unevaluatedItems": false, "unevaluatedProperties": false});
    let value = nested(100, json!(1), |inner| json!([inner]));
    for schema in [
        branching(json!({"$ref": "#", "type": "array"})),
        chain(100, branching, leaf()),
        chain(100, unevaluated, leaf()),
        nested(40, leaf(), unevaluated),
        nested(50, leaf(), |inner| json!({"unevaluatedItems": inner})),
        nested(
            50,
            leaf(),
            |inner| json!({"contains": inner, "unevaluatedItems": false}),
        ),
    ] {
        let result = check_bytes(
            schema.to_string().into(),
            &value,
            Duration::from_millis(300),
        );
        assert!(
            matches!(
                result,
                Err(Error::SchemaViolation(_) | Error::ValidationLimit { .. })
            ),
            "{result:?}"
        );
    }
}

#[test]
fn a_long_validation_stops_at_the_deadline() {
    let checks = Vec::from_iter((0..500).map(|n| json!({"items": {"maximum": n}})));
    let schema = json!({"allOf": checks}).to_string();
    let result = check_bytes(
        schema.into(),
        &json!(vec![0; 500_000]),
        Duration::from_millis(500),
    );
    assert!(
        matches!(result, Err(Error::ValidationLimit { .. })),
        "{result:?}"
    );
}

#[test]
fn many_errors_are_truncated() {
    let schema = json!({"items": {"type": "string"}});
    assert_eq!(fields(&schema, &json!(vec![0; 100])).len(), 20);
    assert_eq!(fields(&schema, &json!(vec![0; 100_000])), ["/0"]);
}

#[test]
fn costly_patterns_are_bounded() {
    let text = "a".repeat(100_000) + "!";
    assert_eq!(fields(&json!({"pattern": "^(a+)+$"}), &json!(text)), [""]);
    let large = "(a|bc?){5000}x";
    for (schema, value) in [
        (json!({"pattern": large}), json!(text)),
        (
            json!({"patternProperties": {large: false}}),
            json!({&text: 1}),
        ),
    ] {
        let error = check(&schema, &value).expect_err("the string is too long");
        assert!(
            error.to_string().contains("too large for a string"),
            "{error}"
        );
    }
}

#[test]
fn unique_items_compares_numbers_by_value() {
    let schema = json!({"uniqueItems": true});
    assert_eq!(fields(&schema, &json!([{"a": [1]}, {"a": [1.0]}])), [""]);
    assert!(fields(&schema, &json!([1, 1.5, "1", [1], [[1]], 1e300, 2e300])).is_empty());
}

const KEYWORDS: &str = "$ref $id $schema $defs $anchor allOf anyOf oneOf not if then else items prefixItems contains \
    properties patternProperties additionalProperties unevaluatedProperties unevaluatedItems propertyNames required \
    dependencies dependentSchemas type enum const pattern format multipleOf minimum maxLength minContains uniqueItems a";
const STRINGS: &str = "# #/not #/items #/$defs/a #/allOf/0 #/% #a a é ( (a*)*$ \\p{L} [^] object array integer date \
    http://json-schema.org/draft-04/schema# http://json-schema.org/draft-07/schema#";

fn random_json(rng: &mut fastrand::Rng, depth: u32) -> Value {
    let word = |rng: &mut fastrand::Rng, words: &str| {
        rng.choice(Vec::from_iter(words.split(' ')))
            .expect("a word")
            .to_owned()
    };
    match rng.u32(..4 + 3 * depth) {
        0 => json!(rng.bool()),
        1 => json!(rng.choice([0.0, -1.0, 2.0, 1e-320, 1e308, f64::NAN])),
        2 | 3 => json!(word(rng, STRINGS)),
        4 | 5 => (0..rng.u32(..4))
            .map(|_| random_json(rng, depth - 1))
            .collect(),
        _ => (0..rng.u32(..3))
            .map(|_| (word(rng, KEYWORDS), random_json(rng, depth - 1)))
            .collect(),
    }
}

/// Every random schema is rejected, or gives the same verdict as the validator without limits.
#[test]
fn fuzzed_schemas_are_rejected_or_agree_with_the_plain_validator() {
    let (mut rejected, mut valid, mut invalid, mut compared) = (0, 0, 0, 0);
    let start = Instant::now();
    for seed in 0..4000 {
        let rng = &mut fastrand::Rng::with_seed(seed);
        let mut text = random_json(rng, 4).to_string().into_bytes();
        if seed % 4 == 0 {
            let at = rng.usize(..text.len());
            text[at] = rng.u8(..);
        }
        let value = random_json(rng, 2);
        let result = check_bytes(text.clone(), &value, AMPLE);
        match &result {
            Ok(()) => valid += 1,
            Err(Error::SchemaViolation(_)) => invalid += 1,
            Err(Error::InvalidSchema { .. }) => {
                rejected += 1;
                continue;
            }
            Err(other) => panic!("seed {seed}: {other}"),
        }
        let schema: Value = serde_json::from_slice(&text).expect("an accepted schema is JSON");
        let plain = jsonschema::options()
            .offline()
            .should_validate_formats(true);
        // The plain validator also rejects mistakes in unused parts.
        let Ok(plain) = plain.build(&schema) else {
            continue;
        };
        compared += 1;
        assert_eq!(
            result.is_ok(),
            plain.is_valid(&value),
            "seed {seed}: {schema}"
        );
    }
    assert!(
        rejected > 1000 && valid > 500 && invalid > 50 && compared > 550,
        "{rejected} {valid} {invalid} {compared}"
    );
    assert!(start.elapsed() < 2 * AMPLE, "{:?}", start.elapsed());
}

#[test]
fn text_is_refused_where_the_schema_describes_another_type() {
    let check_text = |schema: &Value, text: &[u8]| {
        check_typed(
            schema.to_string().into(),
            ("text/plain", text.to_vec()),
            AMPLE,
        )
    };
    let object = json!({"required": ["size"], "properties": {"size": {"maximum": 100}}});
    for (schema, described) in [
        (object.clone(), "an object"),
        (
            json!({"$ref": "#/$defs/a", "$defs": {"a": object, "b": {"type": "string"}}}),
            "an object",
        ),
        (
            json!({"anyOf": [object, {"type": "null"}], "not": {"const": ""}}),
            "an object",
        ),
        (json!({"items": {"type": "string"}}), "an array"),
        (json!({"maximum": 100, "format": "int32"}), "a number"),
    ] {
        let error = check_text(&schema, b"500")
            .expect_err("a violation")
            .to_string();
        let expected = format!(
            "describes {described}; for JSON, set the content type (`--content-type application/json`)"
        );
        assert!(error.ends_with(&expected), "{schema}: {error}");
        assert!(
            check(&schema, &json!("500")).is_ok(),
            "a JSON string follows the standard"
        );
    }
    for schema in [
        json!(true),
        json!({"format": "ipv4"}),
        json!({"type": ["object", "string"], "required": ["size"]}),
        json!({"anyOf": [{"type": "object", "required": ["size"]}, {"enum": ["10.0.0.1"]}]}),
    ] {
        assert!(check_text(&schema, b"10.0.0.1").is_ok(), "{schema}");
        assert!(check_text(&schema, b"\xff").is_err(), "{schema}");
    }
}

#[test]
fn json_that_parsers_read_differently_is_refused() {
    let schema =
        json!({"properties": {"size": {"maximum": 100}, "a": true}, "additionalProperties": false});
    let check_json = |json: &str| {
        check_typed(
            schema.to_string().into(),
            ("application/json", json.into()),
            AMPLE,
        )
    };
    for (json, field) in [
        (
            r#"{"$serde_json::private::RawValue": "{}"}"#,
            "/$serde_json::private::RawValue",
        ),
        (r#"{"size": 500, "s\u0069ze": 1}"#, "/size"),
        (r#"{"a": [null, {"b/c": 1, "b/c": 1}]}"#, "/a/1/b~1c"),
    ] {
        let Err(Error::SchemaViolation(found)) = check_json(json) else {
            panic!("{json} is accepted");
        };
        assert_eq!(found.0[0].field, field);
    }
    assert!(check_json(r#"{"size": 1.5, "a": [{"size": -1}, {"size": "x"}, true]}"#).is_ok());
}

#[test]
fn a_file_is_validated_in_its_declared_charset() {
    let schema = json!({"x-caucus-formats": ["properties"], "const": {"city": "Zürich"}});
    let check_as = |content_type| {
        let file = (content_type, b"city=Z\xfcrich".into());
        check_typed(schema.to_string().into(), file, AMPLE)
    };
    assert!(check_as("text/x-java-properties; charset=ISO-8859-1").is_ok());
    let error = check_as("text/x-java-properties").expect_err("the file is not UTF-8");
    assert!(error.to_string().contains("not UTF-8"), "{error}");
}

#[test]
fn embedded_json_cannot_nest_the_markers_of_the_parser() {
    let schema = json!({
        "$schema": "http://json-schema.org/draft-07/schema#",
        "contentMediaType": "application/json",
    });
    let marked = |inner: String| json!({"$serde_json::private::RawValue": inner}).to_string();
    let single = marked("1".to_owned());
    assert!(check(&schema, &json!(single)).is_ok());
    assert_eq!(fields(&schema, &json!(marked(single))), [""]);
}

#[test]
fn word_boundaries_and_formats_have_their_documented_limits() {
    assert_eq!(
        fields(&json!({"pattern": "\\bfoo\\b"}), &json!("éfoo")),
        [""]
    );
    for format in ["uuid", "duration"] {
        let draft7 =
            json!({"$schema": "http://json-schema.org/draft-07/schema#", "format": format});
        assert!(fields(&draft7, &json!("x")).is_empty());
        assert_eq!(fields(&json!({"format": format}), &json!("x")), [""]);
    }
}
