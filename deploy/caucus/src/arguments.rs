//! Options that may appear before or after the subcommand.
//!
//! `caucus --endpoints URL kv get KEY` is parsed as `caucus kv get --endpoints URL KEY`. Each command therefore accepts
//! only its own options, in either position.

use std::ffi::OsString;

/// The options that all client commands share.
const LONG: [&str; 11] = [
    "--context",
    "--endpoints",
    "--timeout",
    "--output",
    "--secret",
    "--cacert",
    "--cert",
    "--key",
    "--tls-key",
    "--user",
    "--password",
];
const SHORT: &str = "-o";
/// The shared option that has no value.
const FLAG: &str = "--wait-for-cluster";

/// Returns the command line with the options that precede the subcommand moved after it.
pub(crate) fn arranged(
    root: &clap::Command,
    args: impl IntoIterator<Item = OsString>,
) -> Vec<OsString> {
    let mut args = args.into_iter().peekable();
    let mut verbs: Vec<OsString> = args.next().into_iter().collect();
    let mut moved = Vec::new();
    let mut command = root;
    while command.has_subcommands()
        && let Some(word) = args.peek().and_then(|word| word.to_str())
    {
        if let Some(length) = option(word) {
            moved.push(Vec::from_iter(args.by_ref().take(length)));
        } else if let Some(inner) = command.find_subcommand(word) {
            command = inner;
            verbs.extend(args.next());
        } else {
            break;
        }
    }
    // Without a leaf subcommand the options are dropped, so that clap reports the missing subcommand.
    if !command.has_subcommands() {
        name_tls_key(command, &mut moved);
        verbs.extend(moved.into_iter().flatten());
    }
    verbs.extend(args);
    verbs
}

/// Keeps `caucus --cert FILE --key FILE COMMAND` working for a command that has its own `--key`.
fn name_tls_key(command: &clap::Command, options: &mut [Vec<OsString>]) {
    let is = |option: &[OsString], name: &str| {
        option[0].to_string_lossy().split('=').next() == Some(name)
    };
    let has_own_key = command
        .get_arguments()
        .any(|it| it.get_long() == Some("tls-key"));
    if has_own_key && options.iter().any(|option| is(option, "--cert")) {
        for option in options.iter_mut().filter(|option| is(option, "--key")) {
            option[0] = option[0]
                .to_string_lossy()
                .replacen("--key", "--tls-key", 1)
                .into();
        }
    }
}

/// Returns the number of arguments that a shared option occupies with its value, or `None` for any other argument.
fn option(word: &str) -> Option<usize> {
    if LONG.contains(&word) || word == SHORT {
        return Some(2);
    }
    let name = word.split_once('=').map(|(name, _)| name);
    let is_whole = name.is_some_and(|name| LONG.contains(&name)) || word.starts_with(SHORT);
    (is_whole || word == FLAG).then_some(1)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    fn arrange(line: &str) -> String {
        let args = arranged(&Cli::command(), line.split(' ').map(OsString::from));
        let args: Vec<_> = args.iter().map(|word| word.to_string_lossy()).collect();
        args.join(" ")
    }

    #[test]
    fn options_are_moved_after_the_subcommand() {
        for (typed, read) in [
            (
                "caucus --endpoints a kv get k",
                "caucus kv get --endpoints a k",
            ),
            (
                "caucus kv --endpoints=a -o json get k",
                "caucus kv get --endpoints=a -o json k",
            ),
            (
                "caucus -ojson --timeout 3 cluster",
                "caucus cluster -ojson --timeout 3",
            ),
            (
                "caucus kv get k --endpoints a",
                "caucus kv get k --endpoints a",
            ),
            (
                "caucus -o json lock l -- kv -o x",
                "caucus lock -o json l -- kv -o x",
            ),
            (
                "caucus --cert c --key k ring show --key /a",
                "caucus ring show --cert c --tls-key k --key /a",
            ),
            (
                "caucus --cert=c --key=k topic publish",
                "caucus topic publish --cert=c --tls-key=k",
            ),
            ("caucus --key /a ring show", "caucus ring show --key /a"),
            ("caucus --endpoints a kv", "caucus kv"),
            ("caucus --endpoints a kv --help", "caucus kv --help"),
            ("caucus --endpoints a server", "caucus server --endpoints a"),
            ("caucus --version", "caucus --version"),
            ("caucus --endpoints", "caucus"),
        ] {
            assert_eq!(arrange(typed), read);
        }
    }
}
