//! `caucus follow etcd` and `caucus follow caucus`.

use std::io::{IsTerminal as _, stdin};
use std::path::PathBuf;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use caucus_http_types::follow::{FollowBody, FollowPhase, FollowedKind};
use caucus_sdk::{PemSection, with_scheme};
use serde_json::value::RawValue;
use tokio::time::{Instant, sleep};

use super::{POLL_INTERVAL, SERVER_WAIT, send_for_status, status_request};
use crate::client_args::ClientArgs;
use crate::endpoints::{Endpoints, SourceTlsArgs, listed, read_secret, tls_file, variable};
use crate::fatal::Fatal;
use crate::notice;
use crate::request::{body, post};
use crate::terminal::progress;

/// The server's limit for a PEM file.
const PEM_BYTES_MAX: usize = 64 << 10;
/// The validity of the certificate that --from-secret issues, which the follower stores and cannot renew.
const ISSUED_VALIDITY: Duration = Duration::from_hours(3650 * 24);
/// The time without a status after which `--wait` fails.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const NOW_AUTHENTICATED: &str = "the cluster follows the source, and now has its users and its authentication: \
     run `caucus follow status` as a user of the source";

/// The options that name a source.
#[derive(Debug, clap::Args)]
pub struct FollowSourceArgs {
    /// The source's comma-separated client URLs, which the nodes must be able to reach. Without a scheme, a URL uses
    /// https if a TLS option is given, and http otherwise. The default CAs are those of the nodes' systems.
    #[arg(long, required = true, value_delimiter = ',', value_name = "URL")]
    from: Vec<String>,
    #[command(flatten)]
    tls: SourceTlsArgs,
    /// The secret file of a Caucus source. The cluster stores its CA and, without --from-user or --from-cert, a
    /// certificate of root. Repeat the command during a rotation of that secret.
    #[arg(long, value_name = "FILE", value_parser = tls_file())]
    from_secret: Option<PathBuf>,
    /// An administrator of the source. A missing password is read from CAUCUS_FROM_PASSWORD, or from the terminal.
    #[arg(long, value_name = "USER[:PASSWORD]", env = variable("CAUCUS_FROM_USER"), hide_env_values = true)]
    from_user: Option<String>,
    /// Replace the data of a former follower or of a deposed primary with a new copy.
    #[arg(long)]
    discard: bool,
    /// Wait until the copy is complete. Interrupting the wait does not stop the copy.
    #[arg(long)]
    wait: bool,
}

type SourceUser = Option<(String, String)>;

pub(super) async fn run(
    kind: FollowedKind,
    args: FollowSourceArgs,
    target: &ClientArgs,
) -> Result<(), Fatal> {
    let files = args.tls.files();
    let has_tls = files.ca.is_some() || files.identity.is_some() || args.from_secret.is_some();
    let urls = urls(&args.from, has_tls)?;
    let [ca, certificate, key] = files.sections().map_err(Fatal::setup)?;
    let mut ca = pem_field("--from-cacert", &ca)?;
    let mut certificate = pem_field("--from-cert", &certificate)?;
    let mut key = pem_field("--from-key", &key)?;
    if let Some(secret) = args.from_secret.as_deref().map(read_secret).transpose()? {
        ca.get_or_insert_default().push_str(secret.client_ca());
        if certificate.is_none() && args.from_user.is_none() {
            let root = secret
                .issue_user("root", ISSUED_VALIDITY)
                .map_err(Fatal::setup)?;
            (certificate, key) = (Some(root.chain), Some(root.key));
        }
    }
    let user = args.from_user.as_deref().map(credentials).transpose()?;
    let (name, password) = user.clone().unzip();
    let source = FollowBody {
        kind,
        endpoints: urls,
        ca,
        certificate,
        key,
        user: name,
        password,
        discard: Some(args.discard),
    };
    let endpoints = target.cluster.connect()?;
    let request = post("/v1/follow", body(&source)).wait(SERVER_WAIT);
    let mut status =
        progress::during("contacting the source", endpoints.send_for_text(&request)).await?;
    if args.wait {
        status = progress::during("copying the source", await_copy(endpoints, user)).await?;
    }
    target.output.print(&status)
}

fn urls(given: &[String], has_tls: bool) -> Result<Vec<String>, Fatal> {
    let given = listed(given);
    if given.is_empty() {
        return Err(Fatal::setup("--from needs at least one URL"));
    }
    let complete = |url: &String| match url.split_once("://") {
        _ if url.contains('@') => Err(Fatal::setup(
            "--from: a URL must not contain credentials; use --from-user",
        )),
        None | Some(("http" | "https", _)) => {
            with_scheme(url, has_tls).map_err(|why| Fatal::setup(format!("--from: {why}")))
        }
        Some(_) => Err(Fatal::setup(format!(
            "--from: `{url}` is not http://HOST:PORT or https://HOST:PORT"
        ))),
    };
    given.iter().map(complete).collect()
}

/// Returns the field for the file of an option, or `None` without a file.
fn pem_field(option: &str, sections: &[PemSection]) -> Result<Option<String>, Fatal> {
    let text = pem(sections);
    if text.len() > PEM_BYTES_MAX {
        return Err(Fatal::setup(format!(
            "{option}: the file needs more than 64 KiB as PEM"
        )));
    }
    Ok((!text.is_empty()).then_some(text))
}

/// Encodes sections as PEM, the only format that the server accepts.
fn pem(sections: &[PemSection]) -> String {
    let mut text = String::new();
    for (label, der) in sections {
        text.extend(["-----BEGIN ", *label, "-----\n"]);
        for line in der.chunks(48) {
            STANDARD.encode_string(line, &mut text);
            text.push('\n');
        }
        text.extend(["-----END ", *label, "-----\n"]);
    }
    text
}

fn credentials(given: &str) -> Result<(String, String), Fatal> {
    // A secret that comes from a file usually ends with a newline.
    let trimmed = |text: &str| text.trim_end_matches(['\r', '\n']).to_owned();
    if let Some((name, password)) = given.split_once(':') {
        return Ok((name.to_owned(), trimmed(password)));
    }
    let (name, terminal) = (trimmed(given), console::Term::stderr());
    let mut password = trimmed(&std::env::var("CAUCUS_FROM_PASSWORD").unwrap_or_default());
    if password.is_empty() && stdin().is_terminal() && terminal.is_term() {
        crate::stderr::write_prompt("Password for the source: ")?;
        password = terminal.read_secure_line().map_err(Fatal::failed)?;
    }
    match password.is_empty() {
        true => Err(Fatal::setup(
            "the source's password is missing: use --from-user USER:PASSWORD or CAUCUS_FROM_PASSWORD",
        )),
        false => Ok((name, password)),
    }
}

/// Waits for the phase `following`. The copy replaces the cluster's users, so the wait may continue as the source's user.
async fn await_copy(
    mut endpoints: Endpoints,
    mut user: SourceUser,
) -> Result<Box<RawValue>, Fatal> {
    let (mut answered, mut reported) = (Instant::now(), String::new());
    loop {
        match send_for_status(&endpoints, &status_request()).await {
            Ok((status, json)) => {
                let (phase, problem) = (status.phase, status.problem.unwrap_or_default());
                match phase {
                    FollowPhase::Following => return Ok(json),
                    FollowPhase::Copying | FollowPhase::Aborting => answered = Instant::now(),
                    _ if problem.is_empty() => {
                        return Err(Fatal::failed(format!(
                            "the copy has ended in the phase `{phase}`"
                        )));
                    }
                    _ => return Err(Fatal::failed(format!("the copy has ended: {problem}"))),
                }
                if !problem.is_empty() && problem != reported {
                    notice!("warning: {problem}; the cluster retries");
                }
                reported = problem;
            }
            Err(error) if matches!(error.code(), Some("not_signed_in" | "permission_denied")) => {
                let (name, password) = user
                    .take()
                    .ok_or_else(|| Fatal::failed(NOW_AUTHENTICATED))?;
                endpoints = endpoints.signed_in(&name, &password);
            }
            Err(error) if error.is_retryable() && answered.elapsed() < SILENCE_MAX => {}
            Err(error) => {
                return Err(Fatal::failed(format!(
                    "{error}; the copy continues: see `caucus follow status`"
                )));
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sections_are_encoded_in_lines_of_64_characters() {
        let line = "A".repeat(64);
        let one = format!("-----BEGIN X-----\n{line}\nAA==\n-----END X-----\n");
        assert_eq!(
            pem(&[("X", vec![0; 49]), ("X", vec![0; 49])]),
            one.repeat(2)
        );
    }

    #[test]
    fn tls_options_imply_https() {
        let given = [" a:2379", "https://b:2379", ""].map(str::to_owned);
        assert_eq!(
            urls(&given, true).unwrap(),
            ["https://a:2379", "https://b:2379"]
        );
        assert_eq!(urls(&given[..1], false).unwrap(), ["http://a:2379"]);
    }
}
