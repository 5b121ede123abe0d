//! `caucus-planted`: `caucus` for tests, with the bug and the fail points that the environment selects.

use std::process::ExitCode;

fn main() -> ExitCode {
    if let Err(why) = caucus_planted::enable_from_environment() {
        eprintln!("error: {why}");
        return ExitCode::from(2);
    }
    caucus::main()
}
