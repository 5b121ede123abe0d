//! Hints for command lines that follow the habits of etcdctl.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};

/// The rejected words, and the hint for them. A word comes with the commands that precede it; a leading `*` stands for
/// any commands, and a trailing one for any word that is not an option.
const HINTS: &[(&[&str], &str)] = &[
    (
        &["get"],
        "use `caucus kv get KEY`, or `caucus kv list PREFIX`",
    ),
    (&["put", "set", "kv set"], "use `caucus kv put KEY VALUE`"),
    (&["del", "delete", "rm"], "use `caucus kv del KEY`"),
    (
        &[
            "ls",
            "list",
            "kv get --prefix",
            "kv get --keys-only",
            "kv get --from-key",
            "kv get --limit",
            "kv get *",
            "kv list --prefix",
        ],
        "use `caucus kv list PREFIX`",
    ),
    (
        &["kv get --print-value-only"],
        "`caucus kv get KEY` prints only the value",
    ),
    (
        &["kv get --consistency", "kv list --consistency"],
        "use `--serializable`",
    ),
    (
        &["kv get --rev", "kv list --rev"],
        "use `--revision REVISION`",
    ),
    (&["kv del --prefix"], "use `caucus kv del --prefix PREFIX`"),
    (&["watch --prefix"], "use `caucus watch --prefix PREFIX`"),
    (&["watch --rev"], "use `caucus watch --from REVISION`"),
    (&["watch --prev-kv"], "use `caucus watch --previous`"),
    (
        &["member", "members"],
        "use `caucus node list`, `caucus join` or `caucus node remove NODE`",
    ),
    (
        &["status", "health", "endpoint", "alarm"],
        "use `caucus cluster status`, or `caucus ready`",
    ),
    (
        &["snapshot"],
        "use `caucus backup create DIR`, or `caucus import etcd --snapshot FILE` for a snapshot of etcd",
    ),
    (&["compaction"], "use `caucus compact REVISION`"),
    (
        &["defrag"],
        "Caucus needs no defragmentation; `caucus compact --keep 1h` discards history",
    ),
    (&["move-leader"], "use `caucus group transfer-leader`"),
    (
        &["make-mirror"],
        "use `caucus follow etcd`, or `caucus import etcd`",
    ),
    (&["check"], "use `caucus doctor`, or `caucus bench`"),
    (&["help"], "use `--help`, after any command"),
    (&["lease timetolive"], "use `caucus lease show LEASE`"),
    (&["locks"], "use `caucus lock --list`"),
    (&["elections"], "use `caucus elect --list`"),
    (&["lock *"], "use `caucus lock NAME -- COMMAND`"),
    (
        &["elect *"],
        "use `caucus elect NAME --value VALUE -- COMMAND`",
    ),
    (
        &["elect --listen", "elect -l"],
        "use `caucus elect NAME --observe`",
    ),
    (
        &["user passwd", "user set --new-user-password"],
        "use `caucus user set NAME --new-password-from FILE`",
    ),
    (
        &["user set --no-password"],
        "`caucus user set NAME` creates a user without a password",
    ),
    (
        &["user grant-role", "user revoke-role"],
        "use `caucus user set NAME --roles ROLE,ROLE` with all roles of the user",
    ),
    (
        &[
            "role add",
            "role grant-permission",
            "role revoke-permission",
        ],
        "use `caucus role set NAME --readwrite PREFIX` with all permissions of the role",
    ),
    (&["* -w", "* --write-out"], "use `-o json`"),
    (
        &["* --command-timeout", "* --dial-timeout"],
        "use `--timeout DURATION`",
    ),
];

/// Replaces clap's guesses with a hint, if there is one for the rejected word.
pub(crate) fn with_hint(
    mut error: clap::Error,
    root: &clap::Command,
    args: &[OsString],
) -> clap::Error {
    let rejected = match error.kind() {
        ErrorKind::InvalidSubcommand => error.get(ContextKind::InvalidSubcommand),
        ErrorKind::UnknownArgument | ErrorKind::InvalidValue => error.get(ContextKind::InvalidArg),
        _ => None,
    };
    let Some(ContextValue::String(rejected)) = rejected else {
        return error;
    };
    // An option that lacks its value appears with a placeholder.
    let word = rejected.split(' ').next().unwrap_or_default();
    let (mut command, mut path) = (root, String::new());
    for arg in args.iter().skip(1) {
        let Some(inner) = command.find_subcommand(arg) else {
            break;
        };
        command = inner;
        path.extend([inner.get_name(), " "]);
    }
    let mut forms = vec![format!("{path}{word}"), format!("* {word}")];
    forms.extend((!word.starts_with('-')).then(|| format!("{path}*")));
    let applies = |habits: &[&str]| forms.iter().any(|form| habits.contains(&form.as_str()));
    if let Some((_, hint)) = HINTS.iter().find(|(habits, _)| applies(habits)) {
        error.remove(ContextKind::SuggestedSubcommand);
        error.remove(ContextKind::SuggestedArg);
        error.insert(
            ContextKind::Suggested,
            ContextValue::StyledStrs(vec![(*hint).into()]),
        );
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_of(line: &str) -> String {
        let args = format!("caucus {line}");
        let parsed = crate::matches(args.split(' ').map(OsString::from));
        parsed.expect_err(line).to_string()
    }

    #[test]
    fn each_habit_receives_only_its_hint() {
        for (habits, hint) in HINTS {
            for habit in *habits {
                let line = habit.replace("* ", "kv list ").replace('*', "one two");
                let error = error_of(&line);
                assert!(
                    error.contains(hint) && error.matches("tip:").count() == 1,
                    "{line}: {error}"
                );
            }
        }
        assert!(error_of("--endpoints a member list").contains("`caucus node list`"));
        assert!(error_of("kv histroy a").contains("similar subcommand"));
    }

    #[test]
    fn hints_name_existing_commands_and_options() {
        let root = crate::cli::root();
        let quoted = HINTS.iter().flat_map(|(_, hint)| hint.split('`'));
        for line in quoted.filter_map(|text| text.strip_prefix("caucus ")) {
            let mut command = &root;
            for word in line.split(' ').take_while(|word| *word != "--") {
                if let Some(long) = word.strip_prefix("--") {
                    assert!(
                        command
                            .get_arguments()
                            .any(|it| it.get_long() == Some(long)),
                        "{line}"
                    );
                } else if command.has_subcommands() {
                    command = command.find_subcommand(word).expect(line);
                }
            }
        }
    }
}
