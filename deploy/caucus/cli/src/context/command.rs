//! `caucus context`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::file::{ContextFile, SavedContext};
use crate::access::first_line;
use crate::endpoints::{TlsArgs, connect, listed, read_secret, secret_endpoints, tls_file};
use crate::fatal::Fatal;
use crate::output::{OutputFormat, print_bytes};
use crate::secrets::redact;
use crate::terminal::say;

const NAME_BYTES_MAX: usize = 64;

/// The subcommands of `caucus context`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create a context, or replace all of its settings.
    Set(Box<SetContextArgs>),
    /// Make a context the current one, which commands use by default.
    Use {
        /// The context name.
        name: String,
    },
    /// Deselect the current context, so that commands use the default endpoint.
    Unset,
    /// Print the name of the current context; exit with 1 if there is none.
    Current,
    /// List the contexts, without their passwords.
    List {
        /// The output format.
        #[arg(short, long, value_enum, default_value = "table")]
        output: OutputFormat,
    },
    /// Delete a context.
    Delete {
        /// The context name.
        name: String,
    },
}

/// Options of `caucus context set`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  caucus context set admin --secret cluster.secret
  caucus context set prod --endpoints https://10.0.0.1:7400 --cacert ca.crt --user ops --password-from -
  caucus context use prod
  caucus --context prod node list")]
pub struct SetContextArgs {
    /// The context name.
    #[arg(value_parser = valid_name)]
    name: String,
    /// Comma-separated node URLs [default: the initial nodes of --secret].
    #[arg(
        long,
        required_unless_present = "secret",
        value_delimiter = ',',
        value_name = "URL"
    )]
    endpoints: Vec<String>,
    /// The cluster's secret file. Without --user or --cert, commands act as root.
    #[arg(long, value_name = "FILE", value_parser = tls_file())]
    secret: Option<PathBuf>,
    /// For https: the CA certificates that verify the nodes.
    #[arg(long, value_name = "FILE", value_parser = tls_file())]
    cacert: Option<PathBuf>,
    /// For https: the client certificate for mutual TLS.
    #[arg(long, value_name = "FILE", value_parser = tls_file(), requires = "key")]
    cert: Option<PathBuf>,
    /// For https: the private key of --cert.
    #[arg(long, alias = "tls-key", value_name = "FILE", value_parser = tls_file(), requires = "cert")]
    key: Option<PathBuf>,
    /// The user to authenticate as. Without a saved password, commands need --password or CAUCUS_PASSWORD.
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    user: Option<String>,
    /// A file whose first line is the password to save; `-` for standard input.
    #[arg(long, value_name = "FILE", requires = "user")]
    password_from: Option<String>,
}

/// Parses the name of a context.
pub fn valid_name(name: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.@".contains(c);
    match (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed) {
        true => Ok(name.to_owned()),
        false => Err(format!(
            "expected 1 to {NAME_BYTES_MAX} letters, digits or characters of `-_.@`"
        )),
    }
}

impl SetContextArgs {
    /// Validates the settings without contacting the cluster.
    fn context(&self) -> Result<SavedContext, Fatal> {
        let tls = TlsArgs {
            secret: self.secret.clone(),
            tls_ca: self.cacert.clone(),
            tls_cert: self.cert.clone(),
            tls_key: self.key.clone(),
        };
        let endpoints = match &self.secret {
            Some(file) if self.endpoints.is_empty() => secret_endpoints(&read_secret(file)?),
            _ => listed(&self.endpoints),
        };
        if connect(&endpoints, Duration::ZERO, &tls.files())?
            .url_credentials()
            .is_some()
        {
            return Err(Fatal::setup(
                "--endpoints: a context takes credentials from --user, not from a URL",
            ));
        }
        let mut parts = self
            .user
            .iter()
            .flat_map(|user| user.splitn(2, ':'))
            .map(str::to_owned);
        let user = parts.next();
        let password = match (parts.next(), &self.password_from) {
            (Some(_), Some(_)) => {
                return Err(Fatal::setup(
                    "the password is given twice: use --user NAME with --password-from",
                ));
            }
            (None, Some(file)) => Some(first_line(file)?),
            (inline, None) => inline,
        };
        Ok(SavedContext {
            endpoints,
            secret: self.secret.as_deref().map(absolute).transpose()?,
            cacert: self.cacert.as_deref().map(absolute).transpose()?,
            cert: self.cert.as_deref().map(absolute).transpose()?,
            key: self.key.as_deref().map(absolute).transpose()?,
            user,
            password,
        })
    }
}

/// Returns the absolute path of an existing file. Symbolic links are kept, because certificate rotation may retarget them.
fn absolute(file: &Path) -> Result<PathBuf, Fatal> {
    let path = std::fs::metadata(file).and_then(|_| std::path::absolute(file));
    path.map_err(|error| Fatal::setup(format!("{}: {error}", file.display())))
}

/// Saves and selects the context of a new cluster, and returns its name, which has a number if `name` is another cluster's.
pub fn add_and_select(name: &str, endpoints: Vec<String>, secret: &Path) -> Result<String, Fatal> {
    let secret = Some(absolute(secret)?);
    let mut free = name.to_owned();
    ContextFile::update(|file| {
        let mut number = 1;
        let is_other =
            |saved: &SavedContext| saved.secret != secret || saved.endpoints != endpoints;
        while file.contexts.get(&free).is_some_and(is_other) {
            number += 1;
            free = format!("{name}-{number}");
        }
        let context = SavedContext {
            endpoints,
            secret,
            ..SavedContext::default()
        };
        file.contexts.insert(free.clone(), context);
        file.current = Some(free.clone());
        Ok(())
    })?;
    warn_of_override();
    Ok(free)
}

/// Runs `caucus context`.
pub fn run(command: Command) -> Result<(), Fatal> {
    match command {
        Command::Set(args) => {
            let (name, context) = (&args.name, args.context()?);
            ContextFile::update(|file| {
                file.contexts.insert(name.clone(), context);
                Ok(())
            })?;
            say(&format!(
                "Context {name} was saved. `caucus context use {name}` selects it."
            ))
        }
        Command::Use { name } => {
            select(Some(&name))?;
            say(&format!("The current context is {name}."))
        }
        Command::Unset => {
            select(None)?;
            say("No context is selected.")
        }
        Command::Current => {
            warn_of_override();
            let name = ContextFile::load()?.current;
            let name = name.ok_or_else(|| {
                Fatal::failed("no context is selected; see `caucus context list`")
            })?;
            print_bytes(format!("{name}\n").as_bytes())
        }
        Command::List { output } => {
            warn_of_override();
            output.print(&listing(&ContextFile::load()?))
        }
        Command::Delete { name } => {
            ContextFile::update(|file| {
                file.named(&name)?;
                file.contexts.remove(&name);
                file.current.take_if(|current| *current == name);
                Ok(())
            })?;
            say(&format!("Context {name} was deleted."))
        }
    }
}

fn select(name: Option<&str>) -> Result<(), Fatal> {
    warn_of_override();
    ContextFile::update(|file| {
        name.map(|name| file.named(name)).transpose()?;
        file.current = name.map(str::to_owned);
        Ok(())
    })
}

fn warn_of_override() {
    let is_set = |name: &&str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    if let Some(name) = ["CAUCUS_ENDPOINTS", "CAUCUS_SECRET", "CAUCUS_CONTEXT"]
        .into_iter()
        .find(is_set)
    {
        crate::notice!("warning: {name} is set, and overrides the current context");
    }
}

/// A row of `caucus context list`, without the secrets.
#[derive(Serialize, Deserialize)]
pub(crate) struct ListedContext {
    cacert: Option<PathBuf>,
    cert: Option<PathBuf>,
    pub(crate) current: bool,
    pub(crate) endpoints: Vec<String>,
    has_password: bool,
    key: Option<PathBuf>,
    pub(crate) name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    secret: Option<PathBuf>,
    pub(crate) user: Option<String>,
}

fn listing(file: &ContextFile) -> Vec<ListedContext> {
    let rows = file.contexts.iter().map(|(name, context)| {
        let user = context.user.as_ref().and_then(|it| it.split(':').next());
        ListedContext {
            cacert: context.cacert.clone(),
            cert: context.cert.clone(),
            current: file.current.as_ref() == Some(name),
            endpoints: Vec::from_iter(context.endpoints.iter().map(|url| redact(url))),
            has_password: context.password.is_some(),
            key: context.key.clone(),
            name: name.clone(),
            secret: context.secret.clone(),
            user: user.map(str::to_owned),
        }
    });
    rows.collect()
}
