//! What shells and `man` know of the command line.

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

/// Writes a page for each command.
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

    /// The words of an example up to a pipe, a redirection or a remark behind it, as a shell takes them.
    fn words(line: &str) -> Vec<OsString> {
        let (mut words, mut word, mut quote) = (Vec::new(), String::new(), None);
        for c in line.split("   ").next().unwrap_or_default().chars() {
            match (quote, c) {
                (Some(open), c) if open == c => quote = None,
                (None, '\'' | '"') => quote = Some(c),
                (None, '|' | ';' | '<' | '>' | ')') => break,
                (None, ' ') => words.push(std::mem::take(&mut word)),
                (_, c) => word.push(c),
            }
        }
        words.push(word);
        let words = words.into_iter().filter(|word| !word.is_empty());
        words.map(OsString::from).collect()
    }

    /// Examples stand behind the options, each on a line of its own, further in than the text.
    fn check(command: &clap::Command, checked: &mut usize) {
        let text = command.get_after_help().map(ToString::to_string);
        for line in text.unwrap_or_default().lines() {
            let example = line
                .strip_prefix("  ")
                .and_then(|line| line.find("caucus ").map(|at| &line[at..]));
            let Some(example) = example else { continue };
            let words = arranged(&Cli::command(), words(example));
            if let Err(error) = Cli::command().try_get_matches_from(words) {
                panic!("{example}: {error}");
            }
            *checked += 1;
        }
        command
            .get_subcommands()
            .for_each(|inner| check(inner, checked));
    }

    #[test]
    fn examples_can_be_typed() {
        let mut checked = 0;
        check(&Cli::command(), &mut checked);
        assert!(checked > 40, "{checked}");
    }
}
