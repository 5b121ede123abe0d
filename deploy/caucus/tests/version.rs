//! `caucus version`. The cluster tests build this test, so that cargo brings the programs up to date.

use std::process::Command;

#[test]
fn a_development_build_identifies_itself() {
    let output = Command::new(env!("CARGO_BIN_EXE_caucus"))
        .arg("version")
        .output();
    let output = output.expect("the program starts");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.starts_with("release: "), "{output:?}");
    assert!(
        text.ends_with("\nbuild: development, not for production\n"),
        "{text}"
    );
}
