//! `caucus txn`: a transaction from a file, or from short forms on the command line.

use std::path::PathBuf;

use hyper::header::CONTENT_TYPE;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::client_args::ClientArgs;
use crate::fatal::Fatal;
use crate::json::{Object, value_of};
use crate::request::post;
use crate::text;

/// Options of `caucus txn`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "COMPARE is FIELD(KEY) = VALUE with one of = != < >; FIELD is version, create_revision, revision, \
 number, count or\nvalue. OPERATION is put KEY VALUE, get KEY, delete KEY, increment KEY N or append KEY \
 TEXT. A KEY that ends in * selects\nall keys with that prefix. A VALUE is JSON if it is valid JSON, and \
 text otherwise; it is stored verbatim.\n\nExamples:\n  caucus txn --if 'version(/leader) = 0' --then \
 'put /leader me' --else 'get /leader'\n  caucus txn --if 'value(/price) = 1.10' --then 'put /price \
 1.20' --check\n  caucus txn transaction.json                      the body of POST /v1/txn"
)]
pub struct Args {
    /// A file with the transaction in JSON; `-` for standard input.
    #[arg(conflicts_with_all = ["compares", "then", "otherwise"])]
    file: Option<PathBuf>,

    /// A condition. If repeated, all conditions must hold.
    #[arg(long = "if", value_name = "COMPARE")]
    compares: Vec<String>,

    /// An operation to execute if all conditions hold.
    #[arg(long, value_name = "OPERATION")]
    then: Vec<String>,

    /// An operation to execute otherwise.
    #[arg(long = "else", value_name = "OPERATION")]
    otherwise: Vec<String>,

    /// Exit with 1 if the transaction was executed but its conditions did not hold.
    #[arg(long)]
    check: bool,

    /// An idempotency key. One cluster executes the transaction once, however often it is sent with this key.
    #[arg(long, value_name = "NAME")]
    idempotency_key: Option<String>,

    #[command(flatten)]
    target: ClientArgs,
}

/// The field of the response that determines the exit code.
#[derive(Deserialize)]
struct TxnVerdict {
    succeeded: bool,
}

/// Sends the transaction and prints the result.
pub(crate) async fn run(args: Args) -> Result<(), Fatal> {
    let body = match &args.file {
        Some(file) => text::read(file)?,
        None => of_short_forms(&args).map_err(Fatal::setup)?.to_string(),
    };
    crate::request::check_size("the transaction", body.len())?;
    let is_read = serde_json::from_str::<Value>(&body).is_ok_and(|txn| only_reads(&txn));
    let mut request = post("/v1/txn", body).header(CONTENT_TYPE, "application/json")?;
    if let Some(name) = &args.idempotency_key {
        let header = hyper::header::HeaderName::from_static("idempotency-key");
        request = request.header(header, name)?.repeatable();
    }
    let client = args.target.cluster.client()?;
    if is_read {
        request = request.repeatable();
    } else if args.idempotency_key.is_none() {
        request = client
            .with_key_if_supported(request.with_key_fallback())
            .await;
    }
    let response = client.endpoints().send_for_text(&request).await?;
    args.target.output.print(&response)?;
    let done: TxnVerdict = serde_json::from_str(response.get()).map_err(|error| {
        Fatal::failed(format!(
            "the response is not the result of a transaction: {error}"
        ))
    })?;
    match args.check && !done.succeeded {
        true => Err(Fatal::failed("the transaction's conditions did not hold")),
        false => Ok(()),
    }
}

/// Whether both branches only read. Such a transaction can be repeated without an idempotency key.
fn only_reads(txn: &Value) -> bool {
    let is_read = |operation: &Value| {
        operation.as_object().is_some_and(|verbs| {
            let mut verbs = verbs.iter();
            verbs.all(|(verb, body)| verb == "get" || (verb == "txn" && only_reads(body)))
        })
    };
    let branches = [txn["then"].as_array(), txn["else"].as_array()];
    txn.is_object() && branches.into_iter().flatten().flatten().all(is_read)
}

type RawJson = Box<RawValue>;

fn of_short_forms(args: &Args) -> Result<RawJson, String> {
    for text in args.compares.iter().filter(|text| is_ambiguous(text)) {
        crate::notice!(
            "warning: the value in `{text}` begins with `=` or `>`; put a space after the operator"
        );
    }
    let compares = args.compares.iter().map(|text| compare(text));
    let operations = |texts: &[String]| -> Result<Vec<RawJson>, String> {
        texts.iter().map(|text| operation(text)).collect()
    };
    let (then, otherwise) = (operations(&args.then)?, operations(&args.otherwise)?);
    if then.is_empty() && otherwise.is_empty() {
        return Err("specify a FILE, or --then or --else".to_owned());
    }
    let body = Object::default().with("if", &compares.collect::<Result<Vec<_>, _>>()?);
    Ok(body.with("then", &then).with("else", &otherwise).end())
}

/// Parses `FIELD(KEY) IS VALUE`.
fn compare(text: &str) -> Result<RawJson, String> {
    const FIELDS: [&str; 6] = [
        "version",
        "create_revision",
        "revision",
        "number",
        "count",
        "value",
    ];
    let wrong = || format!("--if expects FIELD(KEY) = VALUE with one of = != < >, not `{text}`");
    let (field, rest) = text.split_once('(').ok_or_else(wrong)?;
    let (key, rest) = key_and_rest(rest).ok_or_else(wrong)?;
    let (is, operand) = operator_and_operand(rest).ok_or_else(wrong)?;
    let field = field.trim();
    if !FIELDS.contains(&field) {
        return Err(format!(
            "--if supports the fields {}, not `{field}`",
            FIELDS.join(", ")
        ));
    }
    let text = operand.strip_prefix(' ').unwrap_or(operand);
    let compare = span(key).with("is", is);
    if field == "value" {
        return Ok(compare.with(field, &value_of(text)).end());
    }
    let number: i64 = text
        .trim()
        .parse()
        .map_err(|_| format!("--if: {field} must be an integer, not `{text}`"))?;
    Ok(compare.with(field, &number).end())
}

/// Whether the start of a comparison's value looks like a part of its operator.
fn is_ambiguous(text: &str) -> bool {
    let parts = key_and_rest(text).and_then(|(_, rest)| operator_and_operand(rest));
    parts.is_some_and(|(_, operand)| operand.starts_with(['=', '>']))
}

/// Splits off the operator. An operator of another language needs a space after it, because a value may begin with `=`.
fn operator_and_operand(text: &str) -> Option<(&'static str, &str)> {
    const SPELLINGS: [(&str, Option<&str>); 10] = [
        ("=== ", Some("=")),
        ("!== ", Some("!=")),
        ("== ", Some("=")),
        ("!=", Some("!=")),
        ("<> ", Some("!=")),
        ("<= ", None),
        (">= ", None),
        ("=", Some("=")),
        ("<", Some("<")),
        (">", Some(">")),
    ];
    let (spelling, operator) = SPELLINGS.into_iter().find(|it| text.starts_with(it.0))?;
    Some((operator?, &text[spelling.trim_end().len()..]))
}

/// Splits the key from the text after its closing parenthesis. Keys and values may contain parentheses, so the closing
/// one is the first that is followed by a comparison operator.
fn key_and_rest(text: &str) -> Option<(&str, &str)> {
    let ends = text.match_indices(')').map(|(end, _)| end);
    let mut parts = ends.map(|end| (&text[..end], text[end + 1..].trim_start()));
    parts.find(|(_, rest)| rest.starts_with(['!', '=', '<', '>']))
}

/// Parses `VERB KEY [REST]`. Everything after the single space that follows the key is the value.
fn operation(text: &str) -> Result<RawJson, String> {
    let mut words = text.trim_start().splitn(3, ' ');
    let (verb, key) = (words.next().unwrap_or_default(), words.next());
    let key = key.ok_or_else(|| format!("`{text}` has no key"))?;
    let rest = words.next();
    let body = match (verb, rest) {
        ("get" | "delete", rest) if rest.is_none_or(|rest| rest.trim().is_empty()) => span(key),
        ("put", Some(text)) => of_key(key).with("value", &value_of(text)),
        ("append", Some(text)) => of_key(key).with("text", text),
        ("increment", Some(by)) => {
            let number = by.trim().parse::<i64>();
            let number = number.map_err(|_| format!("`{by}` is not an integer"))?;
            of_key(key).with("by", &number)
        }
        _ => {
            return Err(format!(
                "invalid operation `{text}`: expected put KEY VALUE, get KEY, delete KEY, increment KEY \
                 N or append KEY TEXT"
            ));
        }
    };
    Ok(Object::default().with(verb, &body.end()).end())
}

fn of_key(key: &str) -> Object {
    Object::default().with("key", key)
}

fn span(key: &str) -> Object {
    match key.strip_suffix('*') {
        Some(prefix) => Object::default().with("prefix", prefix),
        None => of_key(key),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nested_write_is_no_read() {
        for (verb, expected) in [("get", true), ("delete", false)] {
            let inner = serde_json::json!({"else": [{verb: {"key": "a"}}]});
            let txn = serde_json::json!({"then": [{"get": {"key": "a"}}, {"txn": inner}]});
            assert_eq!(only_reads(&txn), expected);
        }
    }

    #[test]
    fn short_forms_are_parsed() {
        for (typed, read) in [
            ("version(/a) = 0", r#"{"key":"/a","is":"=","version":0}"#),
            ("count(/b/*)<3", r#"{"prefix":"/b/","is":"<","count":3}"#),
            (
                "value(/c(1)) != some text",
                r#"{"key":"/c(1)","is":"!=","value":"some text"}"#,
            ),
            (
                "value(/c) = f(x) = 1",
                r#"{"key":"/c","is":"=","value":"f(x) = 1"}"#,
            ),
            (
                r#"value(a) = {"v":1.10,"b":12e5}"#,
                r#"{"key":"a","is":"=","value":{"v":1.10,"b":12e5}}"#,
            ),
        ] {
            assert_eq!(compare(typed).unwrap().get(), read);
        }
        for (typed, read) in [
            (
                r#"put /a {"z": 1.10, "a": 12e5}"#,
                r#"{"put":{"key":"/a","value":{"z": 1.10, "a": 12e5}}}"#,
            ),
            (
                "put /a two  words ",
                r#"{"put":{"key":"/a","value":"two  words "}}"#,
            ),
            (
                "append /a  and\n",
                r#"{"append":{"key":"/a","text":" and\n"}}"#,
            ),
            ("delete /b/*", r#"{"delete":{"prefix":"/b/"}}"#),
            ("increment /n -2", r#"{"increment":{"key":"/n","by":-2}}"#),
        ] {
            assert_eq!(operation(typed).unwrap().get(), read);
        }
    }

    #[test]
    fn invalid_short_forms_have_helpful_errors() {
        for wrong in [
            "version /a = 0",
            "size(/a) = 0",
            "version(/a) ~ 0",
            "version(/a) = x",
        ] {
            assert!(compare(wrong).unwrap_err().starts_with("--if"), "{wrong}");
        }
        for wrong in [
            "put /a",
            "get",
            "move /a /b",
            "get /a b",
            "increment /a one",
        ] {
            assert!(operation(wrong).unwrap_err().contains('`'), "{wrong}");
        }
    }

    #[test]
    fn fuzz_txn_short_forms() {
        let corpus = [
            "count(/b/*) < 3",
            r#"value(/c(1)) != {"a": [1]}"#,
            "put /a b c",
            "increment /n -2",
        ];
        caucus_fuzz::Fuzzer::new(corpus)
            .run_text(|text| compare(text).is_ok() | operation(text).is_ok());
    }

    #[test]
    fn a_space_separates_the_operator_from_the_value() {
        let parsed = |rest: &str| compare(&format!("value(/a) {rest}")).map(|it| it.to_string());
        assert_eq!(parsed("== x"), parsed("= x"));
        assert_eq!(parsed("<> x"), parsed("!= x"));
        assert_eq!(parsed("!== x"), parsed("!= x"));
        assert!(parsed(">= x").is_err() && parsed("<= x").is_err());
        assert_eq!(parsed("==x"), parsed("= =x"));
        assert_eq!(parsed("<=x"), parsed("< =x"));
        assert!(is_ambiguous("value(/a)==x") && !is_ambiguous("value(/a) == x"));
        assert!(parsed("= =x").unwrap().contains(r#""value":"=x""#));
        assert!(parsed("=<p>").unwrap().contains(r#""value":"<p>""#));
    }
}
