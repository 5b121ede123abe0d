//! Finds the commit that the binary is built from. `SOURCE_COMMIT` supplies it for a build outside a checkout.

use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=SOURCE_COMMIT");
    let supplied = std::env::var("SOURCE_COMMIT").ok();
    let commit = supplied.filter(|commit| !commit.is_empty()).or_else(head);
    let commit = commit.unwrap_or_else(|| "unknown".to_owned());
    let commit: String = commit.chars().take(12).collect();
    println!("cargo::rustc-env=SOURCE_COMMIT={commit}");
}

fn head() -> Option<String> {
    // The sources may have been unpacked inside another project's checkout.
    git(&["ls-files", "--error-unmatch", "Cargo.toml"])?;
    // A checkout changes `HEAD`, and a commit extends its log. A missing file would rerun the script in every build.
    for name in ["HEAD", "logs/HEAD"] {
        let file = git(&["rev-parse", "--git-path", name])?;
        if std::path::Path::new(&file).exists() {
            println!("cargo::rerun-if-changed={file}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
