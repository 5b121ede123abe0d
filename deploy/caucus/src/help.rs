//! The top-level help, which lists the commands in groups.

use std::fmt::Write as _;

use clap::Command;

/// The heading of each group, and its commands.
const GROUPS: [(&str, &str); 8] = [
    ("Keys", "kv watch txn lease compact hold"),
    ("Coordination", "lock elect config service topic"),
    ("Running nodes", "dev init server join rejoin"),
    (
        "Monitoring and membership",
        "cluster ready doctor top events node group",
    ),
    (
        "Data placement",
        "ring vnode route rebalance split merge pin",
    ),
    (
        "Backup and migration",
        "backup restore recover import follow",
    ),
    ("Security", "credentials secret auth user role quota cert"),
    ("Tools", "context bench version completions"),
];

/// Replaces the flat list of commands. A command that no group names appears in the last one.
///
/// Programs read the commands from the lines between `Commands:` and the next blank line, so the groups stay within that block.
pub(crate) fn grouped(root: Command) -> Command {
    let (header, literal) = (
        root.get_styles().get_header(),
        root.get_styles().get_literal(),
    );
    let place = |command: &Command| {
        let places = GROUPS.iter().enumerate().filter_map(|(group, (_, names))| {
            Some((
                group,
                names
                    .split(' ')
                    .position(|name| name == command.get_name())?,
            ))
        });
        places.min().unwrap_or((GROUPS.len() - 1, usize::MAX))
    };
    let mut commands: Vec<_> = root
        .get_subcommands()
        .filter(|it| !it.is_hide_set())
        .collect();
    commands.sort_by_key(|command| place(command));
    let width = commands
        .iter()
        .map(|it| it.get_name().len())
        .max()
        .unwrap_or(0);
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    // Writing to a string cannot fail.
    _ = writeln!(template, "\n{header}Commands:{header:#}");
    for group in commands.chunk_by(|a, b| place(a).0 == place(b).0) {
        _ = writeln!(
            template,
            " {header}{}{header:#}",
            GROUPS[place(group[0]).0].0
        );
        for command in group {
            let (name, about) = (
                command.get_name(),
                command.get_about().cloned().unwrap_or_default(),
            );
            _ = writeln!(template, "  {literal}{name:width$}{literal:#}  {about}");
        }
    }
    _ = write!(
        template,
        "\n{header}Options:{header:#}\n{{options}}{{after-help}}"
    );
    root.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_is_listed_once_under_a_heading() {
        let mut root = crate::cli::root();
        let help = root.render_help().to_string();
        let (_, block) = help.split_once("\nCommands:\n").unwrap();
        let (block, _) = block.split_once("\n\n").unwrap();
        assert!(block.starts_with(" Keys\n  kv  "), "{help}");
        for name in GROUPS.iter().flat_map(|(_, names)| names.split(' ')) {
            assert!(root.find_subcommand(name).is_some(), "{name}");
        }
        for command in root.get_subcommands() {
            let listed = block
                .matches(&format!("\n  {}  ", command.get_name()))
                .count();
            assert_eq!(
                listed,
                usize::from(!command.is_hide_set()),
                "{}",
                command.get_name()
            );
        }
    }
}
