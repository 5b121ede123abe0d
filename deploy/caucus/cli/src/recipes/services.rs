//! `caucus service`.

use caucus_http_types::Json;
use caucus_http_types::services::{ServiceCheck, ServiceHeartbeat, ServiceRegister, ServiceStatus};
use caucus_sdk::encoded;

use super::request::RecipeArgs;
use crate::fatal::Fatal;
use crate::json::value_of;
use crate::request::{Query, body, delete, get, post, put};

/// The subcommands of `caucus service`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List all services, or the instances of one service.
    #[command(after_help = "Example:\n  caucus service list web --healthy")]
    List {
        /// The service name.
        service: Option<String>,
        /// List only instances that are not critical.
        #[arg(long)]
        healthy: bool,
        /// The tag that listed instances must have.
        #[arg(long)]
        tag: Option<String>,
    },
    /// Register an instance.
    Register(Register),
    /// Send a heartbeat with the health status of an instance.
    #[command(after_help = "\
Example:
  caucus service heartbeat web two --status warning --note 'disk 90 % full'")]
    Heartbeat {
        /// The service name.
        service: String,
        /// The instance ID.
        id: String,
        /// The health status.
        #[arg(long, default_value = "passing", value_parser = ["passing", "warning", "critical"])]
        status: String,
        /// A note that explains the status.
        #[arg(long, default_value = "")]
        note: String,
    },
    /// Deregister an instance.
    Deregister {
        /// The service name.
        service: String,
        /// The instance ID.
        id: String,
    },
    /// Watch a service: print all instances now and after each change.
    #[command(after_help = "Example:\n  caucus service watch web")]
    Watch {
        /// The service name.
        service: String,
    },
}

/// Options of `caucus service register`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  caucus service register web one --address 10.0.0.7 --port 80 --http /health --interval 5
  caucus service register web two --address 10.0.0.8 --port 80 --ttl 30    then: caucus service heartbeat web two
  caucus service register db one --address 10.0.0.9 --port 5432 --tcp 5432 --metadata '{\"version\": 17.10}'")]
pub struct Register {
    /// The service name.
    service: String,
    /// The instance ID.
    id: String,
    /// The host name or IP address of the instance, without a port.
    #[arg(long)]
    address: String,
    /// The port of the instance.
    #[arg(long)]
    port: u16,
    /// A tag by which clients can filter instances; can be repeated.
    #[arg(long = "tag", value_name = "TAG")]
    tags: Vec<String>,
    /// Additional metadata in JSON, stored verbatim.
    #[arg(long, value_name = "JSON")]
    metadata: Option<String>,
    /// The time without a heartbeat after which the instance becomes critical.
    #[arg(long, value_name = "DURATION", value_parser = crate::times::seconds, conflicts_with_all = ["http", "tcp"])]
    ttl: Option<u64>,
    /// The time in the critical state after which the instance is deregistered.
    #[arg(long, value_name = "DURATION", value_parser = crate::times::seconds)]
    critical_after: Option<u64>,
    /// The path for an HTTP health check of the instance's port. A status of 200 to 299 is healthy.
    #[arg(long, value_name = "PATH", conflicts_with = "tcp")]
    http: Option<String>,
    /// The port for a TCP health check.
    #[arg(long, value_name = "PORT")]
    tcp: Option<u16>,
    /// The interval between health checks.
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = crate::times::seconds)]
    interval: u64,
}

impl Register {
    fn into_body(self) -> ServiceRegister {
        let has_check = self.http.is_some() || self.tcp.is_some();
        let check = has_check.then_some(ServiceCheck {
            http: self.http,
            tcp: self.tcp,
            interval: self.interval,
            timeout: None,
        });
        ServiceRegister {
            address: self.address,
            port: self.port,
            tags: self.tags,
            metadata: Json(self.metadata.as_deref().map(value_of)),
            // The server names the limit.
            ttl: self.ttl.map(|ttl| i64::try_from(ttl).unwrap_or(i64::MAX)),
            critical_after: self.critical_after,
            check,
            status: None,
        }
    }
}

fn at(service: &str) -> String {
    format!("/v1/services/{}", encoded(service))
}

fn of(service: &str, id: &str) -> String {
    format!("{}/{}", at(service), encoded(id))
}

pub(super) async fn run(command: Command, target: &RecipeArgs) -> Result<(), Fatal> {
    let request = match command {
        Command::List {
            service: None,
            healthy,
            tag,
        } => {
            if healthy || tag.is_some() {
                crate::notice!(
                    "warning: --healthy and --tag have no effect without a service name"
                );
            }
            get("/v1/services")
        }
        Command::List {
            service: Some(service),
            healthy,
            tag,
        } => {
            let path = Query(at(&service)).flag("healthy", healthy);
            get(path.with("tag", tag).0)
        }
        Command::Register(args) => {
            let request = put(of(&args.service, &args.id), body(&args.into_body()));
            return target.change(request.with_replaceable_key()).await;
        }
        Command::Heartbeat {
            service,
            id,
            status,
            note,
        } => {
            let status = Some(match status.as_str() {
                "warning" => ServiceStatus::Warning,
                "critical" => ServiceStatus::Critical,
                _ => ServiceStatus::Passing,
            });
            let path = format!("{}/heartbeat", of(&service, &id));
            post(path, body(&ServiceHeartbeat { status, note })).repeatable()
        }
        Command::Deregister { service, id } => {
            let request = delete(of(&service, &id)).with_replaceable_key();
            return match target.cluster.client()?.once_for_text(request).await {
                Err(error) if error.may_be_own_effect("instance_not_found") => {
                    target.output.print(&serde_json::Value::Null)
                }
                response => target.output.print(&response?),
            };
        }
        Command::Watch { service } => {
            let path = format!("{}/watch", at(&service));
            return super::service_watch::run(target, &path).await;
        }
    };
    target.send_and_print(request).await
}
