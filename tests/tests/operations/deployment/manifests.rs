//! The Docker Compose and Kubernetes manifests. `tests/suites/helm/lint` validates them against their schemas; these tests
//! check what a schema cannot.

use std::path::Path;
use std::process::Command;

use caucus_tests::process::{command, finish, run};
use caucus_tests::{programs, report_skip};
use serde_json::Value;

use super::{deployed, plain, text};

pub(super) fn read(path: &str) -> Value {
    let read = serde_saphyr::from_str(&text(&deployed(path)));
    read.unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Returns the items of a list or the values of an object.
pub(super) fn items(value: &Value) -> Vec<&Value> {
    match value {
        Value::Array(items) => items.iter().collect(),
        Value::Object(fields) => fields.values().collect(),
        other => panic!("not a list or an object: {other}"),
    }
}

pub(super) fn word(value: &Value) -> &str {
    value
        .as_str()
        .unwrap_or_else(|| panic!("not a string: {value}"))
}

/// Prometheus finds its files where Compose mounts them, and the files are valid.
#[test]
fn compose_mounts_existing_files() {
    let compose = read("docker/compose.yml");
    let dir = tempfile::tempdir().expect("failed to create a temporary directory");
    let mut brought = 0;
    for service in items(&compose["services"]) {
        for volume in items(&service["volumes"]) {
            let Some((file, place)) = word(volume).split_once(':') else {
                panic!("{volume}");
            };
            if !file.starts_with('.') {
                continue;
            }
            let file = deployed("docker").join(file);
            assert!(file.exists(), "{volume}");
            brought += 1;
            if let Some(name) = place.strip_prefix("/etc/prometheus/") {
                let name = name.trim_end_matches(":ro");
                std::fs::copy(file, dir.path().join(name)).expect("failed to copy the file");
            }
        }
    }
    assert!(brought > 5, "{brought}");
    if let Err(why) = programs::require(&["promtool"]) {
        return report_skip(&why);
    }
    let mut promtool = Command::new("promtool");
    promtool.args(["check", "config", plain(&dir.path().join("prometheus.yml"))]);
    finish(&mut promtool).succeeds();
}

/// Returns the value of an environment variable in a pod, with references to earlier variables expanded.
fn value(variable: &Value, pod: u32, before: &[(String, String)]) -> String {
    if variable["valueFrom"]["resourceFieldRef"]["resource"] == "requests.memory" {
        let container = container();
        let mib = word(&container["resources"]["requests"]["memory"]).strip_suffix("Mi");
        let mib: u64 = mib.and_then(|mib| mib.parse().ok()).expect("a size in Mi");
        return (mib << 20).to_string();
    }
    let from = &variable["valueFrom"]["fieldRef"]["fieldPath"];
    match from.as_str() {
        Some("metadata.name") => format!("caucus-{pod}"),
        Some("metadata.namespace") => "default".to_owned(),
        Some("metadata.labels['apps.kubernetes.io/pod-index']") => pod.to_string(),
        Some("metadata.labels['topology.kubernetes.io/zone']") => String::new(),
        Some(other) => panic!("unsupported downward API field {other}"),
        None => {
            let fill = |text: String, (name, value): &(String, String)| {
                text.replace(&format!("$({name})"), value)
            };
            before
                .iter()
                .fold(word(&variable["value"]).to_owned(), fill)
        }
    }
}

fn container() -> Value {
    read("kubernetes/statefulset.yaml")["spec"]["template"]["spec"]["containers"][0].take()
}

/// Returns the environment that the StatefulSet gives a pod, without its optional ConfigMap. `secret` stands for the Secret's volume.
pub(super) fn pod_environment(pod: u32, secret: &Path) -> Vec<(String, String)> {
    let mut variables: Vec<(String, String)> = Vec::new();
    for variable in items(&container()["env"]) {
        if variable["valueFrom"]["configMapKeyRef"]["optional"] != true {
            let value = value(variable, pod, &variables);
            let value = value.replace("/run/caucus/cluster-secret", plain(secret));
            variables.push((word(&variable["name"]).to_owned(), value));
        }
    }
    variables
}

/// Writes the file of the pods' Secret to a directory, with the command of the manual.
pub(super) fn create_secret(dir: &Path) {
    let hosts = "caucus-1.caucus-nodes,caucus-2.caucus-nodes,caucus-3.caucus-nodes";
    let file = dir.join("cluster.secret");
    run(&["init", hosts, "--no-context", "--file", plain(&file)]).succeeds();
}

/// Returns the arguments of the init container, with this pod index, and those of the preStop hook.
pub(super) fn pod_hooks(pod: u32) -> [String; 2] {
    let spec = read("kubernetes/statefulset.yaml")["spec"]["template"]["spec"].take();
    let line = |list: &Value| Vec::from_iter(items(list).into_iter().map(word)).join(" ");
    let init = line(&spec["initContainers"][0]["args"]);
    let stop = line(&spec["containers"][0]["lifecycle"]["preStop"]["exec"]["command"]);
    let stop = stop
        .strip_prefix("caucus ")
        .expect("the hook needs no shell");
    [
        init.replace("$(POD_INDEX)", &pod.to_string()),
        stop.to_owned(),
    ]
}

fn pod_config(pod: u32) -> toml::Table {
    let dir = tempfile::tempdir().expect("failed to create a temporary directory");
    create_secret(dir.path());
    let checked = finish(command("config check").envs(pod_environment(pod, dir.path())));
    assert_eq!(checked.stderr, "");
    checked.succeeds().parse().expect("the output is TOML")
}

#[test]
fn pods_request_their_index_as_node_id_without_a_shell() {
    assert_eq!(container()["command"], Value::Null);
    for pod in 1..=4 {
        assert_eq!(pod_config(pod)["node"]["id"].as_integer(), Some(pod.into()));
    }
}

#[test]
fn pods_are_secure_and_know_the_names_of_their_service() {
    let config = pod_config(4);
    assert_eq!(config["tls"]["peers"].as_str(), Some("only"));
    let security = &config["security"];
    for exception in ["open", "anonymous_networks"] {
        assert_eq!(security[exception].as_array(), Some(&Vec::new()));
    }
    assert_eq!(security["plaintext_clients"].as_bool(), Some(false));
    let names = security["host_names"].as_array().expect("a list");
    assert!(names.contains(&"caucus.default.svc".into()), "{names:?}");
}

#[test]
fn production_configurations_set_a_retention() {
    let pod = pod_config(1);
    assert_eq!(pod["node"]["memory_bytes"].as_integer(), Some(512 << 20));
    let package = text(&deployed("systemd/caucus.toml"));
    let package: toml::Table = package.parse().expect("the file is TOML");
    for config in [pod, package] {
        assert_eq!(config["history"]["keep_seconds"].as_integer(), Some(14_400));
    }
    let compose = read("docker/compose.yml");
    assert_eq!(
        compose["x-settings"]["CAUCUS_HISTORY_KEEP_SECONDS"],
        "14400"
    );
}

/// The kubelet has no client certificate, so it cannot probe a client port with mutual TLS.
#[test]
fn probes_use_the_plain_probe_port() {
    let (container, config) = (container(), pod_config(1));
    for (probe, path) in [("readinessProbe", "/readyz"), ("livenessProbe", "/livez")] {
        let request = &container[probe]["httpGet"];
        assert_eq!(request["path"], path);
        let mut ports = items(&container["ports"]).into_iter();
        let port = ports.find(|port| port["name"] == request["port"]);
        let address = format!("[::]:{}", port.expect("a named port")["containerPort"]);
        assert_eq!(config["listen"]["probes"].as_str(), Some(&address[..]));
    }
}

/// The S3 client does not start without root certificates.
#[test]
fn the_image_and_the_package_install_root_certificates() {
    for (file, start) in [
        ("docker/Dockerfile", "RUN apt-get"),
        ("debian/control", "Depends:"),
    ] {
        let text = text(&deployed(file));
        let line = text.lines().rfind(|line| line.starts_with(start));
        assert!(
            line.is_some_and(|line| line.contains(" ca-certificates")),
            "{file}"
        );
    }
}

#[test]
fn kustomization_lists_all_files_and_this_release() {
    let kustomization = read("kubernetes/kustomization.yaml");
    let mut named: Vec<&str> = items(&kustomization["resources"])
        .into_iter()
        .map(word)
        .collect();
    named.push("kustomization.yaml");
    named.sort_unstable();
    let files = std::fs::read_dir(deployed("kubernetes")).expect("the directory exists");
    let files = files.map(|file| file.expect("a file").file_name().into_string());
    let mut files: Vec<String> = files
        .map(|name| name.expect("the file name is valid UTF-8"))
        .collect();
    files.sort_unstable();
    assert_eq!(files, named);
    assert_eq!(
        kustomization["images"][0]["newTag"],
        env!("CARGO_PKG_VERSION")
    );
}
