//! `caucus-check FILE...` checks saved histories. The exit code is 0 if all are valid, 1 on a violation, and 2 if a
//! file cannot be read or parsed.

use std::process::ExitCode;

use caucus_history::{History, check};

fn main() -> ExitCode {
    let mut code = 0;
    let files: Vec<String> = std::env::args().skip(1).collect();
    if files.is_empty() {
        eprintln!("usage: caucus-check FILE...");
        return ExitCode::from(2);
    }
    for file in files {
        code = code.max(one(&file));
    }
    ExitCode::from(code)
}

fn one(file: &str) -> u8 {
    let history = std::fs::read_to_string(file).map_err(|error| error.to_string());
    let history = history.and_then(|text| History::parse(&text).map_err(|error| error.to_string()));
    let history = match history {
        Ok(history) => history,
        Err(error) => {
            eprintln!("{file}: {error}");
            return 2;
        }
    };
    let checked = check(&history);
    println!(
        "{file}: {} lines, {} responses checked, {} indeterminate writes took effect, {} violations",
        history.lines.len(),
        checked.responses,
        checked.placed,
        checked.violations.len()
    );
    for violation in &checked.violations {
        println!("{file}: {violation}");
    }
    u8::from(!checked.violations.is_empty())
}
