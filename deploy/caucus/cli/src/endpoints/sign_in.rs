//! Credentials from options, a context, endpoint URLs and the environment, in that order of precedence.

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};

use super::variable;
use crate::fatal::Fatal;

/// Credentials, for a cluster with authentication.
#[derive(Debug, clap::Args)]
struct SignInOptions {
    /// The user to authenticate as, if authentication is enabled.
    #[arg(
        long,
        env = variable("CAUCUS_USER"),
        value_name = "NAME[:PASSWORD]",
        hide_env_values = true
    )]
    user: Option<String>,

    /// The password, unless it is given as `--user NAME:PASSWORD`.
    #[arg(
        long,
        env = variable("CAUCUS_PASSWORD"),
        value_name = "PASSWORD",
        hide_env_values = true,
        allow_hyphen_values = true
    )]
    password: Option<String>,
}

/// The values of `--user` and `--password`, with their sources.
#[derive(Clone, Default)]
pub struct SignIn {
    user: Option<(String, CredentialSource)>,
    password: Option<(String, CredentialSource)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CredentialSource {
    Environment,
    Url,
    Context,
    CommandLine,
}

impl SignIn {
    /// Replaces the user with that of a context.
    pub(crate) fn use_context(&mut self, name: &str, password: Option<&str>) {
        let user =
            password.map_or_else(|| name.to_owned(), |password| format!("{name}:{password}"));
        self.user = Some((user, CredentialSource::Context));
    }

    /// The user name and password, if a user is given.
    pub fn credentials(&self) -> Result<Option<(&str, &str)>, Fatal> {
        self.resolve(None)
    }

    /// Like [`credentials`](Self::credentials), with the user name and password from the endpoint URLs.
    pub(super) fn resolve<'a>(
        &'a self,
        url: Option<(&'a str, Option<&'a str>)>,
    ) -> Result<Option<(&'a str, &'a str)>, Fatal> {
        let user = self.user.as_ref().filter(|(user, _)| !user.is_empty());
        let (name, inline, source) = match (user, url) {
            (None, None) => return Ok(None),
            (None | Some((_, CredentialSource::Environment)), Some((name, password))) => {
                (name, password, CredentialSource::Url)
            }
            (Some((user, source)), _) => match user.split_once(':') {
                Some((name, password)) => (name, Some(password), *source),
                None => (user.as_str(), None, *source),
            },
        };
        let password = match (inline, &self.password) {
            (Some(_), Some((_, CredentialSource::CommandLine)))
                if source == CredentialSource::CommandLine =>
            {
                return Err(Fatal::setup(
                    "the password is given twice: use --user NAME:PASSWORD, or --user NAME with --password",
                ));
            }
            (_, Some((password, CredentialSource::CommandLine))) | (None, Some((password, _))) => {
                password.as_str()
            }
            (Some(password), _) => password,
            (None, None) => {
                return Err(Fatal::setup(
                    "a password is missing: use --user NAME:PASSWORD, --password or CAUCUS_PASSWORD",
                ));
            }
        };
        Ok(Some((name, password)))
    }
}

impl std::fmt::Debug for SignIn {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SignIn").finish_non_exhaustive()
    }
}

// The derived implementations do not keep the source of a value.
impl FromArgMatches for SignIn {
    fn from_arg_matches(matches: &ArgMatches) -> Result<SignIn, clap::Error> {
        let with_source = |id, value: String| match matches.value_source(id) {
            Some(ValueSource::EnvVariable) => {
                // A secret that comes from a file usually ends with a newline.
                let value = value.trim_end_matches(['\r', '\n']);
                (!value.is_empty()).then(|| (value.to_owned(), CredentialSource::Environment))
            }
            _ => Some((value, CredentialSource::CommandLine)),
        };
        let SignInOptions { user, password } = SignInOptions::from_arg_matches(matches)?;
        Ok(SignIn {
            user: user.and_then(|value| with_source("user", value)),
            password: password.and_then(|value| with_source("password", value)),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = SignIn::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for SignIn {
    fn augment_args(command: Command) -> Command {
        SignInOptions::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        SignInOptions::augment_args_for_update(command)
    }
}
