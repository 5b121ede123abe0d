//! The objects of the pod's namespace, through the Kubernetes API and the pod's ServiceAccount.

use std::path::Path;
use std::time::Duration;

use caucus_cli::fatal::Fatal;
use caucus_process::text;
use reqwest::{Certificate, Method, StatusCode};
use serde_json::Value;

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const TIMEOUT: Duration = Duration::from_secs(30);

/// A kind of object: the path of its API group, and its plural name.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ResourceKind(&'static str, &'static str);

pub(crate) const CLAIMS: ResourceKind = ResourceKind("api/v1", "persistentvolumeclaims");
pub(crate) const CONFIG_MAPS: ResourceKind = ResourceKind("api/v1", "configmaps");
pub(crate) const SECRETS: ResourceKind = ResourceKind("api/v1", "secrets");
pub(crate) const STATEFUL_SETS: ResourceKind = ResourceKind("apis/apps/v1", "statefulsets");

/// The namespace of this pod.
pub(crate) struct Namespace {
    pub(crate) name: String,
    server: String,
    client: reqwest::Client,
}

fn read(file: &str) -> Result<String, Fatal> {
    text::read(&Path::new(SERVICE_ACCOUNT).join(file))
}

impl Namespace {
    pub(crate) fn of_pod() -> Result<Namespace, Fatal> {
        let variable = |name: &str| {
            std::env::var(name)
                .map_err(|_| Fatal::setup(format!("{name} is not set; this hook runs in a pod")))
        };
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let host = if host.contains(':') {
            format!("[{host}]")
        } else {
            host
        };
        let roots =
            Certificate::from_pem_bundle(read("ca.crt")?.as_bytes()).map_err(Fatal::setup)?;
        let builder = reqwest::Client::builder().tls_certs_only(roots);
        let client = builder.no_proxy().timeout(TIMEOUT).build();
        Ok(Namespace {
            name: read("namespace")?.trim().to_owned(),
            server: format!("https://{host}:{}", variable("KUBERNETES_SERVICE_PORT")?),
            client: client.map_err(Fatal::setup)?,
        })
    }

    /// Returns `None` if the object does not exist.
    pub(crate) async fn get(&self, kind: ResourceKind, name: &str) -> Result<Option<Value>, Fatal> {
        self.send(Method::GET, kind, name, None).await
    }

    /// Fails if the object exists.
    pub(crate) async fn create(&self, kind: ResourceKind, object: &Value) -> Result<(), Fatal> {
        self.send(Method::POST, kind, "", Some(object))
            .await
            .map(drop)
    }

    /// Sets the fields of `patch`, and keeps all others.
    pub(crate) async fn patch(
        &self,
        kind: ResourceKind,
        name: &str,
        patch: &Value,
    ) -> Result<(), Fatal> {
        self.send(Method::PATCH, kind, name, Some(patch))
            .await
            .map(drop)
    }

    async fn send(
        &self,
        method: Method,
        kind: ResourceKind,
        name: &str,
        body: Option<&Value>,
    ) -> Result<Option<Value>, Fatal> {
        let ResourceKind(group, plural) = kind;
        let url = format!(
            "{}/{group}/namespaces/{}/{plural}/{name}",
            self.server, self.name
        );
        let url = url.trim_end_matches('/');
        let failed = |cause: String| Fatal::failed(format!("{method} {url}: {cause}"));
        let unreachable = |error: reqwest::Error| failed(caucus_tls::root_cause(&error));
        // The kubelet replaces the token while a hook waits.
        let mut request = self
            .client
            .request(method.clone(), url)
            .bearer_auth(read("token")?.trim());
        if let Some(body) = body {
            let format = if method == Method::PATCH {
                "application/merge-patch+json"
            } else {
                "application/json"
            };
            request = request
                .header("content-type", format)
                .body(body.to_string());
        }
        let response = request.send().await.map_err(unreachable)?;
        let status = response.status();
        if status == StatusCode::NOT_FOUND && method == Method::GET {
            return Ok(None);
        }
        let bytes = response.bytes().await.map_err(unreachable)?;
        let object: Value =
            serde_json::from_slice(&bytes).map_err(|error| failed(format!("{status}: {error}")))?;
        if !status.is_success() {
            return Err(failed(format!("{status}: {}", object["message"])));
        }
        Ok(Some(object))
    }
}
