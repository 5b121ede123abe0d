//! Records the profile and the commit of the build. `SOURCE_COMMIT` supplies the commit outside a checkout.

use std::process::Command;

fn main() {
    record_profile();
    record_commit();
}

fn record_profile() {
    println!("cargo::rustc-check-cfg=cfg(development_profile)");
    if std::env::var("PROFILE").as_deref() != Ok("release") {
        println!("cargo::rustc-cfg=development_profile");
    } else if has_development_settings() {
        println!(
            "cargo::error=a production build must not use the scripts' development settings: run deploy/local/build, or \
             leave deploy/local/shell"
        );
    }
}

/// Whether the environment is the one that the scripts export for the development profile. Cargo applies it to all profiles.
fn has_development_settings() -> bool {
    variable("RUSTC_WORKSPACE_WRAPPER").ends_with("deploy/local/lib/rustc-wrapper.sh")
        || (variable("ROCKSDB_LIB_DIR").contains("/caucus/rocksdb-")
            && variable("AWS_LC_SYS_NO_JITTER_ENTROPY") == "1")
}

fn variable(name: &str) -> String {
    println!("cargo::rerun-if-env-changed={name}");
    std::env::var(name).unwrap_or_default()
}

fn record_commit() {
    let supplied = Some(variable("SOURCE_COMMIT"));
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
