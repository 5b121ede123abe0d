//! The service registry: registration, discovery and watches.
//!
//! ```no_run
//! # async fn example(client: caucus_sdk::Client) -> Result<(), caucus_sdk::Error> {
//! use caucus_sdk::services::{InstanceFilter, ServiceRegister};
//!
//! let instance = ServiceRegister {
//!     address: "10.0.0.7".to_owned(),
//!     port: 8080,
//!     ..ServiceRegister::default()
//! };
//! let registration = client.services().register("web", "one", instance).await?;
//!
//! let filter = InstanceFilter { healthy: true, tag: None };
//! for found in client.services().serializable(true).instances("db", &filter).await? {
//!     println!("{}:{}", found.address, found.port);
//! }
//!
//! registration.deregister().await?;
//! # Ok(()) }
//! ```

mod instance;
mod owner;
mod registration;
mod watch;

pub use caucus_http_types::Json;
use caucus_http_types::names::ServiceNames;
use caucus_http_types::services::Instances;
pub use caucus_http_types::services::{
    Instance, InstanceCheck, InstanceStatus, ServiceCheck, ServiceRegister, ServiceStatus,
};
use hyper::Method;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

pub use self::instance::InstanceClient;
pub use self::registration::{RegistrationState, ServiceRegistration};
pub use self::watch::InstanceWatch;
use crate::{ApiRequest, Client, Error, encoded};

const SERIALIZABLE: &str = "consistency=serializable";

impl Client {
    /// Returns a client of the service registry.
    pub fn services(&self) -> ServiceClient {
        ServiceClient {
            client: self.clone(),
            is_serializable: false,
        }
    }
}

/// A client of the service registry. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ServiceClient {
    client: Client,
    is_serializable: bool,
}

/// Selects the instances of a listing. The default selects all.
#[derive(Debug, Clone, Default)]
pub struct InstanceFilter {
    /// Whether the listing omits critical instances.
    pub healthy: bool,
    /// The tag that an instance must have.
    pub tag: Option<String>,
}

impl ServiceClient {
    /// Chooses the consistency of listings and watches. A serializable read needs no quorum, and may be stale.
    #[must_use]
    pub fn serializable(mut self, is_serializable: bool) -> ServiceClient {
        self.is_serializable = is_serializable;
        self
    }

    /// Registers an instance, and keeps it registered. The registration replaces any other one with this ID.
    pub async fn register(
        &self,
        service: &str,
        id: &str,
        instance: ServiceRegister,
    ) -> Result<ServiceRegistration, Error> {
        ServiceRegistration::open(self.instance(service, id), instance).await
    }

    /// Like [`register`](Self::register), but returns at once, so that a program can start during an outage.
    /// [`ServiceRegistration::changed`] reports the outcome. The caller must be within a Tokio runtime.
    pub fn register_in_background(
        &self,
        service: &str,
        id: &str,
        instance: ServiceRegister,
    ) -> ServiceRegistration {
        ServiceRegistration::open_in_background(self.instance(service, id), instance)
    }

    /// Returns a client for single requests about an instance, such as an operator's.
    pub fn instance(&self, service: &str, id: &str) -> InstanceClient {
        let path = format!("{}/{}", service_path(service), encoded(id));
        InstanceClient::new(self.client.clone(), path)
    }

    /// Lists the names of all services.
    pub async fn names(&self) -> Result<Vec<String>, Error> {
        let mut names: Vec<String> = Vec::new();
        loop {
            let after = names.last().map(|name| format!("after={}", encoded(name)));
            let page: ServiceNames = self.read("/v1/services", Vec::from_iter(after)).await?;
            let is_last = page.services.is_empty() || !page.more;
            names.extend(page.services);
            if is_last {
                return Ok(names);
            }
        }
    }

    /// Lists the instances of a service.
    pub async fn instances(
        &self,
        service: &str,
        filter: &InstanceFilter,
    ) -> Result<Vec<Instance>, Error> {
        let text = self.instances_text(service, filter).await?;
        let listed: Instances = self.client.endpoints().read(text.get().as_bytes())?;
        Ok(listed.instances)
    }

    /// Like [`instances`](Self::instances), but returns the response as raw JSON text.
    pub async fn instances_text(
        &self,
        service: &str,
        filter: &InstanceFilter,
    ) -> Result<Box<RawValue>, Error> {
        let healthy = filter.healthy.then(|| "healthy".to_owned());
        let tag = filter.tag.as_ref().map(|it| format!("tag={}", encoded(it)));
        let parameters = healthy.into_iter().chain(tag).collect();
        self.read(&service_path(service), parameters).await
    }

    /// Watches the instances of a service. The watch connects at its first use.
    pub fn watch(&self, service: &str) -> InstanceWatch {
        let path = format!("{}/watch", service_path(service));
        InstanceWatch::new(self.client.endpoints().clone(), &path, self.is_serializable)
    }

    async fn read<T: DeserializeOwned>(
        &self,
        path: &str,
        mut parameters: Vec<String>,
    ) -> Result<T, Error> {
        if self.is_serializable {
            parameters.push(SERIALIZABLE.to_owned());
        }
        let separator = if parameters.is_empty() { "" } else { "?" };
        let url = format!("{path}{separator}{}", parameters.join("&"));
        let request = ApiRequest::new(Method::GET, url);
        self.client.endpoints().send_for(&request).await
    }
}

fn service_path(service: &str) -> String {
    format!("/v1/services/{}", encoded(service))
}

/// Returns a permanent error that the client has determined itself.
fn refusal(code: &str, detail: impl Into<String>) -> Error {
    Error::Refused(crate::Problem {
        code: code.to_owned(),
        detail: detail.into(),
        retryable: false,
    })
}
