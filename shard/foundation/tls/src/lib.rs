//! TLS configured from files: certificates, keys and CAs are reloaded when they change.
//!
//! ```text
//!  Files ──▶ Acceptor ──▶ client port, plaintext or TLS
//!    └─────▶ Connector ─▶ clients, and connections between nodes
//! ```
//!
//! New connections use the current files, and a node closes the connections whose certificates those files no longer trust. If a
//! reload fails, the error is logged and the previous configuration stays in use. A [`Secret`] can replace all other files.

mod certificate;
mod client;
mod client_port;
mod explain;
mod files;
mod log_budget;
mod reload;
mod renewal;
mod revocation;
mod secret;
mod server;
mod sessions;
mod stagger;
mod subject;
#[cfg(test)]
mod tests;
mod unverified;
mod verifier;

pub use certificate::{is_ca, names_issuer};
pub use client::{ClientFiles, ClientPem, Connector, PemSection, config_without_roots};
pub use client_port::{ClientAcceptor, Stream};
pub use explain::{explain, root_cause};
pub use files::{Error, Identity, share_a_certificate};
pub use log_budget::LogBudget;
pub use reload::{on_reload_failure, request_reload};
pub use secret::{CertificateHolder, InitialNode, Issued, PemCredentials, Secret, SecretStatus};
pub use server::{Acceptor, ServerFiles, Version};
pub use sessions::Revocable;
pub use stagger::connect_any;
