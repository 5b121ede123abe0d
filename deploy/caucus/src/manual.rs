//! Shell completions and man pages.

use std::fs;
use std::path::Path;

use caucus_cli::fatal::Fatal;
use caucus_cli::output::print_bytes;
use clap::CommandFactory as _;

use crate::cli::Cli;

/// Prints a completion script.
pub(crate) fn completions(shell: clap_complete::Shell) -> Result<(), Fatal> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "caucus", &mut script);
    print_bytes(&script)
}

/// Writes a man page for each command.
pub(crate) fn pages(dir: &Path) -> Result<(), Fatal> {
    let written =
        fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(Cli::command(), dir));
    written.map_err(|error| Fatal::failed(format!("{}: {error}", dir.display())))
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;
    use crate::arguments::arranged;

    /// Splits an example into arguments as a shell would, up to a pipe, a redirection or a trailing remark.
    fn split_args(line: &str) -> Vec<OsString> {
        let (mut args, mut word, mut quote) = (Vec::new(), String::new(), None);
        for c in line.split("   ").next().unwrap_or_default().chars() {
            match (quote, c) {
                (Some(open), c) if open == c => quote = None,
                (None, '\'' | '"') => quote = Some(c),
                (None, '|' | ';' | '<' | '>' | ')') => break,
                (None, ' ') => args.push(std::mem::take(&mut word)),
                (_, c) => word.push(c),
            }
        }
        args.push(word);
        let args = args.into_iter().filter(|word| !word.is_empty());
        args.map(OsString::from).collect()
    }

    /// Parses the examples of a command and its subcommands. Each example is an indented line in the text after the
    /// options.
    fn check(command: &clap::Command, checked: &mut usize) {
        let text = command.get_after_help().map(ToString::to_string);
        for line in text.unwrap_or_default().lines() {
            let example = line
                .strip_prefix("  ")
                .and_then(|line| line.find("caucus ").map(|at| &line[at..]));
            let Some(example) = example else { continue };
            let args = arranged(&Cli::command(), split_args(example));
            if let Err(error) = Cli::command().try_get_matches_from(args) {
                panic!("{example}: {error}");
            }
            *checked += 1;
        }
        command
            .get_subcommands()
            .for_each(|inner| check(inner, checked));
    }

    #[test]
    fn help_examples_parse() {
        let mut checked = 0;
        check(&Cli::command(), &mut checked);
        assert!(checked > 40, "{checked}");
    }
}
