//! Builds the test binaries, and lists their tests.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde::Deserialize;

use crate::Options;
use crate::execution::TestJob;
use crate::schedule::TestBuild;

/// The message with which cargo reports a compiled target.
#[derive(Deserialize)]
struct Artifact {
    executable: PathBuf,
    manifest_path: PathBuf,
    target: Target,
    profile: Profile,
}

#[derive(Deserialize)]
struct Target {
    name: String,
}

#[derive(Deserialize)]
struct Profile {
    test: bool,
}

/// Runs the builds in order, and passes the tests of each binary to `submit` as soon as the binary is ready.
pub(crate) fn build(
    builds: &[TestBuild],
    options: &Options,
    submit: &mut impl FnMut(Vec<TestJob>),
) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    for build in builds {
        let mut cargo = options.priority(build.low_priority).command("cargo");
        cargo.args(build.cargo.split(' ')).args(&options.cargo);
        cargo.args(["--quiet", "--message-format=json-render-diagnostics"]);
        let cargo = cargo.stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
        let mut cargo = cargo.map_err(|error| format!("cannot start cargo: {error}"))?;
        let messages = BufReader::new(cargo.stdout.take().expect("stdout is piped")).lines();
        let artifacts = messages.map_while(Result::ok);
        let listed = artifacts
            .filter_map(|line| serde_json::from_str::<Artifact>(&line).ok())
            .filter(|artifact| artifact.profile.test && seen.insert(artifact.executable.clone()))
            .map(|artifact| artifact.tests().map(&mut *submit))
            // Cargo needs a reader until it exits.
            .fold(Ok(()), Result::and);
        if !cargo.wait().is_ok_and(|status| status.success()) {
            return Err("the build of the tests failed".to_owned());
        }
        listed?;
    }
    Ok(())
}

impl Artifact {
    /// Returns a job for each test that is not ignored.
    fn tests(&self) -> Result<Vec<TestJob>, String> {
        let ignored = self.list(&["--ignored"])?;
        let tests = self.list(&[])?.into_iter();
        let tests = tests
            .filter(|test| !ignored.contains(test))
            .map(|test| TestJob {
                name: format!("{} {test}", self.target.name.replace('-', "_")),
                program: self.executable.clone(),
                arguments: vec!["--exact".to_owned(), test, "--nocapture".to_owned()],
                package: self.manifest_path.parent().map(PathBuf::from),
                uses_cargo: false,
                round: None,
            });
        Ok(tests.collect())
    }

    fn list(&self, options: &[&str]) -> Result<Vec<String>, String> {
        let mut command = Command::new(&self.executable);
        let output = command
            .args(["--list", "--format", "terse"])
            .args(options)
            .output();
        let output = output.ok().filter(|output| output.status.success());
        let output = output
            .ok_or_else(|| format!("cannot list the tests of {}", self.executable.display()))?;
        let text = String::from_utf8_lossy(&output.stdout);
        let names = text.lines().filter_map(|line| line.strip_suffix(": test"));
        Ok(names.map(str::to_owned).collect())
    }
}
