//! Adds the connection and output options to each subcommand of a command.

use clap::builder::Resettable;
use clap::{ArgMatches, Args, Command, FromArgMatches, Subcommand};

use crate::client_args::ClientArgs;

/// One of the subcommands `C`, and the options `T`, which follow each subcommand's own options.
#[derive(Debug)]
pub struct Targeted<C, T = ClientArgs>(pub(crate) C, pub(crate) T);

impl<C: Subcommand, T: Args> Subcommand for Targeted<C, T> {
    fn augment_subcommands(parent: Command) -> Command {
        // The parent may have subcommands of other types too.
        let add = |command: Command| match C::has_subcommand(command.get_name()) {
            true => add_options::<T>(command),
            false => command,
        };
        C::augment_subcommands(parent).mut_subcommands(add)
    }

    fn augment_subcommands_for_update(parent: Command) -> Command {
        Self::augment_subcommands(parent)
    }

    fn has_subcommand(name: &str) -> bool {
        C::has_subcommand(name)
    }
}

fn add_options<T: Args>(command: Command) -> Command {
    if command.has_subcommands() {
        return command.mut_subcommands(add_options::<T>);
    }
    // The doc comment of `T` would replace the description of the command.
    let [about, long_about] = [command.get_about(), command.get_long_about()]
        .map(|text| text.cloned().map_or(Resettable::Reset, Resettable::Value));
    T::augment_args(command).about(about).long_about(long_about)
}

impl<C: Subcommand, T: Args> FromArgMatches for Targeted<C, T> {
    fn from_arg_matches(mut matches: &ArgMatches) -> Result<Self, clap::Error> {
        let command = C::from_arg_matches(matches)?;
        while let Some((_, inner)) = matches.subcommand() {
            matches = inner;
        }
        Ok(Targeted(command, T::from_arg_matches(matches)?))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Subcommand)]
    enum Outer {
        #[command(subcommand)]
        Nested(Inner),
    }

    #[derive(Debug, Subcommand)]
    enum Inner {
        /// Show a key.
        Get { key: String },
    }

    /// The shared options.
    #[derive(Debug, Args)]
    struct Options {
        #[arg(long)]
        timeout: u64,
    }

    #[test]
    fn only_the_own_leaf_commands_receive_the_options() {
        let root = Command::new("caucus").subcommand(Command::new("other"));
        let root = Targeted::<Outer, Options>::augment_subcommands(root);
        let [other, nested] = ["other", "nested"].map(|name| root.find_subcommand(name).unwrap());
        assert_eq!(
            other.get_arguments().chain(nested.get_arguments()).count(),
            0
        );
        let about = nested.find_subcommand("get").unwrap().get_about();
        assert_eq!(about.unwrap().to_string(), "Show a key");

        let line = ["caucus", "nested", "get", "/a", "--timeout", "3"];
        let matches = root.try_get_matches_from(line).unwrap();
        let Targeted(Outer::Nested(Inner::Get { key }), Options { timeout }) =
            Targeted::<Outer, Options>::from_arg_matches(&matches).unwrap();
        assert_eq!((key.as_str(), timeout), ("/a", 3));
    }
}
