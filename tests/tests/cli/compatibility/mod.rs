//! Released command-line options remain available on the same commands.

use caucus_tests::process::run;

/// The options of the previous release that this one keeps, with one command and option per line.
const OPTIONS: &str = include_str!("options.txt");

#[test]
fn every_option_is_in_the_help_of_its_command() {
    let promised: Vec<(&str, &str)> = OPTIONS
        .lines()
        .filter_map(|line| match line.rsplit_once(' ') {
            Some((command, option)) if option.starts_with("--") => Some((command, option)),
            _ if line.starts_with("--") => Some(("", line)),
            // The line names a command without an option.
            _ => None,
        })
        .collect();
    assert!(promised.len() > 300, "{}", promised.len());
    for of_one in promised.chunk_by(|a, b| a.0 == b.0) {
        let command = of_one[0].0;
        let args: Vec<&str> = command.split_whitespace().chain(["--help"]).collect();
        let help = run(&args).stdout;
        for (_, option) in of_one {
            let shown = help.lines().any(|line| {
                let mut args = line.split_whitespace();
                // `-o, --output <OUTPUT>` or `--reserve[=<DURATION>]`
                let name = args.find(|word| !word.ends_with(','));
                name.and_then(|name| name.split('[').next()) == Some(option)
            });
            assert!(shown, "`caucus {command}` has no {option}:\n{help}");
        }
    }
}
