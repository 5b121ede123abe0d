//! `caucus txn`: a transaction from a file, or from short forms on the command line.

use std::borrow::Cow;
use std::path::PathBuf;

use caucus_http_types::txn::{Is, Txn, TxnCompare, TxnDone, TxnOperation, TxnPut, TxnSpan};
use hyper::header::CONTENT_TYPE;

use crate::client_args::ClientArgs;
use crate::fatal::Fatal;
use crate::json::checked_value_of;
use crate::request::{body, post};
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

/// Sends the transaction and prints the result.
pub(crate) async fn run(args: Args) -> Result<(), Fatal> {
    let body = match &args.file {
        Some(file) => text::read(file)?,
        None => body(&of_short_forms(&args)?),
    };
    crate::request::check_size("the transaction", body.len())?;
    let is_read = serde_json::from_str::<Txn<'_>>(&body).is_ok_and(|txn| only_reads(&txn));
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
    let done: TxnDone = serde_json::from_str(response.get()).map_err(|error| {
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
fn only_reads(txn: &Txn<'_>) -> bool {
    let mut operations = txn.then.iter().chain(&txn.otherwise);
    operations.all(|operation| match operation {
        TxnOperation::Txn(inner) => only_reads(inner),
        other => matches!(other, TxnOperation::Get(_)),
    })
}

fn of_short_forms(args: &Args) -> Result<Txn<'_>, Fatal> {
    for text in args.compares.iter().filter(|text| is_ambiguous(text)) {
        crate::notice!(
            "warning: the value in `{text}` begins with `=` or `>`; put a space after the operator"
        );
    }
    let (then, otherwise) = (operations(&args.then)?, operations(&args.otherwise)?);
    if then.is_empty() && otherwise.is_empty() {
        return Err(Fatal::setup("specify a FILE, or --then or --else"));
    }
    let compares = args.compares.iter().map(|text| compare(text));
    Ok(Txn {
        compares: compares.collect::<Result<_, _>>()?,
        then,
        otherwise,
    })
}

fn operations(texts: &[String]) -> Result<Vec<TxnOperation<'_>>, Fatal> {
    let parsed = texts.iter().map(|text| operation(text));
    parsed.collect::<Result<_, _>>().map_err(Fatal::setup)
}

/// Parses `FIELD(KEY) IS VALUE`.
fn compare(text: &str) -> Result<TxnCompare<'_>, Fatal> {
    let form = "FIELD(KEY) = VALUE with one of = != < >";
    let wrong = || Fatal::setup(format!("--if expects {form}, not `{text}`"));
    let (field, rest) = text.split_once('(').ok_or_else(wrong)?;
    let (key, rest) = key_and_rest(rest).ok_or_else(wrong)?;
    let (is, operand) = operator_and_operand(rest).ok_or_else(wrong)?;
    let text = operand.strip_prefix(' ').unwrap_or(operand);
    let TxnSpan { key, prefix, .. } = span(key);
    let mut compare = TxnCompare {
        key,
        prefix,
        is: Some(is),
        ..TxnCompare::default()
    };
    let field = field.trim();
    let no_integer = |_| Fatal::setup(format!("--if: {field} must be an integer, not `{text}`"));
    let number = text.trim().parse::<i64>().map_err(no_integer);
    match field {
        "version" => compare.version = Some(number?),
        "create_revision" => compare.create_revision = Some(number?),
        "revision" => compare.revision = Some(number?),
        "number" => compare.number = Some(number?),
        "count" => {
            // Scripts rely on exit code 1, as for a transaction that the cluster refuses.
            let negative =
                |_| Fatal::failed(format!("--if: count must not be negative, but is `{text}`"));
            compare.count = Some(u64::try_from(number?).map_err(negative)?);
        }
        "value" => {
            let value = checked_value_of(text).map_err(Fatal::setup)?;
            compare.value = Some(Cow::Owned(value));
        }
        _ => {
            return Err(Fatal::setup(format!(
                "--if supports the fields version, create_revision, revision, number, count, value, not `{field}`"
            )));
        }
    }
    Ok(compare)
}

/// Whether the start of a comparison's value looks like a part of its operator.
fn is_ambiguous(text: &str) -> bool {
    let parts = key_and_rest(text).and_then(|(_, rest)| operator_and_operand(rest));
    parts.is_some_and(|(_, operand)| operand.starts_with(['=', '>']))
}

/// Splits off the operator. An operator of another language needs a space after it, because a value may begin with `=`.
fn operator_and_operand(text: &str) -> Option<(Is, &str)> {
    const SPELLINGS: [(&str, Option<Is>); 10] = [
        ("=== ", Some(Is::Equal)),
        ("!== ", Some(Is::NotEqual)),
        ("== ", Some(Is::Equal)),
        ("!=", Some(Is::NotEqual)),
        ("<> ", Some(Is::NotEqual)),
        ("<= ", None),
        (">= ", None),
        ("=", Some(Is::Equal)),
        ("<", Some(Is::Less)),
        (">", Some(Is::Greater)),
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
fn operation(text: &str) -> Result<TxnOperation<'_>, String> {
    let mut words = text.trim_start().splitn(3, ' ');
    let (verb, key) = (words.next().unwrap_or_default(), words.next());
    let key = key.ok_or_else(|| format!("`{text}` has no key"))?;
    let rest = words.next();
    let has_rest = rest.is_some_and(|rest| !rest.trim().is_empty());
    Ok(match (verb, rest) {
        ("get", _) if !has_rest => TxnOperation::Get(span(key)),
        ("delete", _) if !has_rest => TxnOperation::Delete(span(key)),
        ("put", Some(text)) => TxnOperation::Put(TxnPut {
            key: Some(key.into()),
            value: Some(Cow::Owned(checked_value_of(text)?)),
            ..TxnPut::default()
        }),
        ("append", Some(text)) => TxnOperation::append(key, text),
        ("increment", Some(by)) => {
            let number = by.trim().parse::<i64>();
            let number = number.map_err(|_| format!("`{by}` is not an integer"))?;
            TxnOperation::increment(key, number)
        }
        _ => {
            return Err(format!(
                "invalid operation `{text}`: expected put KEY VALUE, get KEY, delete KEY, increment KEY \
                 N or append KEY TEXT"
            ));
        }
    })
}

fn span(key: &str) -> TxnSpan<'_> {
    let prefix = key.strip_suffix('*');
    TxnSpan {
        key: prefix.is_none().then(|| key.into()),
        prefix: prefix.map(Into::into),
        ..TxnSpan::default()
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
            assert_eq!(
                only_reads(&serde_json::from_str(&txn.to_string()).unwrap()),
                expected
            );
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
            assert_eq!(body(&compare(typed).unwrap()), read);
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
            assert_eq!(body(&operation(typed).unwrap()), read);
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
            let error = compare(wrong).unwrap_err();
            assert!(
                error.code == 2 && error.message.starts_with("--if"),
                "{wrong}"
            );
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
        let parsed = |rest: &str| {
            let text = format!("value(/a) {rest}");
            compare(&text).map(|it| body(&it)).map_err(|it| it.message)
        };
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
