//! `caucus-planted`: `caucus` for tests, with the bug, the fail points and the pauses that the environment selects.

mod pauses;

use std::process::ExitCode;

fn main() -> ExitCode {
    let enabled = caucus_planted::enable_from_environment();
    if let Err(why) = enabled.and_then(|_| pauses::enable_from_environment()) {
        caucus_cli::notice!("error: {why}");
        return ExitCode::from(2);
    }
    caucus::main()
}
