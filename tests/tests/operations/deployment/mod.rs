//! Deployment artifacts: the systemd integration, the Debian package, shell completions and the manifests.

mod compose;
mod hooks;
mod manifests;
mod package;
mod package_scripts;
mod pods;
mod supervisor;

use std::path::{Path, PathBuf};
use std::process::Command;

use caucus_tests::process::{finish, regular, run};
use caucus_tests::sources;

fn deployed(path: &str) -> PathBuf {
    sources::root().join("deploy").join(path)
}

fn text(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn plain(path: &Path) -> &str {
    path.to_str().expect("the path is valid UTF-8")
}

/// Returns the configuration of a single-node cluster, or of the first of three nodes.
fn config(data: &Path, port: u16, founders: u16) -> String {
    let peer = |id| {
        format!(
            "{{ id = {id}, peer = \"127.0.0.1:{}\" }}",
            port + 10 * id - 9
        )
    };
    let members: Vec<String> = (1..=founders).map(peer).collect();
    format!(
        "[node]\nid = 1\ndata_dir = {data:?}\n\
         [listen]\nclient = \"127.0.0.1:{port}\"\npeer = \"127.0.0.1:{}\"\n\
         [cluster]\ninitial_nodes = {founders}\nreplication = {founders}\ninitial_placement = [{}]\n",
        port + 1,
        members.join(", "),
    )
}

fn is_ready(port: u16) -> bool {
    let endpoint = format!("127.0.0.1:{port}");
    run(&["ready", "--endpoints", &endpoint]).code == Some(0)
}

#[test]
fn shell_completion_and_man_pages_are_generated() {
    let complete = "source <(\"$0\" completions bash); COMP_WORDS=(caucus kv hi) COMP_CWORD=2; \
                    _caucus caucus hi kv; echo \"${COMPREPLY[@]}\"";
    let mut bash = Command::new("bash");
    let completed = finish(bash.args(["-c", complete]).arg(regular())).succeeds();
    assert_eq!(completed.trim(), "history");
    let dir = tempfile::tempdir().expect("failed to create a temporary directory");
    run(&["man", plain(dir.path())]).succeeds();
    let page = text(&dir.path().join("caucus-kv-history.1"));
    assert!(page.contains("caucus kv history /config/limit"), "{page}");
    assert!(!dir.path().join("caucus-man.1").exists());
}
