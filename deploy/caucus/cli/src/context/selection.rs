//! Decides whether a context applies to a command.

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};

use super::file::{ContextFile, resolved, warn_if_unreadable};
use crate::endpoints::{Cluster, read_secret, secret_endpoints, variable};
use crate::fatal::Fatal;

/// The option `--context`, and the sources of the options that compete with it.
#[derive(Debug)]
pub struct ContextSelection {
    matches: ArgMatches,
}

impl ContextSelection {
    /// Whether the command line names a context.
    pub fn is_explicit(&self) -> bool {
        self.has_option("context")
    }

    /// Whether the command line has an option.
    pub(crate) fn has_option(&self, id: &str) -> bool {
        self.source(id) == Some(ValueSource::CommandLine)
    }

    /// Returns the source of an option's value. The command need not define the option.
    fn source(&self, id: &str) -> Option<ValueSource> {
        self.matches.try_contains_id(id).ok()?;
        self.matches.value_source(id)
    }

    /// Applies the nodes of a secret file, or else the selected context. A context that does not supply the endpoints supplies
    /// nothing, so that its credentials never reach another cluster.
    pub fn apply(&self, cluster: &mut Cluster) -> Result<(), Fatal> {
        match (self.source("endpoints"), self.is_explicit()) {
            (Some(ValueSource::CommandLine), true) => {
                return Err(Fatal::setup(
                    "--context and --endpoints cannot be combined: a context has its own endpoints",
                ));
            }
            (Some(ValueSource::CommandLine | ValueSource::EnvVariable), false) => return Ok(()),
            _ => {}
        }
        if let Some(file) = cluster.tls.secret.as_ref().filter(|_| !self.is_explicit()) {
            let endpoints = secret_endpoints(&read_secret(file)?);
            if !endpoints.is_empty() {
                cluster.endpoints = endpoints;
                return Ok(());
            }
        }
        warn_if_unreadable();
        let file = ContextFile::load()?;
        let Some(name) = self.matches.get_one("context").or(file.current.as_ref()) else {
            return Ok(());
        };
        let context = file.named(name)?;
        if context.cert.is_some() != context.key.is_some() {
            return Err(Fatal::setup(format!(
                "the context `{name}` must have both `cert` and `key`, or neither"
            )));
        }
        cluster.endpoints.clone_from(&context.endpoints);
        if context.cacert.is_some() && !self.has_option("tls_ca") {
            cluster.tls.tls_ca = context.cacert.as_deref().map(resolved);
        }
        // --secret replaces the context's credentials. So does the variable, unless --context is given.
        if self.has_option("secret") || cluster.tls.secret.is_some() && !self.is_explicit() {
            return Ok(());
        }
        cluster.tls.secret = context.secret.as_deref().map(resolved);
        if context.cert.is_some() && !self.has_option("tls_cert") {
            cluster.tls.tls_cert = context.cert.as_deref().map(resolved);
            cluster.tls.tls_key = context.key.as_deref().map(resolved);
        }
        if let Some(user) = context.user.as_ref().filter(|_| !self.has_option("user")) {
            cluster
                .sign_in
                .use_context(user, context.password.as_deref());
        }
        Ok(())
    }
}

// The derived implementations do not keep the source of a value.
impl FromArgMatches for ContextSelection {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(ContextSelection {
            matches: matches.clone(),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.matches.clone_from(matches);
        Ok(())
    }
}

impl Args for ContextSelection {
    fn augment_args(command: Command) -> Command {
        let option = Arg::new("context").long("context").value_name("NAME");
        let option = option
            .help("The saved endpoints and credentials to use [default: the current context]");
        command.arg(option.env(variable("CAUCUS_CONTEXT")))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}
