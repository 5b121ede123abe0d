//! The `caucus` binary.

fn main() -> std::process::ExitCode {
    caucus::main()
}
